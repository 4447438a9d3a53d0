//! Turns the text of every setting into a checked value.

use super::links::Links;
use super::parse::{Reader, YES_OR_NO};
use super::placement::Placement;
use super::placement::default_connections_max;
use super::read_streams::streams;
use super::{
    Config, ConfigError, ConfigFile, Listener, LogFormat, Sources, TlsSettings, WaitMode, WebSocket,
};
use ringbolt_shard::TurnLength;
use ringbolt_shard::auth::Access;
use ringbolt_shard::limits::SlowConsumerPolicy;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

const TURNS: &[(&str, Option<TurnLength>)] =
    &[("auto", None), ("short", Some(TurnLength::Short)), ("long", Some(TurnLength::Long))];
const WAIT_MODES: &[(&str, WaitMode)] =
    &[("latency", WaitMode::Latency), ("balanced", WaitMode::Balanced), ("efficient", WaitMode::Efficient)];

const LOG_FORMATS: &[(&str, LogFormat)] =
    &[("text", LogFormat::Text), ("json", LogFormat::Json), ("nats", LogFormat::Nats)];

impl Config {
    /// Reads every setting, and reports all invalid ones, not only the first.
    pub fn from_sources(sources: &Sources) -> Result<Config, Vec<ConfigError>> {
        let mut read = Reader::new(sources);
        let placement = read.placement();
        let mut config = Config::read(&mut read, sources, placement);
        config.shm = read.shm(&config);
        if config.streams.is_none() {
            read.check_mqtt_await_store(&config.mqtt.limits, &config.links);
        } else if config.streams.as_ref().is_some_and(|streams| streams.cluster.is_none()) {
            read.check_mqtt_store_name(&config.mqtt, &config.links, &config.server_name);
        }
        read.finish(config)
    }

