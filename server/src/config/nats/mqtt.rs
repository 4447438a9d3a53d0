//! `mqtt { … }`: the listener for MQTT clients.

use super::context::{Context, asks_for_nothing, join};
use super::language::Entry;
use super::listener_users::{ListenerUsers, time_to};
use super::tls;
use crate::config::parse::DURATION_NANOS_MAX;
use crate::config::sections::Section;
use ringbolt_shard::limits::mqtt::IN_FLIGHT_MAX;

pub(super) fn mqtt(section: &Entry, context: &mut Context<'_>) -> ListenerUsers {
    let mut users = ListenerUsers::default();
    if context.is_let_be(&section.key) || asks_for_nothing(section) {
        return users;
    }
    let (mut host, mut port, mut own_tls) = (None, None, None);
    let (mut publishes_qos2, mut subscribes_qos2) = (true, true);
    for entry in context.block(&section.node) {
        let node = &entry.node;
        match entry.key.to_ascii_lowercase().as_str() {
            "listen" => context.address(node, &mut host, &mut port),
            "port" => port = Some(context.number(node)),
            "host" | "net" => host = context.text(node),
            "tls" => own_tls = Some(tls::apart(entry, context)),
            "reject_qos2_publish" => publishes_qos2 = !context.flag(node),
            "downgrade_qos2_subscribe" => subscribes_qos2 = !context.flag(node),
            key if users.entry(key, entry, "mqtt_hello_timeout", context) => {}
            key => store_option(key, entry, context),
        }
    }
    // Without a port, the whole section has no effect.
    let Some(port) = port.filter(|&port| port != 0) else { return ListenerUsers::default() };
    context.sections.extend(own_tls.map(|settings| (Section::MqttTls, settings)));
    context.set("mqtt", join(&host.unwrap_or_default(), port), section);
    let qos2 = match (publishes_qos2, subscribes_qos2) {
        (true, true) => return users,
        (true, false) => "publish",
        (false, true) => "subscribe",
        (false, false) => "no",
    };
    context.set("mqtt_qos2", qos2.to_owned(), section);
    users
}

fn store_option(key: &str, entry: &Entry, context: &mut Context<'_>) {
    let node = &entry.node;
    match key {
        "max_ack_pending" | "max_pending" | "max_inflight" => match context.number(node) {
            0 => {}
            count @ 1..=0xffff => {
                if count > IN_FLIGHT_MAX.into() {
                    context.note(node, &format!("is lowered to {IN_FLIGHT_MAX}"));
                }
                context.set("mqtt_in_flight_max", count.min(IN_FLIGHT_MAX.into()).to_string(), entry);
            }
            _ => context.refuse(node, "takes 0 to 65535"),
        },
        "stream_replicas" => match context.number(node) {
            ..=0 => {}
            count => context.set("mqtt_replicas", count.to_string(), entry),
        },
        "js_api_timeout" | "api_timeout" => time_to("mqtt_store_timeout", entry, context),
        "consumer_inactive_threshold" | "consumer_auto_cleanup" => {
            time_to("mqtt_session_expiry_max", entry, context);
        }
        "ack_wait" | "ackwait" => match context.seconds(node) {
            0 => {}
            nanos => {
                if nanos > DURATION_NANOS_MAX {
                    context.note(node, "is lowered to 24h");
                }
                context.set("mqtt_ack_wait", format!("{}ns", nanos.min(DURATION_NANOS_MAX)), entry);
            }
        },
        "consumer_replicas" => {
            if context.number(node) > 0 {
                context.doubt(node, "has no effect: a session has the replicas of the stream");
            }
        }
        "consumer_memory_storage" => {
            if context.flag(node) {
                context.note(node, "has no effect: sessions are stored on disk");
            }
        }
        "js_domain" => context.text_to("mqtt_domain", entry),
        _ => context.unknown(entry),
    }
}
