//! Reads the settings of the MQTT listener.

use super::links::Links;
use super::parse::{Reader, parse_duration};
use super::values::Mqtt;
use ringbolt_shard::limits::mqtt::{IN_FLIGHT_MAX, MqttLimits};

/// Whether clients may publish with QoS 2, and subscribe with it.
const QOS2: &[(&str, (bool, bool))] = &[
    ("yes", (true, true)),
    ("no", (false, false)),
    ("publish", (true, false)),
    ("subscribe", (false, true)),
];

const AWAITS_STORE: &[(&str, Option<bool>)] = &[("auto", None), ("yes", Some(true)), ("no", Some(false))];

impl Reader<'_> {
    pub(super) fn mqtt(&mut self) -> Mqtt {
        let address = self.optional_address("mqtt");
        if address.is_some() && self.path("capture_directory").is_some() {
            self.fail(
                "capture_directory",
                "captures do not work with MQTT: unset this setting or mqtt".to_owned(),
            );
        }
        let (publishes_qos2, subscribes_qos2) = self.choice("mqtt_qos2", QOS2);
        let limits = MqttLimits {
            is_enabled: address.is_some(),
            in_flight_max: self.count("mqtt_in_flight_max", 1, IN_FLIGHT_MAX.into()) as u16,
            queued_max: match self.text("mqtt_queued_max").as_str() {
                "" => u64::MAX,
                _ => self.count("mqtt_queued_max", 1, 1 << 40) as u64,
            },
            drops_queued: self.choice("mqtt_queue_full", &[("refuse", false), ("drop", true)]),
            queued_percent: match self.text("mqtt_queued_percent").as_str() {
                "auto" => None,
                _ => Some(self.count("mqtt_queued_percent", 1, 100) as u8),
            },
            session_expiry_seconds_max: self.seconds("mqtt_session_expiry_max"),
            domain: Some(self.text("mqtt_domain"))
                .filter(|name| *name != self.text("streams_domain"))
                .unwrap_or_default(),
            replicas: match self.text("mqtt_replicas").as_str() {
                "auto" => 0,
                _ => self.count("mqtt_replicas", 1, 5) as u8,
            },
            awaits_store: self.choice("mqtt_await_store", AWAITS_STORE),
            store_timeout_nanos: self.duration("mqtt_store_timeout"),
            hello_timeout_nanos: (!self.text("mqtt_hello_timeout").is_empty())
                .then(|| self.duration("mqtt_hello_timeout")),
            ack_wait_nanos: (!self.text("mqtt_ack_wait").is_empty()).then(|| self.duration("mqtt_ack_wait")),
            publishes_qos2,
            subscribes_qos2,
        };
        if limits.drops_queued && limits.queued_percent == Some(100) {
            self.fail("mqtt_queue_full", "'drop' needs an mqtt_queued_percent below 100".to_owned());
        }
        Mqtt { address, limits }
    }

    pub(super) fn check_mqtt_domain(&mut self, mqtt: &Mqtt, has_hub: bool) {
        let domain = &mqtt.limits.domain;
        if domain.contains(|letter: char| letter <= ' ' || ".*>".contains(letter)) {
            self.fail(
                "mqtt_domain",
                format!("'{domain}' is not a valid domain: write a single subject token"),
            );
        } else if !domain.is_empty() && !has_hub {
            let fix = "add a leaf connection to a hub that has it";
            self.fail("mqtt_domain", format!("'{domain}' is not the domain of this server: {fix}"));
        }
    }

    /// Call this for a server with local streams. Its peers know its store by its name, and would go on
    /// waiting for the store of its previous run.
    pub(super) fn check_mqtt_store_name(&mut self, mqtt: &Mqtt, links: &Links, name: &str) {
        if links.cluster.and(mqtt.address).is_some() && mqtt.limits.domain.is_empty() && name.is_empty() {
            let fix = "set name (server_name in nats.conf)";
            self.fail("mqtt", format!("a cluster's node with streams needs a lasting server name: {fix}"));
        }
    }

    /// Call this for a server without streams.
    pub(super) fn check_mqtt_await_store(&mut self, limits: &MqttLimits, links: &Links) {
        if limits.awaits_store == Some(true) && !links.is_enabled {
            let fix = "set streams_directory, or connect this server to one with streams";
            self.fail("mqtt_await_store", format!("'yes' needs a store: {fix}"));
        }
    }

    /// A time of any length that MQTT can express, rounded up.
    fn seconds(&mut self, key: &str) -> u32 {
        let text = self.text(key);
        let seconds =
            parse_duration(&text).and_then(|nanos| u32::try_from(nanos.div_ceil(1_000_000_000)).ok());
        seconds.filter(|&seconds| seconds > 0).unwrap_or_else(|| {
            self.fail(key, format!("'{text}' is not a time from 1s to 136 years: write 30m or 720h"));
            1
        })
    }
}
