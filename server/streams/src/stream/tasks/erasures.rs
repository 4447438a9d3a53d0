//! The requests with which the ledger has another stream remove what it holds of deleted tasks.
//!
//! The ledger repeats each request until it is answered, and removes the records last. So nothing here is
//! stored: after a failure, the repeated deletion finds the tasks again. Times are monotonic.

use std::task::{Poll, ready};

use super::rounds::Rounds;
use super::session::post;
use super::site::Site;
use crate::base::node::NodeId;
use crate::base::task_relay::{Body, Erasure};
use crate::base::time::SECOND;
use crate::machine::command::Command;
use crate::stream::waiters::Waiter;

/// Further requests are dropped, like any message between leaders may be.
const WAITING_MAX: usize = 256;
/// A request that the ledger has not repeated for so long belongs to a deletion that was given up.
const FORGOTTEN_NANOS: u64 = 5 * SECOND;

#[derive(Debug)]
struct Request<P> {
    question: u64,
    via: Option<NodeId>,
    asked_at: u64,
    erasure: Box<Erasure>,
    progress: P,
    /// The proposal number of the command that follows the removals.
    commit: Option<u64>,
}

/// `P` is the progress of one request.
#[derive(Debug, Default)]
pub struct Erasures<P> {
    requests: Rounds<Request<P>>,
}

/// Proposes the removal of messages, and returns the number of that proposal.
pub fn release(sequences: Vec<u64>, site: &mut Site<'_, '_>) -> u64 {
    site.turn.budget.charge(8 + sequences.len() / 8);
    site.log.propose(site.turn.clock.unix, &Command::Release(sequences), Waiter::Nobody)
}

/// Whether an operator has protected the stream's messages.
pub fn is_protected(site: &Site<'_, '_>) -> bool {
    site.machine.config.sealed || site.machine.config.deny_delete
}

impl<P: Default> Erasures<P> {
    pub fn is_empty(&self) -> bool {
        self.requests.items.is_empty()
    }

    pub fn bytes(&self) -> usize {
        self.requests.items.iter().map(|request| size_of::<Request<P>>() + request.erasure.bytes()).sum()
    }

    pub fn receive(&mut self, (question, via): (u64, Option<NodeId>), erasure: Box<Erasure>, now: u64) {
        if let Some(known) = self.requests.items.iter_mut().find(|request| request.question == question) {
            known.asked_at = now;
            known.via = via;
        } else if self.requests.items.len() < WAITING_MAX {
            let progress = P::default();
            self.requests.items.push_back(Request {
                question,
                via,
                asked_at: now,
                erasure,
                progress,
                commit: None,
            });
        }
    }

    /// Advances each request with `erase`, which is ready once the stream has nothing of those tasks.
    /// Returns when to run again.
    pub fn serve(
        &mut self,
        site: &mut Site<'_, '_>,
        mut erase: impl FnMut(&Erasure, &mut P, &mut Site<'_, '_>) -> Poll<()>,
    ) -> Option<u64> {
        let now = site.turn.clock.now;
        self.requests.serve(site, |request, site| {
            if now < request.asked_at + FORGOTTEN_NANOS {
                request.advance(site, &mut erase)
            } else {
                Poll::Ready(())
            }
        })
    }
}

impl<P> Request<P> {
    fn advance(
        &mut self,
        site: &mut Site<'_, '_>,
        erase: &mut impl FnMut(&Erasure, &mut P, &mut Site<'_, '_>) -> Poll<()>,
    ) -> Poll<()> {
        let Some(commit) = self.commit else {
            ready!(erase(&self.erasure, &mut self.progress, site));
            // This shows that the node still leads, and a power cut then brings no message back.
            self.commit = Some(release(Vec::new(), site));
            site.log.require_sync();
            return Poll::Pending;
        };
        if !site.log.has_applied(commit) {
            return Poll::Pending;
        }
        post("", self.question, self.via, Body::Erased(self.erasure.stream.clone()), site.turn);
        Poll::Ready(())
    }
}
