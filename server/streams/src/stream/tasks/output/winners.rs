//! Makes the output of a step end with its *winner*, the run whose result has ended it.
//!
//! The first result wins, even if a later run has begun to write. A *replay* then stores a copy of the
//! winner's chunks as a further run. Viewers of any version follow it like a new attempt, and cursors need no
//! special case. The tail shows how far a copy has come, so a new leader continues it. Times are monotonic.

use std::task::{Poll, ready};

use super::channel::Channel;
use super::record::{Chunks, Tail, encode};
use super::replay::{Batch, Replay};
use crate::base::time::SECOND;
use crate::machine::command::{Command, Message, Outcome};
use crate::stream::tasks::site::Site;
use crate::stream::waiters::Waiter;

/// How long writes and viewers wait for a store that takes no copy.
const BLOCKED_NANOS_MAX: u64 = 2 * SECOND;

impl Channel {
    /// Begins or continues a replay, if the output needs one.
    pub fn serve_replay(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        let now = site.turn.clock.now;
        let Some(tail) = self.tail.filter(|_| self.proposed.is_none()) else { return Poll::Ready(()) };
        if self.replay.is_none() && self.examined_winner != self.winner {
            self.examined_winner = self.winner;
            self.replay = self.winner.and_then(|winner| Replay::new(winner, tail.head.run));
        }
        let Some(replay) = self.replay.as_mut().filter(|replay| replay.retry_at <= now) else {
            return Poll::Ready(());
        };
        let Batch { head, lengths, data } = ready!(replay.next_batch(&self.filter, tail.head, site));
        match head {
            None => self.end_replay(),
            Some(_) if !site.conditions.allows_internal_messages => self.postpone_replay(now),
            Some(head) => {
                let mut payload = Vec::new();
                encode(&head, Chunks { lengths: &lengths, data: &data }, &mut payload);
                let message = Message { subject: self.subject(), headers: b"", payload: &payload };
                let waiter = Waiter::Tasks { number: site.log.proposed + 1, is_new: true };
                site.log.propose(site.turn.clock.unix, &Command::Publish(message), waiter);
                site.turn.budget.charge_bytes(3 * payload.len());
                self.proposed = Some(head);
            }
        }
        Poll::Ready(())
    }

    /// `tail` describes the copy, unless that was refused.
    pub fn on_copy_outcome(&mut self, outcome: &Outcome, tail: Tail, now: u64) {
        if matches!(outcome, Outcome::Refused(_)) {
            self.postpone_replay(now);
        } else if let Some(replay) = &mut self.replay {
            replay.blocked_since = None;
            self.tail = Some(tail);
        }
    }

    /// Leaves the next try to the channel's review, or gives up.
    fn postpone_replay(&mut self, now: u64) {
        let replay = self.replay.as_mut().expect("a replay is under way");
        replay.next = 0;
        replay.retry_at = self.review_at;
        if *replay.blocked_since.get_or_insert(now) + BLOCKED_NANOS_MAX <= now {
            self.lacks_replay = true;
            self.end_replay();
        }
    }

    fn end_replay(&mut self) {
        self.replay = None;
        self.viewers.append(&mut self.held);
        self.unpark();
    }
}
