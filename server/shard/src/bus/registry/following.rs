//! Follows a call on its caller's shard until it is answered, and fails it if its agent goes away.

use super::calls::{Due, Followed};
use super::held_interest::inbox_of_marker;
use crate::base::ids::{AccountId, ConnectionId, TICK_NANOS};
use crate::budget::steps::{TRACK_STEPS, steps_of_text};
use crate::bus::Bus;
use crate::event::turn::Turn;
use crate::message::Publication;
use crate::message::origin::split_reply;
use crate::metrics::Counter;
use crate::registry::api::SECOND;
use crate::registry::notes::{Asker, Choice, Input, Loss, Outcome};
use crate::router::MatchSet;
use ringbolt_protocol::headers::AGENT_LOST;
use ringbolt_protocol::subject::{Pattern, Subject};
use std::rc::Rc;

/// The news of a loss can overtake the agent's last answers, so these get at least two ticks to arrive.
const GRACE_TICKS: u64 = 3;
/// The grace while the inbox still has its marker, whose removal travels on the same links as the answers.
const LONG_GRACE_TICKS: u64 = 10;
/// How long a call without an earlier deadline is followed.
const FOLLOWED_NANOS_MAX: u64 = 3600 * SECOND;
/// Calls that are failed, forgotten or reported to the engine per pass.
const CALLS_AT_ONCE: usize = 64;

impl Bus {
    /// Starts following a call that is about to be published. Returns its number, unless the call has no
    /// caller to tell, its answer could pass unseen, or a limit is reached.
    pub(super) fn follow_call(
        &mut self,
        asker: &Asker,
        choice: &Choice,
        publication: &Publication<'_>,
        turn: &mut Turn<'_>,
    ) -> Option<u64> {
        let reply = Pattern::relaxed(split_reply(asker.reply.as_ref()?).1.as_bytes()).ok()?;
        if publication.publisher.is_server() || reply.has_wildcard() {
            return None;
        }
        turn.charge(TRACK_STEPS);
        let is_watched = !self.subscribes_to(asker, reply.as_str(), turn);
        let agents = self.match_set_of(asker.account, &choice.subject, turn)?;
        // A stream answers by itself, and a leaf node keeps the replies that it may not publish here.
        let stays_behind_link =
            !asker.may_publish_reply && agents.peers.all().iter().any(|peer| peer.link.id == asker.client);
        // Interest in a reserved subject has other effects, such as displacing the registry.
        if !agents.streams().is_empty() || stays_behind_link || is_watched && reply.as_str().starts_with('$')
        {
            return None;
        }
        let nanos = publication.header_options.deadline.map_or(u64::MAX, |deadline| deadline.since(turn.now));
        let call = Followed {
            asker: asker.clone(),
            reply: Rc::from(reply.as_str()),
            choice: choice.clone(),
            is_marked: self.has_marker(asker.account, &choice.callee.inbox),
            is_watched,
            until: self.requests.calls.ticks + nanos.min(FOLLOWED_NANOS_MAX) / TICK_NANOS + 1,
        };
        let number = self.requests.add_call(call, self.sinks.limits.requests_bytes_max());
        turn.counters.add(Counter::RequestsUnwatched, u64::from(number.is_none()));
        if number.is_some() && is_watched {
            self.hold_interest(asker.account, reply.as_str(), turn);
            self.sinks.pause_on_interest_backlog(asker.client.connection, turn);
        }
        number
    }

    /// Whether the caller's own plain subscription brings the messages of a subject to this shard.
    fn subscribes_to(&mut self, asker: &Asker, subject: &str, turn: &mut Turn<'_>) -> bool {
        let Some(match_set) = self.match_set_of(asker.account, subject, turn) else { return false };
        turn.charge(match_set.plain.len() / 16);
        match_set.plain.iter().any(|target| target.slot == asker.client.connection.slot)
    }

    fn match_set_of(&mut self, account: AccountId, subject: &str, turn: &mut Turn<'_>) -> Option<&MatchSet> {
        let namespace = self.accounts.known_namespace(account)?;
        let id = namespace.subjects.resolve(Subject::relaxed(subject.as_bytes()).ok()?);
        let (_, _, match_set) = namespace.match_set(id);
        turn.charge(match_set.walk_steps() + steps_of_text(subject.len()));
        Some(match_set)
    }

