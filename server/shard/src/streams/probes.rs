//! Sends and returns the probes of stream windows. A probe is held while its stream is backlogged.

use super::envelope::{Envelope, publisher_of};
use super::host::ShardHost;
use crate::base::ids::{Nanos, ShardId};
use crate::base::reserved::ACKNOWLEDGEMENTS;
use crate::bus::stream_blocks::window_bytes;
use crate::mesh::WindowKey;
use ringbolt_streams::{Block, Host, Incoming, RequestQueue, Streams};

/// Probes checked per turn. If there are more, a timer brings further turns.
const CHECKED_MAX: usize = 256;
const CHECK_NANOS: u64 = 1_000_000;

/// Approximate memory of a queued call or get, beside its own bytes.
const REQUEST_BYTES: usize = 768;

impl ShardHost<'_, '_> {
    /// Returns the shard that handles a request, and pauses a client that fills one of its windows.
    pub fn route_request(&mut self, incoming: &Incoming<'_>, streams: &Streams) -> ShardId {
        let Incoming { subject, reply, headers, payload, .. } = *incoming;
        let bytes = subject.len() + reply.len() + headers.len() + payload.len();
        self.route_requests(incoming, (1, bytes), streams)
    }

    /// Like [`ShardHost::route_request`], for a block.
    pub fn route_request_block(&mut self, block: &Block<'_>, streams: &Streams) -> ShardId {
        self.route_requests(&block.first(), (block.count(), window_bytes(block)), streams)
    }

    /// Routes `count` requests of `bytes` in total, which all go where the first does.
    fn route_requests(
        &mut self,
        first: &Incoming<'_>,
        (count, bytes): (usize, usize),
        streams: &Streams,
    ) -> ShardId {
        let Incoming { account, asker, subject, reply, payload, .. } = *first;
        let (sinks, client) = (&mut self.bus.sinks, publisher_of(asker));
        let is_plain_ack = reply.is_empty() && subject.as_bytes().starts_with(ACKNOWLEDGEMENTS);
        let queue = if is_plain_ack { RequestQueue::None } else { streams.queue_of(account, subject) };
        let (first, second, overhead) = match queue {
            RequestQueue::None => (WindowKey::Requests(streams.shard_of(account, subject)), None, 0),
            RequestQueue::Log(id) => (WindowKey::Acks(id), None, 0),
            RequestQueue::Reads(id) => (WindowKey::Reads(id), None, REQUEST_BYTES),
            RequestQueue::Calls(id) => {
                let Some(&account) = self.state.accounts.get(account) else { return 0 };
                (WindowKey::Calls(account), id.map(WindowKey::Reads), REQUEST_BYTES)
            }
        };
        if first == WindowKey::Requests(sinks.own) {
            return sinks.own;
        }
        let bytes = count * overhead + bytes;
        for key in [first].into_iter().chain(second) {
            if sinks.fills_window(key, bytes, client) {
                sinks.delivery.pause(client.connection, self.turn);
            }
        }
        let shard = first.shard(sinks.limits.shards);
        if sinks.mesh.is_throttled(shard, client, self.turn.now) {
            self.slow_down(asker, count * payload.len());
        }
        shard
    }

    fn waits(&self, key: WindowKey, streams: &Streams) -> bool {
        match key {
            WindowKey::Messages(id) => streams.is_backlogged(id),
            WindowKey::Acks(id) => streams.is_backlogged_after(id, u8::MAX),
            WindowKey::Republished(id, hops) => streams.is_backlogged_after(id, hops),
            WindowKey::Reads(id) => streams.has_request_backlog(id),
            WindowKey::Calls(id) => self
                .bus
                .accounts
                .access()
                .account(id.0)
                .is_some_and(|account| streams.has_call_backlog(&account.name)),
            WindowKey::Requests(_) => false,
        }
    }

    /// Queues probes behind the messages that this shard's publishers have sent.
    pub fn send_probes(&mut self) {
        let from = self.bus.sinks.own;
        while let Some((key, bytes)) = self.bus.sinks.mesh.windows.next_probe() {
            self.send_envelope(from, &Envelope::Probe { from, key, bytes });
        }
    }

    /// Forwards a probe to its stream's shard, where it is returned or held.
    pub fn on_probe(&mut self, from: ShardId, key: WindowKey, bytes: usize, streams: &Streams) {
        let shard = key.shard(self.bus.limits().shards);
        if shard != self.bus.sinks.own {
            self.send_envelope(shard, &Envelope::Probe { from, key, bytes });
        } else if self.waits(key, streams) {
            let held = &mut self.state.probes;
            *held.bytes.entry((from, key)).or_insert_with(|| {
                held.order.push_back((from, key));
                0
            }) += bytes;
        } else {
            self.return_probe(from, key, bytes);
        }
    }

    /// Returns the held probes of streams that have caught up.
    pub fn release_probes(&mut self, streams: &Streams) {
        let count = self.state.probes.order.len();
        self.state.probes.due = (count > CHECKED_MAX).then_some(Nanos(self.turn.now.0 + CHECK_NANOS));
        for _ in 0..count.min(CHECKED_MAX) {
            self.turn.charge(2);
            let (from, key) = self.state.probes.order.pop_front().expect("they were counted");
            if self.waits(key, streams) {
                self.state.probes.order.push_back((from, key));
            } else if let Some(bytes) = self.state.probes.bytes.remove(&(from, key)) {
                self.return_probe(from, key, bytes);
            }
        }
    }

    pub fn return_probe(&mut self, to: ShardId, key: WindowKey, bytes: usize) {
        if to != self.bus.sinks.own {
            return self.send_envelope(to, &Envelope::ProbeReturned { key, bytes });
        }
        for publisher in self.bus.sinks.mesh.windows.confirm(key, bytes) {
            self.turn.charge(1);
            self.bus.sinks.delivery.resume(publisher, self.turn);
        }
    }
}
