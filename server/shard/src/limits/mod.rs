//! The limits of a server, and the policy types that settings and shards share.

pub mod mqtt;
pub mod rates;

use mqtt::MqttLimits;
use rates::Rates;
use ringbolt_protocol::limits::FRAME_BODY_BYTES_CEILING;
use ringbolt_protocol::subject::{Pattern, Subject};
use serde::{Deserialize, Serialize};

/// What happens to a message whose receiver's outbox is full.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SlowConsumerPolicy {
    /// Publishers are throttled once the outbox is half full. The consumer is closed when it is full.
    Hold,
    /// The consumer is closed, without affecting publishers.
    Disconnect,
    /// The oldest queued messages are dropped and counted.
    DropOldest,
    /// The new message is dropped and counted.
    DropNewest,
    /// The message is queued, and its publisher is paused until half of the outbox is free.
    PausePublisher,
}

impl SlowConsumerPolicy {
    pub const NAMES: &'static [(&'static str, SlowConsumerPolicy)] = &[
        ("hold", SlowConsumerPolicy::Hold),
        ("disconnect", SlowConsumerPolicy::Disconnect),
        ("drop-oldest", SlowConsumerPolicy::DropOldest),
        ("drop-newest", SlowConsumerPolicy::DropNewest),
        ("pause-publisher", SlowConsumerPolicy::PausePublisher),
    ];
}

/// The number of priority lanes: critical, high, normal, low and background.
pub const LANES: usize = 5;

/// The minimum share of each backlogged lane, in thousandths of the bytes served.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Shares(pub [u16; LANES]);

impl Shares {
    /// Limit on the sum of all shares. The rest is served by priority.
    pub const SUM_MAX: u16 = 500;
}

impl Default for Shares {
    /// The highest lane needs no guarantee.
    fn default() -> Shares {
        Shares([0, 100, 100, 50, 20])
    }
}

/// Settings whose limits change with [`Limits::take_over`].
pub const RELOADABLE: &[&str] = &[
    "nats_connections_max",
    "closed_connections_max",
    "subscriptions_max",
    "nats_pattern_tokens_max",
    "payload_bytes_max",
    "control_line_bytes_max",
    "outbox_bytes_max",
    "slow_consumer",
    "slow_consumer_by_subject",
    "pause_publisher_by_clients",
    "hello_timeout",
    "ping_interval",
    "ping_outstanding_max",
    "send_stall_time_max",
    "lane_shares_min",
    "work_bytes_max",
    "memory_bytes_max",
    "dead_letters_bytes_max",
    "lame_duck_grace",
    "lame_duck_time",
    "messages_per_second_max",
    "bytes_per_second_max",
    "subscription_changes_per_second_max",
    "rate_burst",
    "rate_exceeded",
];

