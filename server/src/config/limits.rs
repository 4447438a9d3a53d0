//! Derives a shard's limits from the settings, and checks the rules that involve several settings.

use super::{Config, ConfigError, Resources};
use ringbolt_protocol::limits::{FRAME_BODY_BYTES_CEILING, SUBJECT_BYTES_MAX};
use ringbolt_shard::limits::{Limits, SHARDS_MAX};
use ringbolt_shard::monitoring::closed_connections::CLOSED_BYTES_MAX;

const BUFFER_POOL_MAX: usize = 1024;
/// Reassembly of a smaller message always starts. A larger message needs free reassembly memory.
const GATHERED_BYTES_MIN: usize = 64 << 10;
/// The number of receive buffers that deferred input may always occupy.
const DEFERRED_BUFFERS_MIN: usize = 32;
/// The approximate size of a cached subject, excluding its text and its match set.
const SUBJECT_BYTES: usize = 512;
/// Bounds the prefaulted receive buffers of one shard. More is a typing error, and mapping it would fail.
const RECEIVE_BYTES_MAX: usize = 4 << 30;

const _: () = assert!((64 << 20) + 4 * SUBJECT_BYTES_MAX < FRAME_BODY_BYTES_CEILING as usize);

/// The work budget of all clients in a turn: about half a millisecond. One client gets only a part of it.
const TURN_STEPS: u32 = 10_000;
const CLIENT_STEPS: u32 = 4_096;
/// Receivers, or the equivalent work, in one increment of a fan-out. The rest follows in later turns.
const PIECE_STEPS: u32 = 8_192;

impl Config {
    /// The bytes that each of the two queues of a mesh link should hold, given the shard's memory limit.
    fn link_bytes_max(&self, memory_bytes_max: usize) -> usize {
        // With little memory, the links to all other shards together get a small share of it.
        let of_memory = memory_bytes_max / 16 / (self.cores.len() - 1).max(1);
        // Messages in transit when a publisher is paused should fit into the free half of an outbox.
        of_memory.min(self.outbox_bytes_max / 8)
    }

    /// The limit for deferred input: an eighth of the memory, or more if few receive buffers fit into that.
    fn deferred_bytes_max(&self, memory_bytes_max: usize) -> usize {
        let all_buffers = (self.receive_buffers + 1) * self.receive_buffer_bytes;
        let of_memory = all_buffers.clamp(memory_bytes_max / 8, memory_bytes_max / 4);
        of_memory.max(DEFERRED_BUFFERS_MIN * self.receive_buffer_bytes)
    }

    /// An eighth of the memory is reserved for messages between shards and for the allocator's overhead.
    /// Another eighth is reserved for TLS and WebSocket, if they are in use.
    fn memory_bytes_max_of_shard(&self) -> usize {
        let parts = if self.tls.is_empty() && self.links.remotes.is_empty() && self.websocket.is_none() {
            7
        } else {
            6
        };
        self.memory_bytes_max / 8 * parts / self.cores.len()
    }

    /// Derives the limits and checks the rules that involve several settings. Ack group messages and dead
    /// letters outlive their publishers, so together they stay below the level at which memory pressure slows
    /// other clients.
    pub fn limits(&self) -> Result<Limits, ConfigError> {
        let error = |key: &str, message: String| Err(ConfigError { key: key.to_owned(), message });
        if self.cores.is_empty() || self.cores.len() > SHARDS_MAX {
            return error("cores", format!("the shard count must be 1 to {SHARDS_MAX}"));
        }
        if self.outbox_bytes_max < self.payload_bytes_max {
            let message =
                format!("must fit the largest payload: set it to {} or more", self.payload_bytes_max);
            return error("outbox_bytes_max", message);
        }
        let two_payloads = 2 * self.payload_bytes_max;
        let receive_bytes = self.receive_buffers * self.receive_buffer_bytes;
        if receive_bytes > RECEIVE_BYTES_MAX {
            let most = RECEIVE_BYTES_MAX / self.receive_buffer_bytes;
            let message = format!("a shard's receive buffers are limited to 4GiB: set it to {most} or less");
            return error("receive_buffers", message);
        }
        let memory_bytes_max = self.memory_bytes_max_of_shard();
        let link_bytes_max = self.link_bytes_max(memory_bytes_max);
        let ring_batches_max = (link_bytes_max / self.mesh_batch_bytes).max(2).ilog2();
        Ok(Limits {
            shards: self.cores.len(),
            connections_max: self.connections_max,
            nats_connections_max: self.nats_connections_max,
            closed_connections_max: (self.closed_connections_max.div_ceil(self.cores.len()))
                .min(memory_bytes_max / 16 / CLOSED_BYTES_MAX),
            subscriptions_max: self.subscriptions_max,
            nats_pattern_tokens_max: self.nats_pattern_tokens_max,
            interned_subjects_max: self.interned_subjects_max,
            subjects_max: self.subjects_max.min((memory_bytes_max / 16 / SUBJECT_BYTES).max(1024)),
            payload_bytes_max: self.payload_bytes_max,
            control_line_bytes_max: self.control_line_bytes_max,
            outbox_bytes_max: self.outbox_bytes_max.max(two_payloads),
            slow_consumer: self.slow_consumer,
            pause_publisher_by_clients: self.pause_publisher_by_clients,
            slow_consumer_by_subject: self.slow_consumer_by_subject.clone(),
            outbox_segment_bytes: self.outbox_segment_bytes,
            shared_payload_bytes_min: self.shared_payload_bytes_min,
            mesh_pending_bytes_max: self.mesh_pending_bytes_max.min(link_bytes_max).max(two_payloads),
            mesh_batch_bytes: self.mesh_batch_bytes,
            mesh_ring_batches: self.mesh_ring_batches.min(1 << ring_batches_max),
            receive_buffer_bytes: self.receive_buffer_bytes as u32,
            receive_buffers: self.receive_buffers as u16,
            turn_steps: TURN_STEPS,
            client_steps: CLIENT_STEPS,
            piece_steps: PIECE_STEPS,
            ring_entries: Resources::of_host().ring_entries(self.cores.len()),
            hello_timeout_nanos: self.hello_timeout_nanos,
            ping_interval_nanos: self.ping_interval_nanos,
            websocket_hello_timeout_nanos: self.websocket.as_ref().and_then(|own| own.hello_timeout_nanos),
            websocket_ping_interval_nanos: self.websocket.as_ref().and_then(|own| own.ping_interval_nanos),
            mqtt: self.mqtt.limits.clone(),
            ping_outstanding_max: self.ping_outstanding_max as u8,
            drain_nanos_max: self.drain_nanos_max,
            lame_duck_grace_nanos: self.lame_duck_grace_nanos,
            lame_duck_nanos: self.lame_duck_nanos,
            send_stall_nanos_max: self.send_stall_nanos_max,
            lane_shares: self.lane_shares,
            rates: self.rates.clone(),
            work_bytes_max: self.work_bytes_max.min(memory_bytes_max / 8 * 3),
            memory_bytes_max,
            dead_letters_bytes_max: self.dead_letters_bytes_max,
            deferred_bytes_max: self.deferred_bytes_max(memory_bytes_max),
            gathered_bytes_max: memory_bytes_max / 8,
            gathered_bytes_min: GATHERED_BYTES_MIN,
            buffer_pool_max: BUFFER_POOL_MAX.min(memory_bytes_max / 16 / (2 * self.outbox_segment_bytes)),
        })
    }
}
