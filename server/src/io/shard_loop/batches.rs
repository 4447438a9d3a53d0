//! Exchanges batches with the other shards.

use super::ShardLoop;
use crate::io::platform::{Mesh, Platform};
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{Event, Nanos};
use std::io;

/// Batches taken from each other shard per turn, so that none starves the sockets.
const BATCHES_PER_TURN: usize = 64;

impl<P: Platform> ShardLoop<P> {
    pub(super) fn receive_batches(&mut self, now: Nanos) -> io::Result<bool> {
        let mut worked = false;
        for from in self.mesh.poll_order() {
            let (mut taken, mut had_messages) = (0, false);
            // Each shard gets at least one batch processed, and the rest wait in the link. The first shard
            // gets one with messages, which a steady flow of interest updates would otherwise starve.
            while taken < BATCHES_PER_TURN
                && (taken == 0 || !worked && !had_messages || !self.shard.is_spent(now))
                && let Some(batch) = self.mesh.endpoint().receive(from)
            {
                self.handle(now, Event::Mesh(from, &batch))?;
                taken += 1;
                had_messages |= batch.messages() > 0;
                self.shard.recycle_batch(from, batch);
            }
            if taken > 0 {
                self.mesh.endpoint().notify_capacity(from);
                worked = true;
            }
        }
        Ok(worked)
    }

    pub(super) fn send_batches(&mut self, now: Nanos) -> io::Result<()> {
        let mut shards = self.mesh.take_pending();
        for shard in shards.drain(..) {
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
            // A replay knows only events, so a capture needs this one even for an idle link.
            if (sent || mesh.has_capacity(shard))
                && (self.capture.is_some() || !self.shard.settle_link(shard))
            {
                self.handle(now, Event::MeshRoom(shard))?;
            }
            self.mesh.retry_if_full(shard);
        }
        self.mesh.recycle_list(shards);
        Ok(())
    }
}