/// Field names end in their unit.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Limits {
    pub shards: usize,
    /// Connections per shard.
    pub connections_max: usize,
    /// NATS clients on all shards.
    pub nats_connections_max: usize,
    /// Closed connections that a shard keeps for monitoring.
    pub closed_connections_max: usize,
    /// Subscriptions per connection.
    pub subscriptions_max: usize,
    /// Tokens in a NATS client's subscription pattern.
    pub nats_pattern_tokens_max: usize,
    /// Interned subjects per connection.
    pub interned_subjects_max: usize,
    /// Subjects in a shard's cache.
    pub subjects_max: usize,
    pub payload_bytes_max: usize,
    /// The arguments of one operation of a NATS client.
    pub control_line_bytes_max: usize,
    /// Queued for one connection.
    pub outbox_bytes_max: usize,
    pub slow_consumer: SlowConsumerPolicy,
    /// Whether clients may select the pause-publisher policy.
    pub pause_publisher_by_clients: bool,
    /// Policy overrides by subject pattern. The first match wins.
    pub slow_consumer_by_subject: Vec<(String, SlowConsumerPolicy)>,
    pub outbox_segment_bytes: usize,
    pub shared_payload_bytes_min: usize,
    /// Backlog of one mesh link.
    pub mesh_pending_bytes_max: usize,
    pub mesh_batch_bytes: usize,
    /// Batches in one link.
    pub mesh_ring_batches: usize,
    pub receive_buffer_bytes: u32,
    pub receive_buffers: u16,
    pub ring_entries: u32,
    /// Steps per turn for all clients, and for one. An operation that has started may exceed them.
    pub turn_steps: u32,
    pub client_steps: u32,
    /// Steps per increment of a large fan-out.
    pub piece_steps: u32,
    pub hello_timeout_nanos: u64,
    pub ping_interval_nanos: u64,
    /// Overrides for WebSocket clients.
    pub websocket_hello_timeout_nanos: Option<u64>,
    pub websocket_ping_interval_nanos: Option<u64>,
    pub ping_outstanding_max: u8,
    pub drain_nanos_max: u64,
    pub lame_duck_grace_nanos: u64,
    pub lame_duck_nanos: u64,
    pub send_stall_nanos_max: u64,
    pub lane_shares: Shares,
    pub rates: Rates,
    #[serde(default)]
    pub mqtt: MqttLimits,
    pub work_bytes_max: usize,
    /// Memory per shard. Lanes are shed as usage approaches it.
    pub memory_bytes_max: usize,
    pub dead_letters_bytes_max: usize,
    /// Client input that waits for a later turn or for memory.
    pub deferred_bytes_max: usize,
    /// Memory for reassembling large messages, and the size from which a message is large.
    pub gathered_bytes_max: usize,
    pub gathered_bytes_min: usize,
    /// Idle outbox buffers a shard keeps.
    pub buffer_pool_max: usize,
}

/// Input buffered for all unauthenticated clients of a shard, beyond one HELLO or CONNECT each.
pub const UNADMITTED_BYTES_MAX: usize = 16 << 20;

/// Size of one outbox buffer.
const SEGMENT_BYTES_MAX: usize = 1 << 30;

/// Connections of one shard.
const CONNECTIONS_MAX: usize = 1 << 24;

/// Shards of one server.
pub const SHARDS_MAX: usize = 128;

impl Limits {
    /// Copies the reloadable limits from `new`.
    pub fn take_over(&mut self, new: &Limits) {
        self.nats_connections_max = new.nats_connections_max;
        self.closed_connections_max = new.closed_connections_max;
        self.subscriptions_max = new.subscriptions_max;
        self.nats_pattern_tokens_max = new.nats_pattern_tokens_max;
        self.payload_bytes_max = new.payload_bytes_max;
        // A mesh link must fit both the largest payload and its current backlog.
        self.mesh_pending_bytes_max = self.mesh_pending_bytes_max.max(new.mesh_pending_bytes_max);
        self.control_line_bytes_max = new.control_line_bytes_max;
        self.outbox_bytes_max = new.outbox_bytes_max;
        self.slow_consumer = new.slow_consumer;
        self.pause_publisher_by_clients = new.pause_publisher_by_clients;
        self.slow_consumer_by_subject.clone_from(&new.slow_consumer_by_subject);
        self.hello_timeout_nanos = new.hello_timeout_nanos;
        self.ping_interval_nanos = new.ping_interval_nanos;
        self.ping_outstanding_max = new.ping_outstanding_max;
        self.send_stall_nanos_max = new.send_stall_nanos_max;
        self.lane_shares = new.lane_shares;
        self.rates.clone_from(&new.rates);
        self.work_bytes_max = new.work_bytes_max;
        self.memory_bytes_max = new.memory_bytes_max;
        self.dead_letters_bytes_max = new.dead_letters_bytes_max;
        self.deferred_bytes_max = new.deferred_bytes_max;
        self.gathered_bytes_max = new.gathered_bytes_max;
        self.lame_duck_grace_nanos = new.lame_duck_grace_nanos;
        self.lame_duck_nanos = new.lame_duck_nanos;
    }

