//! Sends and returns the probes of stream windows. A probe is held while its stream is backlogged.

use super::envelope::Envelope;
use super::host::ShardHost;
use crate::base::ids::{Nanos, ShardId};
use crate::mesh::WindowKey;
use ringbolt_streams::Streams;

/// Probes checked per turn. If there are more, a timer brings further turns.
const CHECKED_MAX: usize = 256;
const CHECK_NANOS: u64 = 1_000_000;

fn must_wait(key: WindowKey, streams: &Streams) -> bool {
    matches!(key, WindowKey::Messages(id) | WindowKey::Acks(id) if streams.is_backlogged(id))
}

impl ShardHost<'_, '_> {
    /// Queues probes behind the messages that this shard's publishers have sent.
    pub fn send_probes(&mut self) {
        let from = self.bus.sinks.own;
        while let Some((key, bytes)) = self.bus.sinks.mesh.windows.next_probe() {
            self.send_envelope(from, &Envelope::Probe { from, key, bytes });
        }
    }

    /// Forwards a probe to its stream's shard, where it is returned or held.
    pub fn on_probe(&mut self, from: ShardId, key: WindowKey, bytes: usize, streams: &Streams) {
        let (shard, held) = (key.shard(self.bus.limits().shards), &mut self.state.probes);
        if shard != self.bus.sinks.own {
            self.send_envelope(shard, &Envelope::Probe { from, key, bytes });
        } else if must_wait(key, streams) {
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
            let held = &mut self.state.probes;
            let (from, key) = held.order.pop_front().expect("they were counted");
            if must_wait(key, streams) {
                held.order.push_back((from, key));
            } else if let Some(bytes) = held.bytes.remove(&(from, key)) {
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
