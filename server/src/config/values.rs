//! What the settings mean: checked values.

use super::{Listener, Security, TlsSettings};
use crate::auth::trust::Trust;
use crate::capture::Payloads;
use ringbolt_protocol::websocket::upgrade::Rules;
use ringbolt_shard::TurnLength;
use ringbolt_shard::auth::Access;
use ringbolt_shard::limits::rates::Rates;
use ringbolt_shard::limits::{Shares, SlowConsumerPolicy};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

/// The name by which a filter of the log knows what clients say and are told.
pub const TRACED: &str = "clients";

/// How a shard waits for work.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WaitMode {
    /// Never sleeps: a core a shard, the lowest latency.
    Latency,
    /// Spins for a short while after work, then sleeps.
    Balanced,
    /// Sleeps at once.
    Efficient,
}

/// The file that a server in the place of nats-server was started with, if there is one.
#[derive(Clone, Debug, Default)]
pub struct ConfigFile {
    pub path: Option<PathBuf>,
    /// Of what it says, as nats-server makes it.
    pub digest: String,
    /// File and flags are those of nats-server, whose place this one takes.
    pub is_of_nats: bool,
}

/// Checked settings, ready to derive [`Limits`](ringbolt_shard::limits::Limits) from.
#[derive(Clone, Debug)]
pub struct Config {
    /// Cores to pin shards to, one a shard.
    pub cores: Vec<usize>,
    pub placement: super::placement::Placement,
    pub wait: WaitMode,
    /// None: short while some client converses.
    pub turns: Option<TurnLength>,
    pub native: Option<SocketAddr>,
    pub native_unix: Option<PathBuf>,
    pub shm: ShmSettings,
    pub nats: Option<SocketAddr>,
    pub nats_advertise: Option<String>,
    pub websocket: Option<WebSocket>,
    pub links: super::links::Links,
    /// Of the listeners that have it.
    pub tls: BTreeMap<Listener, TlsSettings>,
    pub security: Security,
    pub admin: Option<SocketAddr>,
    /// Names it may be asked by.
    pub admin_hosts: Vec<String>,
    pub admin_origins: Vec<String>,
    /// Empty, or with a slash at its beginning and none at its end.
    pub admin_base_path: String,
    /// Who may connect, and who vouches for others.
    pub access: Access,
    pub trust: Trust,
    pub rates: Rates,
    /// Empty: as its id.
    pub server_name: String,
    pub labels: Labels,
    /// Where the settings were read.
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

/// What placement knows of this server.
#[derive(Clone, Debug)]
pub struct Labels {
    /// In lower case.
    pub tags: Vec<String>,
    pub zone: String,
}

/// Where streams are kept, and how. Only a start reads this.
#[derive(Clone, Debug)]
pub struct StreamSettings {
    pub directory: PathBuf,
    /// The start adds what follows from the host: the server's name, memory, limits that are `auto`.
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
    /// What clients are told to connect to instead.
    pub advertise: Option<String>,
    pub rules: Rules,
    pub handshake_nanos_max: u64,
    /// Where they differ from those of other clients.
    pub hello_timeout_nanos: Option<u64>,
    pub ping_interval_nanos: Option<u64>,
    pub cookies: Cookies,
    /// The client for browsers and its page are served.
    pub demo: bool,
}

/// Names of the cookies that say who a NATS client is, where it does not say so itself.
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

/// How shards record themselves.
#[derive(Clone, Debug)]
pub struct Capture {
    pub directory: PathBuf,
    /// Of each shard.
    pub bytes_max: usize,
    pub payloads: Payloads,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogFormat {
    Text,
    Json,
    /// As nats-server writes them.
    Nats,
}

/// The shared-memory transport.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ShmSettings {
    /// For all connections together. 0 turns the transport off.
    pub bytes_max: usize,
    pub ring_bytes: u32,
}