    /// The first rule that these limits violate. Settings that violate one are refused.
    pub fn fault(&self) -> Option<&'static str> {
        let shares = self.lane_shares.0.iter().map(|&share| u32::from(share)).sum::<u32>();
        let rules = [
            ((1..=SHARDS_MAX).contains(&self.shards), "the shard count is out of range"),
            (self.payload_bytes_max <= self.outbox_bytes_max, "the largest payload must fit an outbox"),
            (
                self.payload_bytes_max <= self.mesh_pending_bytes_max,
                "the largest payload must fit a mesh link",
            ),
            (
                self.payload_bytes_max < FRAME_BODY_BYTES_CEILING as usize,
                "the largest payload must fit a frame",
            ),
            (self.outbox_segment_bytes > 0 && self.mesh_batch_bytes > 0, "buffer sizes must not be zero"),
            (self.outbox_segment_bytes <= SEGMENT_BYTES_MAX, "the outbox segment size is too large"),
            (self.control_line_bytes_max <= u16::MAX as usize, "control_line_bytes_max is too large"),
            (self.connections_max <= CONNECTIONS_MAX, "connections_max is too large"),
            (self.subjects_max < u32::MAX as usize, "subjects_max is too large"),
            (self.interned_subjects_max <= u32::MAX as usize, "interned_subjects_max is too large"),
            (self.subscriptions_max <= u32::MAX as usize, "subscriptions_max is too large"),
            (
                self.client_steps > 0 && self.client_steps <= self.turn_steps,
                "the client budget must fit the turn",
            ),
            (shares <= u32::from(Shares::SUM_MAX), "the lane shares are too large"),
        ];
        rules.into_iter().find(|(holds, _)| !holds).map(|(_, rule)| rule)
    }

    /// Memory for local subscriptions and the interest of other shards.
    pub fn interest_bytes_max(&self) -> usize {
        self.memory_bytes_max / 4
    }

    /// Additional memory for TLS and WebSocket layers, used only if there are such connections.
    pub fn layers_bytes_max(&self) -> usize {
        self.memory_bytes_max / 6
    }

    /// This shard's contribution to the server's memory for streams. Clients get what streams do not use.
    pub fn streams_bytes_max(&self) -> usize {
        self.memory_bytes_max / 4 * 3
    }

    /// Bytes that each publisher may add to a backlogged mesh link.
    pub fn mesh_part_bytes(&self) -> usize {
        self.mesh_batch_bytes / 4
    }

    /// The mesh backlog at which a message of this size is dropped. Small messages have extra headroom, so
    /// that large ones cannot crowd them out.
    pub fn link_bytes_max(&self, bytes: usize) -> usize {
        let is_small = bytes <= self.mesh_part_bytes();
        2 * self.mesh_pending_bytes_max + if is_small { self.mesh_pending_bytes_max / 2 } else { 0 }
    }

    /// Memory for dead letters. The stream of dead letters is on disk, so this cap does not apply to it.
    pub(crate) fn dead_letters_memory_bytes_max(&self) -> usize {
        self.dead_letters_bytes_max.min(self.memory_bytes_max / 16)
    }

    /// Memory for the agent registry, which one shard holds.
    pub fn registry_bytes_max(&self) -> usize {
        self.memory_bytes_max / 4
    }

    /// Memory for tracked requests.
    pub fn requests_bytes_max(&self) -> usize {
        self.memory_bytes_max / 16
    }

    /// Memory for connections and their interned subjects.
    pub fn numbers_bytes_max(&self) -> usize {
        self.memory_bytes_max / 8
    }

    /// Memory for the cached match sets of one account.
    pub fn routes_bytes_max(&self) -> usize {
        self.memory_bytes_max / 16
    }

    pub fn check(&self) {
        assert_eq!(self.fault(), None, "invalid limits");
    }

    /// The policy for a subject, unless the subscription chose its own.
    pub fn slow_consumer_for(&self, subject: &str) -> SlowConsumerPolicy {
        let subject = Subject::trusted(subject);
        let matches =
            |pattern: &str| Pattern::new(pattern.as_bytes()).is_ok_and(|pattern| pattern.matches(&subject));
        let own = self.slow_consumer_by_subject.iter().find(|(pattern, _)| matches(pattern));
        own.map_or(self.slow_consumer, |&(_, policy)| policy)
    }
}
