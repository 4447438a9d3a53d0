//! `/varz`: the server.

use super::{clustering, time};
use crate::config::{ClientCertificates, Listener, WebSocket};
use crate::io::admin::server_info::ServerInfo;
use crate::io::admin::state::AdminState;
use ringbolt_protocol::nats::COMPATIBLE_VERSION;
use ringbolt_protocol::websocket::origin::Origin;
use ringbolt_shard::cluster::ClusterStatus;
use ringbolt_shard::limits::mqtt::MqttLimits;
use ringbolt_shard::metrics::Counter;
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, UNIX_EPOCH};

#[derive(Serialize)]
pub(super) struct Page<'s> {
    server_id: &'s str,
    server_name: &'s str,
    version: &'static str,
    ringbolt: &'static str,
    proto: u8,
    go: &'static str,
    host: &'s str,
    port: u16,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    auth_required: bool,
    #[serde(flatten)]
    tls: Tls,
    max_connections: usize,
    max_subscriptions: usize,
    ping_interval: u64,
    ping_max: u8,
    http_host: &'s str,
    http_port: u16,
    http_base_path: &'s str,
    https_port: u16,
    auth_timeout: f64,
    max_control_line: usize,
    max_payload: usize,
    max_pending: usize,
    cluster: Value,
    gateway: Value,
    leaf: Value,
    mqtt: &'s Value,
    websocket: &'s Value,
    jetstream: Value,
    write_deadline: u64,
    start: String,
    now: String,
    uptime: String,
    mem: u64,
    cores: usize,
    gomaxprocs: usize,
    cpu: f64,
    connections: u64,
    total_connections: u64,
    routes: usize,
    remotes: usize,
    leafnodes: usize,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    connect_urls: Vec<String>,
    #[serde(flatten)]
    traffic: Traffic,
    slow_consumers: u64,
    stale_connections: u64,
    stalled_clients: u64,
    subscriptions: u64,
    http_req_stats: BTreeMap<&'static str, u64>,
    config_load_time: String,
    config_digest: String,
    slow_consumer_stats: Value,
    stale_connection_stats: Value,
}

/// The traffic of all connections, and the part of clients.
#[derive(Serialize)]
struct Traffic {
    in_msgs: u64,
    in_bytes: u64,
    in_client_msgs: u64,
    in_client_bytes: u64,
    out_msgs: u64,
    out_bytes: u64,
    out_client_msgs: u64,
    out_client_bytes: u64,
}

impl Traffic {
    fn new(get: impl Fn(Counter) -> u64) -> Traffic {
        let split = |all, links| (get(all), get(all).saturating_sub(get(links)));
        let (in_msgs, in_client_msgs) = split(Counter::MessagesIn, Counter::LinkMessagesIn);
        let (in_bytes, in_client_bytes) = split(Counter::MessageBytesIn, Counter::LinkBytesIn);
        let (out_msgs, out_client_msgs) = split(Counter::MessagesOut, Counter::LinkMessagesOut);
        let (out_bytes, out_client_bytes) = split(Counter::MessageBytesOut, Counter::LinkBytesOut);
        Traffic {
            in_msgs,
            in_bytes,
            in_client_msgs,
            in_client_bytes,
            out_msgs,
            out_bytes,
            out_client_msgs,
            out_client_bytes,
        }
    }
}

/// The TLS settings of the NATS listener.
#[derive(Serialize)]
struct Tls {
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    tls_required: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    tls_verify: bool,
    tls_timeout: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    tls_cert_not_after: Option<String>,
}

impl Tls {
    fn new(info: &ServerInfo) -> Tls {
        let Some(tls_config) = info.acceptors.tls_config(Listener::Nats) else {
            return Tls {
                tls_required: false,
                tls_verify: false,
                tls_timeout: 2.0,
                tls_cert_not_after: None,
            };
        };
        let not_after = UNIX_EPOCH + Duration::from_secs(tls_config.not_after_seconds().max(0) as u64);
        Tls {
            tls_required: !tls_config.settings.is_optional(),
            tls_verify: tls_config.settings.clients != ClientCertificates::Unasked,
            tls_timeout: tls_config.settings.timeout_nanos as f64 / 1e9,
            tls_cert_not_after: Some(humantime::format_rfc3339_seconds(not_after).to_string()),
        }
    }
}

/// The HTTPS or HTTP monitoring port; 0 for the one that is not in use.
fn monitor_port(info: &ServerInfo, secured: bool) -> u16 {
    if info.acceptors.tls_config(Listener::Admin).is_some() == secured { info.monitor_port } else { 0 }
}