    fn read(read: &mut Reader<'_>, sources: &Sources, (cores, placement): (Vec<usize>, Placement)) -> Config {
        let mqtt = read.mqtt();
        let ([native, nats, admin], native_unix, websocket, mut links, tls) =
            listeners(read, sources, mqtt.address);
        read.check_mqtt_domain(&mqtt, !links.settings.leaf_remotes.is_empty());
        let labels = read.labels();
        links.settings.zone.clone_from(&labels.zone);
        let memory_bytes_max = read.memory("memory_bytes_max", 1 << 20, 1 << 44);
        let connections_max = match read.text("connections_max").as_str() {
            "auto" => default_connections_max(memory_bytes_max, cores.len()),
            _ => read.count("connections_max", 1, 1_000_000),
        };
        Config {
            cores,
            placement,
            wait: read.choice("wait", WAIT_MODES),
            turns: read.choice("turns", TURNS),
            native,
            native_unix,
            native_unix_mode: read.socket_mode("native_unix_mode", "native_unix"),
            shm: Default::default(),
            nats,
            nats_advertise: Some(read.text("nats_advertise")).filter(|text| !text.is_empty()),
            listener_names: listener_names(sources),
            websocket,
            mqtt,
            tls,
            security: read.security(),
            admin,
            admin_hosts: read.hosts("admin_hosts"),
            admin_origins: read.origins("admin_origins"),
            admin_base_path: read.base_path("admin_base_path"),
            access: Access::default(),
            trust: Default::default(),
            rates: read.rates(),
            server_name: read.server_name(&links),
            labels,
            streams: streams(read, &links),
            links,
            file: ConfigFile { is_of_nats: sources.is_of_nats, ..ConfigFile::default() },
            log: read.log_filter("log"),
            log_format: read.choice("log_format", LOG_FORMATS),
            log_file: read.path("log_file"),
            traced_payload_bytes_max: read.count("traced_payload_bytes_max", 0, 1 << 30),
            pid_file: read.path("pid_file"),
            ports_file: read.path("ports_file"),
            nats_ports_directory: read.path("nats_ports_directory"),
            huge_pages: read.choice("huge_pages", &[("try", true), ("off", false)]),
            connections_max,
            nats_connections_max: read.count("nats_connections_max", 0, 100_000_000),
            closed_connections_max: read.count("closed_connections_max", 0, 1_000_000),
            subscriptions_max: read.count("subscriptions_max", 1, u32::MAX as usize),
            nats_pattern_tokens_max: read.count("nats_pattern_tokens_max", 1, 1 << 16),
            interned_subjects_max: read.count("interned_subjects_max", 1, 1 << 20),
            subjects_max: read.count("subjects_max", 1, 1 << 26),
            payload_bytes_max: read.size("payload_bytes_max", 16, 64 << 20),
            control_line_bytes_max: read.size("control_line_bytes_max", 64, 32 << 10),
            outbox_bytes_max: read.size("outbox_bytes_max", 64 << 10, 16 << 30),
            slow_consumer: read.choice("slow_consumer", SlowConsumerPolicy::NAMES),
            registry: read.choice("registry", YES_OR_NO),
            pause_publisher_by_clients: read.choice("pause_publisher_by_clients", YES_OR_NO),
            slow_consumer_by_subject: read.policies("slow_consumer_by_subject"),
            shared_payload_bytes_min: read.size("shared_payload_bytes_min", 256, 64 << 20),
            outbox_segment_bytes: read.size("outbox_segment_bytes", 4096, 1 << 20),
            mesh_pending_bytes_max: read.size("mesh_pending_bytes_max", 64 << 10, 4 << 30),
            mesh_batch_bytes: read.size("mesh_batch_bytes", 4096, 16 << 20),
            mesh_ring_batches: read.power_of_two("mesh_ring_batches", 2, 1 << 16),
            receive_buffer_bytes: read.size("receive_buffer_bytes", 4096, 1 << 20),
            receive_buffers: read.power_of_two("receive_buffers", 2, 1 << 15),
            hello_timeout_nanos: read.duration("hello_timeout"),
            ping_interval_nanos: read.duration("ping_interval"),
            ping_outstanding_max: read.count("ping_outstanding_max", 1, 100),
            drain_nanos_max: read.duration("drain_time_max"),
            lame_duck_grace_nanos: read.duration("lame_duck_grace"),
            lame_duck_nanos: read.duration("lame_duck_time"),
            send_stall_nanos_max: read.duration("send_stall_time_max"),
            lane_shares: read.lane_shares("lane_shares_min"),
            work_bytes_max: read.size("work_bytes_max", 1 << 20, 1 << 40),
            memory_bytes_max,
            dead_letters_bytes_max: read.size("dead_letters_bytes_max", 0, 1 << 40),
            capture: read.capture(),
        }
    }
}

/// The native, NATS and admin addresses, the Unix socket, WebSocket, links to other servers, and TLS.
type Listeners =
    ([Option<SocketAddr>; 3], Option<PathBuf>, Option<WebSocket>, Links, BTreeMap<Listener, TlsSettings>);

fn listeners(read: &mut Reader<'_>, sources: &Sources, mqtt: Option<SocketAddr>) -> Listeners {
    let tls = read.tls();
    let [native, nats, admin] = ["native", "nats", "admin"].map(|key| read.optional_address(key));
    let native_unix = read.socket_path("native_unix");
    let websocket = read.websocket(native.is_some() || native_unix.is_some(), &tls);
    let by_websocket = websocket.as_ref().map(|websocket| websocket.address);
    read.reachable([native, nats, by_websocket, mqtt, admin], native_unix.is_some());
    ([native, nats, admin], native_unix, websocket, read.links(&tls, &sources.link_warnings), tls)
}

fn listener_names(sources: &Sources) -> BTreeMap<Listener, String> {
    let name_of = |listener: Listener| {
        let address = sources.value(listener.key()).filter(|text| text.parse::<SocketAddr>().is_err())?;
        Some((listener, address.rsplit_once(':')?.0.to_owned()))
    };
    Listener::OF_CLIENTS.into_iter().filter_map(name_of).collect()
}
