//! Exchanges batches with the other shards.
//!
//! A subscription is confirmed once it is in the mailboxes of the others. Each step that brings a shard
//! something to publish therefore reads the mail after it has received that, and before the core sees it.
//! Mail that was read any earlier could lack a subscription that was confirmed in between.

use super::ShardLoop;
use super::state::idle_strategy::Peer;
use crate::io::platform::{Mesh, Platform};
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{Event, Nanos, ShardId};
use std::io;

/// Batches taken from each other shard per turn, so that none starves the sockets.
const BATCHES_PER_TURN: usize = 64;

impl<P: Platform> ShardLoop<P> {
    #[inline]
    pub(super) fn read_mail(&mut self, now: Nanos) -> io::Result<()> {
        if self.mesh.has_mail() { self.empty_mailboxes(now) } else { Ok(()) }
    }

    #[inline(never)]
    pub(super) fn empty_mailboxes(&mut self, now: Nanos) -> io::Result<()> {
        let mut senders = self.mesh.endpoint().take_senders();
        while senders != 0 {
            let from = senders.trailing_zeros() as ShardId;
            senders &= senders - 1;
            let batch = self.mesh.endpoint().take_mail(from);
            self.mesh.endpoint().notify_capacity(from);
            self.handle(now, Event::Mesh(from, &batch))?;
            self.shard.recycle_batch(from, batch);
        }
        Ok(())
    }

    /// Posts the control records of all links, as far as the mailboxes take them.
    #[inline(never)]
    pub(super) fn post_mail(&mut self, now: Nanos) {
        self.mesh.announcements = self.shard.announcements();
        for place in 0..self.mesh.pending().len() {
            let shard = self.mesh.pending()[place];
            while self.shard.has_control(shard)
                && self.mesh.endpoint().can_post(shard)
                && let Some(batch) = self.shard.take_control(shard)
            {
                if let Some(recorder) = &mut self.capture {
                    recorder.posted(now, shard, &batch);
                }
                self.mesh.post(shard, &batch);
                self.shard.recycle_batch(shard, batch);
            }
        }
    }

    pub(super) fn receive_batches(&mut self, now: Nanos) -> io::Result<bool> {
        let mut worked = false;
        for from in self.mesh.poll_order() {
            let (mut taken, mut had_messages) = (0, false);
            // Each shard gets at least one batch processed, and the rest wait in the link. The first shard
            // gets one with messages, which a steady flow of stream records would otherwise starve.
            while taken < BATCHES_PER_TURN
                && (taken == 0 || !worked && !had_messages || !self.shard.is_spent(now))
                && let Some(batch) = self.mesh.endpoint().receive(from)
            {
                self.read_mail(now)?;
                self.handle(now, Event::Mesh(from, &batch))?;
                taken += 1;
                had_messages |= batch.messages() > 0;
                self.shard.recycle_batch(from, batch);
            }
            if taken > 0 {
                self.mesh.endpoint().notify_capacity(from);
                self.waiter.note_input(Peer::Shard(from), self.turn_mode.is_short());
                worked = true;
            }
        }
        Ok(worked)
    }

    pub(super) fn send_batches(&mut self, now: Nanos) -> io::Result<()> {
        // A message may cause a reply through any shard, so all of them get the interest first.
        self.post_mail(now);
        let mut shards = self.mesh.take_pending();
        for shard in shards.drain(..) {
            let (is_urgent, is_blocked) = (self.mesh.take_urgency(shard), self.shard.has_control(shard));
            let mesh = self.mesh.endpoint();
            let mut sent = mesh.retry_overflow(shard);
            while !is_blocked && mesh.has_capacity(shard) {
                let batch = self.shard.take_batch(shard);
                if let Some(recorder) = &mut self.capture {
                    recorder.batch(now, shard, batch.as_ref());
                }
                let Some(batch) = batch else { break };
                mesh.send(shard, batch);
                sent = true;
            }
            if (sent || is_urgent) && mesh.wake(shard) {
                self.shard.counters_mut().add(Counter::Doorbells, 1);
            }
            let is_full = is_blocked || !mesh.has_capacity(shard);
            // A replay knows only events, so a capture needs this one even for an idle link.
            if self.shard.has_confirmations()
                || (sent || !is_full) && (self.capture.is_some() || !self.shard.settle_link(shard))
            {
                self.handle(now, Event::MeshRoom(shard))?;
            }
            if sent {
                self.waiter.note_output(Peer::Shard(shard));
            }
            if is_full {
                self.mesh.retry(shard);
            }
        }
        self.mesh.recycle_list(shards);
        Ok(())
    }
}