/// A counter that nats-server splits by kind of connection.
fn of_clients(count: u64) -> Value {
    json!({ "clients": count, "routes": 0, "gateways": 0, "leafs": 0 })
}

pub(super) fn page<'s>(state: &'s AdminState, jetstream: Value, status: ClusterStatus) -> Page<'s> {
    let (info, settings, sum) = (&state.info, state.settings(), state.sum());
    let get = |counter| sum.get(counter);
    let (started, now) = (time::unix_nanos(state.started), time::now());
    let [cluster, leaf] = clustering::settings(state, &status);

    let [slow_consumers, stale_connections] =
        [Counter::ConnectionsClosedSlowConsumer, Counter::ConnectionsClosedStale].map(get);
    Page {
        server_id: &info.server_id,
        server_name: &info.server_name,
        version: COMPATIBLE_VERSION,
        ringbolt: env!("CARGO_PKG_VERSION"),
        proto: 1,
        go: "rust",
        host: &info.host,
        port: info.port,
        auth_required: settings.auth_required,
        tls: Tls::new(info),
        max_connections: settings.connections_max,
        max_subscriptions: settings.subscriptions_max,
        ping_interval: settings.ping_interval_nanos,
        ping_max: settings.ping_outstanding_max,
        http_host: &info.monitor_host,
        http_port: monitor_port(info, false),
        http_base_path: &info.base_path,
        https_port: monitor_port(info, true),
        auth_timeout: settings.auth_timeout_nanos as f64 / 1e9,
        max_control_line: settings.control_line_bytes_max,
        max_payload: settings.payload_bytes_max,
        max_pending: settings.outbox_bytes_max,
        cluster,
        gateway: super::gatewayz::settings(state, &status),
        leaf,
        mqtt: &info.mqtt,
        websocket: &info.websocket,
        jetstream,
        write_deadline: settings.write_deadline_nanos,
        start: time::rfc3339(started),
        now: time::rfc3339(now),
        uptime: time::since(state.running_since.elapsed().as_nanos() as u64),
        mem: crate::io::memory_purge::resident_bytes().unwrap_or_default(),
        cores: std::thread::available_parallelism().map_or(info.cores, usize::from),
        gomaxprocs: info.cores,
        cpu: state.cpu_percent(),
        connections: get(Counter::Connections),
        total_connections: get(Counter::ConnectionsOpened),
        routes: status.routes,
        remotes: status.peers,
        leafnodes: status.leaves,
        connect_urls: status.connect_urls,
        traffic: Traffic::new(get),
        slow_consumers,
        stale_connections,
        stalled_clients: get(Counter::PublisherPauses),
        subscriptions: get(Counter::Subscriptions),
        http_req_stats: state.requests.counts(),
        config_load_time: time::rfc3339(time::unix_nanos(settings.loaded)),
        config_digest: settings.digest.clone(),
        slow_consumer_stats: of_clients(slow_consumers),
        stale_connection_stats: of_clients(stale_connections),
    }
}

/// The `websocket` section, which is empty without a listener.
pub fn websocket(listener: Option<(&WebSocket, SocketAddr)>) -> Value {
    let Some((settings, bound)) = listener else { return json!({}) };
    let origins = &settings.rules.origins;
    let fields = json!({
        "host": bound.ip(),
        "port": bound.port(),
        "advertise": settings.advertise,
        "handshake_timeout": settings.handshake_nanos_max,
        "no_tls": !settings.rules.secured,
        "compression": settings.rules.compression,
        "auth_timeout": settings.hello_timeout_nanos.map(|nanos| nanos as f64 / 1e9),
        "same_origin": origins.same,
        "allowed_origins": origins.allowed.iter().map(Origin::to_string).collect::<Vec<_>>(),
    });
    let Value::Object(mut fields) = fields else { unreachable!("built as an object above") };
    fields.retain(|_, value| !value.is_null() && *value != json!(false) && *value != json!([]));
    Value::Object(fields)
}

/// The `mqtt` section, which is empty without a listener.
pub fn mqtt(limits: &MqttLimits, bound: Option<SocketAddr>) -> Value {
    let Some(bound) = bound else { return json!({}) };
    let mut section =
        json!({ "host": bound.ip(), "port": bound.port(), "max_ack_pending": limits.in_flight_max });
    if let Some(nanos) = limits.ack_wait_nanos {
        section["ack_wait"] = nanos.into();
    }
    section
}
