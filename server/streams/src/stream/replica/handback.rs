//! Returns the publishes that a former leader has not committed, so that they go to the next leader in order.
//!
//! Entries that Raft has taken may still commit. Later requests must not overtake them, and so wait until
//! each entry is applied or overwritten.

use super::clustered::Handback;
use crate::base::error::NO_LEADER;
use crate::base::frame;
use crate::base::node::NodeId;
use crate::base::time::MILLISECOND;
use crate::cluster::wire::{Message, Request};
use crate::context::input::Input;
use crate::context::reply::Client;
use crate::context::turn::Turn;
use crate::machine::command::{Command, Outcome};
use crate::stream::log::Abandoned;
use crate::stream::state::Stream;
use crate::stream::waiters::Waiter;

/// How long later requests wait for undecided entries. A forwarding node waits longer for them.
const WAIT_NANOS: u64 = 500 * MILLISECOND;

impl Handback {
    fn new(tenure: u64, now: u64) -> Handback {
        Handback { tenure, until: now + WAIT_NANOS, requests: Vec::new() }
    }

    pub fn push(&mut self, from: Option<NodeId>, request: &Request<'_>) {
        self.requests.push((from, frame::encode(request)));
    }
}

impl Stream {
    /// Takes the commands that Raft has not taken out of the log, because the tenure has ended.
    pub(super) fn begin_handback(&mut self, tenure: u64, turn: &mut Turn<'_>) {
        let unsealed = self.log.take_unsealed();
        // The previous tenure's requests are still here only if this one began and ended in one turn. It
        // then has no requests of its own.
        let mut handback = self.clustered().handback.take().unwrap_or(Handback::new(tenure, turn.clock.now));
        self.take_back(unsealed, &mut handback, turn);
        self.clustered().handback = Some(handback);
    }

    /// Turns plain publishes into requests again, and refuses the other commands.
    fn take_back(&mut self, commands: Abandoned, handback: &mut Handback, turn: &mut Turn<'_>) {
        // The subject is already transformed, and a message with a stored subject bypasses the features.
        let is_transformed = self.transform.is_some();
        let can_repeat = !is_transformed || self.publishing.is_none();
        commands.for_each(|command, waiter| match (command, waiter) {
            (Command::Publish(message), Waiter::Publisher(reply)) if can_repeat => {
                let input = Input {
                    account: self.account(),
                    client: Client::local(reply.client.requester),
                    subject: message.subject,
                    has_stored_subject: is_transformed,
                    reply: &reply.subject,
                    headers: message.headers,
                    payload: message.payload,
                };
                turn.budget.charge_bytes(input.bytes());
                handback.push(reply.client.ingress.map(|ingress| ingress.node), &Request::Publish(input));
            }
            (_, waiter) => self.reply_to_waiter(waiter, Outcome::Refused(NO_LEADER), turn),
        });
    }

    /// Returns the requests to their nodes once their order is known. The result has the encoded requests of
    /// this node's clients, or is `None` if no handback has ended.
    pub fn finish_handback(&mut self, turn: &mut Turn<'_>) -> Option<Vec<Vec<u8>>> {
        let overwritten = self.log.take_overwritten();
        let Some(mut handback) = self.clustered().handback.take() else {
            // Later requests have gone ahead.
            overwritten.for_each(|_, waiter| self.reply_to_waiter(waiter, Outcome::Refused(NO_LEADER), turn));
            return None;
        };
        let later = std::mem::take(&mut handback.requests);
        self.take_back(overwritten, &mut handback, turn);
        handback.requests.extend(later);
        let is_undecided =
            !self.is_serving() && !self.clustered().is_discarded && self.log.has_undecided_proposals();
        if is_undecided && turn.clock.now < handback.until {
            self.clustered().handback = Some(handback);
            return None;
        }
        let mut local = Vec::new();
        for (from, request) in handback.requests {
            match from {
                Some(node) => {
                    let message = Message::Returned(handback.tenure, Request::decode_own(&request));
                    message.send(node, self.key.number, turn);
                }
                None => local.push(request),
            }
        }
        Some(local)
    }
}