    /// Handles the engine's news that the last agent of an inbox is gone.
    pub(super) fn lose_agent(&mut self, account: AccountId, inbox: &str, loss: Loss) {
        let is_early = loss == Loss::Disconnected && self.has_marker(account, inbox);
        self.requests.calls.lose(account, inbox, loss, if is_early { LONG_GRACE_TICKS } else { GRACE_TICKS });
    }

    /// Notices if a change of interest has removed the last presence marker of an inbox.
    #[cold]
    pub fn notice_closed_inbox(&mut self, account: AccountId, pattern: &str) {
        if let Some(inbox) = inbox_of_marker(pattern)
            && !self.has_marker(account, inbox)
        {
            self.requests.calls.lose(account, inbox, Loss::Closed, GRACE_TICKS);
        }
    }

    /// Handles a bounded number of calls that are due or have ended.
    pub fn continue_calls(&mut self, turn: &mut Turn<'_>) {
        let mut done = 0;
        while done < CALLS_AT_ONCE
            && let Some(due) = self.requests.calls.next_due()
        {
            done += 1;
            turn.charge(TRACK_STEPS);
            match due {
                Due::TooOld(number) => self.requests.end_call(number, Outcome::TimedOut),
                Due::Lost(number, loss) => self.fail_call(number, loss, turn),
                Due::Settled => {}
            }
        }
        self.report_ended_calls(turn);
        if done == CALLS_AT_ONCE || !self.requests.ended_calls.is_empty() {
            self.requests.ask_for_turn();
        }
    }

    pub(super) fn report_ended_calls(&mut self, turn: &mut Turn<'_>) {
        for _ in 0..CALLS_AT_ONCE {
            let Some((call, outcome)) = self.requests.ended_calls.pop_front() else { return };
            turn.charge(TRACK_STEPS);
            if call.is_watched {
                self.release_interest(call.asker.account, &call.reply, turn);
            }
            if !self.draining {
                self.tell_engine(Input::Ended(call.choice.callee, outcome), turn);
            }
        }
    }

    fn fail_call(&mut self, number: u64, loss: Loss, turn: &mut Turn<'_>) {
        let Followed { asker, reply, choice, is_marked, is_watched, .. } = self.requests.calls.get(number);
        let (asker, reply, choice) = (asker.clone(), Rc::clone(reply), choice.clone());
        let (is_marked, is_watched) = (*is_marked, *is_watched);
        // The call may be with a subscriber whose server sets no markers.
        if loss == Loss::Closed
            && (!is_marked
                || choice.is_shared && self.has_named_interest(asker.account, &choice.subject, turn))
        {
            return;
        }
        self.requests.end_call(number, Outcome::Unknown);
        // A caller that has unsubscribed no longer waits, and its answer may have passed unseen.
        if self.draining || !is_watched && !self.subscribes_to(&asker, &reply, turn) {
            return;
        }
        turn.counters.add(Counter::RegistryRefusals, 1);
        let cause = match loss {
            Loss::Closed | Loss::Disconnected => "its connection ended",
            Loss::Expired => "its TTL ran out",
            Loss::NodeLost => "its server was lost",
        };
        // Status 503 without a payload is the only reply that every NATS client reports as a failure.
        let id = choice.callee.id.replace(|one: char| !one.is_ascii_graphic(), "?");
        let error = format!("Nats-Service-Error: agent {id} went away before it answered: {cause}");
        let block = format!("NATS/1.0 503\r\n{error}\r\nNats-Service-Error-Code: {AGENT_LOST}\r\n\r\n");
        self.send_registry_reply(&asker, &block, "", turn);
    }

    /// Ends up to `most` calls and markers of a closed connection. Returns `most` if some may remain.
    pub fn release_from_registry(&mut self, id: ConnectionId, most: usize, turn: &mut Turn<'_>) -> usize {
        for done in 0..most {
            if let Some(number) = self.requests.calls.first_of(id) {
                turn.charge(TRACK_STEPS);
                self.requests.end_call(number, Outcome::Unknown);
            } else if !self.registry.held.has_markers_of(id) {
                return done;
            } else if self.draining || !self.sinks.mesh.is_flooded_with_interest() {
                self.remove_marker_of(id, turn);
            } else {
                break;
            }
        }
        most
    }
}
