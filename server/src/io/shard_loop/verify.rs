//! Passes credentials from the core to the worker threads, and their results back.

use super::ShardLoop;
use crate::io::platform::{Platform, WorkKind};
use ringbolt_shard::{CloseReason, Event, Nanos};
use std::io;

impl<P: Platform> ShardLoop<P> {
    pub(super) fn queue_verifications(&mut self, now: Nanos) {
        if self.effects.verify.is_empty() {
            return;
        }
        for (id, verification) in self.effects.verify.drain(..) {
            let (kind, peer) = (WorkKind::of(&verification), self.shard.peer(id).map(|peer| peer.ip()));
            if self.verifications.push(peer, (id, verification)) {
                self.shard.counters_mut().add(kind.refused(), 1);
            }
        }
        self.submit_verifications(now);
    }

    fn submit_verifications(&mut self, now: Nanos) {
        self.verifications.submit(
            |id| self.admission.blocked_address(now, id, &self.shard).is_some(),
            |id| self.connections.get(id).is_some_and(|connection| connection.is_open()),
        );
    }

    #[cold]
    pub(super) fn finish_verifications(&mut self, now: Nanos) -> io::Result<()> {
        while let Some(id) = self.verifications.pop_throttled() {
            self.handle(now, Event::Left(id, CloseReason::Throttled))?;
        }
        if self.verifications.has_results() {
            while let Some((id, verdict)) = self.verifications.pop_result() {
                if !self.close_if_blocked(now, id)? {
                    self.handle(now, Event::Verified(id, verdict))?;
                    self.note_admission(id);
                }
            }
        }
        self.submit_verifications(now);
        Ok(())
    }
}
