//! The sending side of channels, which carry the frames of clustered streams between nodes.
//!
//! Each shard dials one channel per node and lane, so a frame waits neither for client traffic nor for
//! another lane. After the login, a channel carries frames in one direction, each behind its length.

use super::events::{Dial, DialTarget};
use super::link::ChannelId;
use super::notes::{Attempt, Gossip, NodeAddress};
use crate::base::ids::{ConnectionId, Nanos};
use ringbolt_streams::NodeId;
use std::collections::BTreeMap;

/// The delay after a failed dial doubles from the first to the second.
const RETRY_NANOS: u64 = 50_000_000;
const RETRY_NANOS_MAX: u64 = 800_000_000;
/// How long frames wait for a connection.
const WAIT_NANOS: u64 = 2_000_000_000;
/// A node without a route is forgotten when nothing was sent to it for this long.
const UNUSED_NANOS: u64 = 60_000_000_000;
/// Shorter frames are copied together, up to a buffer. Longer ones are sent from their own allocation.
const COPIED_BYTES_MAX: usize = 4 << 10;
const BUFFER_BYTES: usize = 32 << 10;
/// Keeps the tickets of channels apart from those of the coordinator.
const FIRST_TICKET: u64 = 1 << 48;

#[derive(Debug, Default)]
pub struct Channel {
    /// Set once the peer has accepted the login.
    pub connection: Option<ConnectionId>,
    /// Encoded frames that are not in the connection's outbox yet.
    buffers: Vec<Vec<u8>>,
    pub bytes: usize,
    frames: u64,
    /// When the oldest of them was queued.
    queued_at: Nanos,
    address: NodeAddress,
    has_route: bool,
    /// A dial or a connection exists.
    is_busy: bool,
    failures: u32,
    due: Nanos,
}

impl Channel {
    pub fn push(&mut self, frame: Vec<u8>, now: Nanos) {
        let length = (frame.len() as u32).to_le_bytes();
        if self.buffers.is_empty() {
            self.queued_at = now;
        }
        if self.buffers.last().is_none_or(|last| last.len() >= BUFFER_BYTES) {
            self.buffers.push(Vec::new());
        }
        (self.bytes, self.frames) = (self.bytes + length.len() + frame.len(), self.frames + 1);
        let last = self.buffers.last_mut().expect("there is a buffer");
        last.extend_from_slice(&length);
        if frame.len() <= COPIED_BYTES_MAX {
            last.extend_from_slice(&frame);
        } else {
            self.buffers.extend([frame, Vec::new()]);
        }
    }

    /// Removes the queued frames. Returns their number and their encoding.
    pub fn take(&mut self) -> (u64, impl Iterator<Item = Vec<u8>>) {
        self.bytes = 0;
        (std::mem::take(&mut self.frames), self.buffers.drain(..).filter(|buffer| !buffer.is_empty()))
    }
}

#[derive(Debug, Default)]
pub struct Channels {
    /// This node's id, if its streams are clustered.
    pub node: Option<NodeId>,
    pub all: BTreeMap<ChannelId, Channel>,
    /// The channels that got frames during this event.
    pub unflushed: Vec<ChannelId>,
    dials: u64,
}

impl Channels {
    /// Takes the nodes that have a route. Others keep their last address, since a route returns more slowly.
    pub fn set_addresses(&mut self, addresses: &BTreeMap<NodeId, NodeAddress>) {
        self.all.iter_mut().for_each(|(id, channel)| channel.has_route = addresses.contains_key(&id.node));
        for (&node, address) in addresses {
            for is_data in [false, true] {
                let channel = self.all.entry(ChannelId { node, is_data }).or_default();
                (channel.address, channel.has_route) = (address.clone(), true);
            }
            self.retry_now(node);
        }
    }

    /// Ends the backoff, because the node has shown that it is up.
    pub fn retry_now(&mut self, node: NodeId) {
        let both = ChannelId { node, is_data: false }..=ChannelId { node, is_data: true };
        self.all.range_mut(both).for_each(|(_, channel)| channel.due = Nanos(0));
    }

    /// Starts the dials that are due. A node without a route is dialled only while frames wait for it.
    pub fn begin_attempts(&mut self, now: Nanos) -> Vec<Attempt> {
        let mut attempts = Vec::new();
        for (&id, channel) in &mut self.all {
            let (urls, is_wanted) = (&channel.address.urls, channel.has_route || channel.bytes > 0);
            if is_wanted && !channel.is_busy && channel.due <= now && !urls.is_empty() {
                (channel.is_busy, self.dials) = (true, self.dials + 1);
                let login = urls[channel.failures as usize % urls.len()].clone();
                let (ticket, endpoint) = (FIRST_TICKET + self.dials, login.endpoint.clone());
                let (target, certified_name) = (DialTarget::Route, channel.address.certified_name.clone());
                let dial = Dial { ticket, target, endpoint, is_discovered: true, certified_name };
                attempts.push(Attempt {
                    dial,
                    login,
                    gossip: Gossip::Never,
                    remote: None,
                    channel: Some(id),
                    cluster: None,
                });
            }
        }
        attempts
    }

    /// Records the end of a dial or a connection. Returns the node's name if the failure should be logged.
    pub fn ended(&mut self, id: ChannelId, now: Nanos) -> Option<&str> {
        let channel = self.all.get_mut(&id)?;
        channel.failures = if channel.connection.take().is_some() { 0 } else { channel.failures + 1 };
        let delay = (RETRY_NANOS << channel.failures.min(8)).min(RETRY_NANOS_MAX);
        (channel.is_busy, channel.due) = (false, Nanos(now.0 + delay));
        // The loss of a route is logged already.
        (channel.has_route && !id.is_data && channel.failures % 64 == 4).then_some(&channel.address.name)
    }

    /// Drops the frames that have waited too long, and returns their number.
    pub fn expire(&mut self, now: Nanos) -> u64 {
        let mut dropped = 0;
        self.all.retain(|_, channel| {
            let age = now.since(channel.queued_at);
            dropped += if age > WAIT_NANOS { channel.take().0 } else { 0 };
            channel.has_route || channel.is_busy || age < UNUSED_NANOS
        });
        dropped
    }
}
