//! Exchanges batches with the other shards.

use super::ShardLoop;
use crate::io::platform::{Mesh, Platform};
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{Event, Nanos};
use std::io;

/// Batches taken from each other shard per turn, so that none starves the sockets.
const BATCHES_PER_TURN: usize = 64;
/// A short turn's extra time for batches once its steps are spent.
const BATCHES_NANOS: u64 = 100_000;

impl<P: Platform> ShardLoop<P> {
    pub(super) fn receive_batches(&mut self, now: Nanos) -> io::Result<bool> {
        let (mut worked, mut since) = (false, None);
        for from in self.mesh.poll_order() {
            let (mut taken, mut had_messages) = (0, false);
            // Each shard gets at least one batch processed, and the rest wait in the link. The first shard
            // gets one with messages, which a steady flow of interest updates would otherwise starve.
            while taken < BATCHES_PER_TURN
                && (taken == 0 || !worked && !had_messages || self.has_time_for_batch(now, &mut since))
                && let Some(batch) = self.mesh.endpoint().receive(from)
            {
                self.handle(now, Event::Mesh(from, &batch))?;
                taken += 1;
                had_messages |= batch.messages() > 0;
            }
            if taken > 0 {
                self.mesh.endpoint().notify_capacity(from);
                worked = true;
            }
        }
        Ok(worked)
    }

    /// Whether the turn may take another batch. A short turn has extra time, counted from the first call over
    /// budget: accepted messages go before new input, which keeps the links short.
    fn has_time_for_batch(&mut self, now: Nanos, since: &mut Option<Nanos>) -> bool {
        !self.shard.is_spent(now)
            || self.turn_mode.is_short() && {
                let now = self.platform.now();
                now.since(*since.get_or_insert(now)) < BATCHES_NANOS
            }
    }

    pub(super) fn send_batches(&mut self, now: Nanos) -> io::Result<()> {
        for shard in self.mesh.take_pending() {
            let mesh = self.mesh.endpoint();
            let mut sent = mesh.retry_overflow(shard);
            while mesh.has_capacity(shard) {
                let batch = self.shard.take_batch(shard);
                if let Some(recorder) = &mut self.capture {
                    recorder.batch(now, shard, batch.as_ref());
                }
                let Some(batch) = batch else { break };
                mesh.send(shard, batch);
                sent = true;
            }
            if sent && mesh.wake(shard) {
                self.shard.counters_mut().add(Counter::Doorbells, 1);
            }
            if sent || mesh.has_capacity(shard) {
                self.handle(now, Event::MeshRoom(shard))?;
            }
            self.mesh.retry_if_full(shard);
        }
        Ok(())
    }
}
