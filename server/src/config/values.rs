//! The checked values of the settings.

use super::{Listener, Security, TlsSettings};
use crate::auth::trust::Trust;
use crate::capture::Payloads;
use ringbolt_protocol::websocket::upgrade::Rules;
use ringbolt_shard::TurnLength;
use ringbolt_shard::auth::Access;
use ringbolt_shard::limits::mqtt::MqttLimits;
use ringbolt_shard::limits::rates::Rates;
use ringbolt_shard::limits::{Shares, SlowConsumerPolicy};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

/// The log filter target for the protocol traffic from and to clients.
pub const TRACED: &str = "clients";

/// Checked settings of the MQTT listener.
#[derive(Clone, Default, Debug)]
pub struct Mqtt {
    pub address: Option<SocketAddr>,
    pub limits: MqttLimits,
}

/// How a shard waits for work.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WaitMode {
    /// Never sleeps. It uses a whole core per shard and has the lowest latency.
    Latency,
    /// Spins for a short while after work, then sleeps.
    Balanced,
    /// Sleeps at once.
    Efficient,
}

/// The configuration file of a server that replaces nats-server, if it has one.
#[derive(Clone, Debug, Default)]
pub struct ConfigFile {
    pub path: Option<PathBuf>,
    /// The digest of the file's content, computed as nats-server does.
    pub digest: String,
    /// The file and the flags are in nats-server's syntax.
    pub is_of_nats: bool,
}

/// Checked settings, ready to derive [`Limits`](ringbolt_shard::limits::Limits) from.
#[derive(Clone, Debug)]
pub struct Config {
    /// The cores to pin shards to, one per shard.
    pub cores: Vec<usize>,
    pub placement: super::placement::Placement,
    pub wait: WaitMode,
    /// `None` selects short turns while an interactive client is publishing.
    pub turns: Option<TurnLength>,
    pub native: Option<SocketAddr>,
    pub native_unix: Option<PathBuf>,
    /// `None` leaves the mode of the socket file to the umask.
    pub native_unix_mode: Option<u32>,
    pub shm: ShmSettings,
    pub nats: Option<SocketAddr>,
    pub nats_advertise: Option<String>,
    /// The hosts of the client listeners whose address has a name in place of an IP address.
    pub listener_names: BTreeMap<Listener, String>,
    pub websocket: Option<WebSocket>,
    pub mqtt: Mqtt,
    pub links: super::links::Links,
    /// The TLS config of each listener that uses TLS.
    pub tls: BTreeMap<Listener, TlsSettings>,
    pub security: Security,
    pub admin: Option<SocketAddr>,
    /// Host names that the admin listener accepts.
    pub admin_hosts: Vec<String>,
    pub admin_origins: Vec<String>,
    /// Either empty, or with a leading slash and no trailing slash.
    pub admin_base_path: String,
    /// The users that may connect. `trust` has the issuers and services that authenticate further users.
    pub access: Access,
    pub trust: Trust,
    pub rates: Rates,
    /// If empty, the server's id is its name.
    pub server_name: String,
    pub labels: Labels,
    /// The file from which the settings were read.
    pub file: ConfigFile,
    pub log: String,
    pub log_format: LogFormat,
    pub log_file: Option<PathBuf>,
    pub traced_payload_bytes_max: usize,
    pub pid_file: Option<PathBuf>,
    pub ports_file: Option<PathBuf>,
    pub nats_ports_directory: Option<PathBuf>,
    pub huge_pages: bool,
    pub connections_max: usize,
    pub nats_connections_max: usize,
    pub closed_connections_max: usize,
    pub subscriptions_max: usize,
    pub nats_pattern_tokens_max: usize,
    pub interned_subjects_max: usize,
    pub subjects_max: usize,
    pub payload_bytes_max: usize,
    pub control_line_bytes_max: usize,
    pub outbox_bytes_max: usize,
    pub slow_consumer: SlowConsumerPolicy,
    pub pause_publisher_by_clients: bool,
    pub registry: bool,
    pub slow_consumer_by_subject: Vec<(String, SlowConsumerPolicy)>,
    pub shared_payload_bytes_min: usize,
    pub outbox_segment_bytes: usize,
    pub mesh_pending_bytes_max: usize,
    pub mesh_batch_bytes: usize,
    pub mesh_ring_batches: usize,
    pub receive_buffer_bytes: usize,
    pub receive_buffers: usize,
    pub hello_timeout_nanos: u64,
    pub ping_interval_nanos: u64,
    pub ping_outstanding_max: usize,
    pub drain_nanos_max: u64,
    pub lame_duck_grace_nanos: u64,
    pub lame_duck_nanos: u64,
    pub send_stall_nanos_max: u64,
    pub lane_shares: Shares,
    pub work_bytes_max: usize,
    pub memory_bytes_max: usize,
    pub dead_letters_bytes_max: usize,
    pub capture: Option<Capture>,
    pub streams: Option<StreamSettings>,
}

/// The labels of this server that stream placement uses.
#[derive(Clone, Debug)]
pub struct Labels {
    /// In lower case.
    pub tags: Vec<String>,
    pub zone: String,
}

/// Where and how streams are stored. These settings are read only at startup.
#[derive(Clone, Debug)]
pub struct StreamSettings {
    pub directory: PathBuf,
    /// Startup adds the values that depend on the host: the server's name, memory and `auto` limits.
    pub rules: ringbolt_streams::Settings,
    pub batch_limits: ringbolt_streams::BatchLimits,
    /// Set if the streams are clustered.
    pub cluster: Option<ringbolt_streams::ClusterSettings>,
    /// Set if the files are encrypted.
    pub keys: Option<ringbolt_streams::Keys>,
}

/// Checked settings of the WebSocket listener.
#[derive(Clone, Debug)]
pub struct WebSocket {
    pub address: SocketAddr,
    /// The address advertised to clients in place of the listen address.
    pub advertise: Option<String>,
    pub rules: Rules,
    /// A page of the same origin must also name this server, because any site can point its name here.
    pub checks_host: bool,
    pub handshake_nanos_max: u64,
    /// Set if the timeouts differ from those of other clients.
    pub hello_timeout_nanos: Option<u64>,
    pub ping_interval_nanos: Option<u64>,
    pub cookies: Cookies,
    /// Whether the browser client and its demo page are served.
    pub demo: bool,
}

/// The names of the cookies that hold a NATS client's credentials if its `CONNECT` has none.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Cookies {
    pub user: Option<String>,
    pub password: Option<String>,
    pub token: Option<String>,
    pub jwt: Option<String>,
}

impl Cookies {
    pub fn are_wanted(&self) -> bool {
        *self != Cookies::default()
    }
}

/// The settings for recording each shard's input.
#[derive(Clone, Debug)]
pub struct Capture {
    pub directory: PathBuf,
    /// The limit per shard.
    pub bytes_max: usize,
    pub payloads: Payloads,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogFormat {
    Text,
    Json,
    /// The log format of nats-server.
    Nats,
}

/// The shared-memory transport.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ShmSettings {
    /// For all connections together. 0 turns the transport off.
    pub bytes_max: usize,
    pub ring_bytes: u32,
}
