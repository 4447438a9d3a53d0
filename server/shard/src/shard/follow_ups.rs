//! Runs the follow-ups that an event produced.

use super::ShardState;
use crate::base::close_reason::CloseReason;
use crate::base::ids::ConnectionId;
use crate::clients::Client;
use crate::event::Close;
use crate::event::follow_up::{BreakerChange, FollowUp, ServerReply};
use crate::event::turn::Turn;
use crate::message::mesh_batch::Record;
use crate::message::{Payload, Publication};
use crate::metrics::Counter;
use crate::monitoring::incidents::{Severity, SlowConsumerCause};
use crate::queue_groups::options::own_name;
use serde_json::json;

/// The subject prefix for circuit breaker changes, followed by the new state.
const BREAKERS: &str = "$EVENTS.breaker.";

impl ShardState {
    /// Runs all follow-ups, including those that they produce.
    #[inline]
    pub(super) fn settle(&mut self, turn: &mut Turn<'_>) {
        self.bus.remove_expired(turn);
        if !turn.outcomes.is_empty() || self.bus.outlets.work.is_unsettled() {
            self.settle_all(turn);
        }
    }

    #[cold]
    fn settle_all(&mut self, turn: &mut Turn<'_>) {
        loop {
            // Processing a client in between resets the step count.
            let before = turn.taken();
            if self.bus.outlets.work.has_relocations() {
                self.bus.relocate(turn);
            }
            self.bus.outlets.serve_ready(turn);
            self.bus.remove_expired(turn);
            let goes_on = if let Some(outcome) = turn.outcomes.pop() {
                self.carry_out(outcome, turn);
                true
            } else if self.bus.outlets.work.has_stranded() {
                self.bus.hand_over(turn);
                true
            } else {
                self.bus.outlets.work.is_unsettled()
            };
            self.pace.spend_at(turn.now, (turn.taken() - before).max(0));
            if !goes_on {
                break;
            }
        }
        debug_assert!(turn.outcomes.is_empty() && !self.bus.outlets.work.is_unsettled(), "follow-ups remain");
    }

    fn carry_out(&mut self, outcome: FollowUp, turn: &mut Turn<'_>) {
        match outcome {
            FollowUp::Cut(id, why) => self.forget_cut(id, why, turn),
            FollowUp::Pause(publisher) => {
                let record = Record::Pause { publisher: publisher.connection };
                self.bus.outlets.mesh.push(publisher.shard, &record, turn);
            }
            FollowUp::Resume(publisher) => {
                let record = Record::Resume { publisher: publisher.connection };
                self.bus.outlets.mesh.push(publisher.shard, &record, turn);
            }
            FollowUp::Leave(id, reason) => self.begin_to_leave(id, reason, reason.name(), turn),
            FollowUp::Gone(id) => self.has_gone(id, turn),
            FollowUp::GoOn(id) => self.line_up_again(id),
            FollowUp::Outruns(publisher) => {
                let record = Record::Outruns { publisher: publisher.connection };
                self.bus.outlets.mesh.push(publisher.shard, &record, turn);
            }
            FollowUp::Dead(death, task) => self.bus.bury(death, task, turn),
            FollowUp::Breaker(change) => self.report_breaker(&change, turn),
            FollowUp::Answer(answer) => self.answer(&answer, turn),
            FollowUp::Gathered(gathered) => self.bus.tell_gathered(&gathered, turn),
            FollowUp::Judge(id) => self.unjudged.push_back(id),
            FollowUp::Request(id, service, message) => self.pass_request_on(id, service, *message, turn),
            FollowUp::Happened(id, happening) => self.tell_of(id, *happening, turn),
        }
    }

    /// Tears down a disconnected slow consumer.
    fn forget_cut(&mut self, id: ConnectionId, why: SlowConsumerCause, turn: &mut Turn<'_>) {
        if self.clients.get(id).is_none() {
            return;
        }
        debug_assert!(!self.bus.outlets.delivery.is_open(id), "the connection must be closed");
        let reason = CloseReason::SlowConsumer;
        self.begin_to_leave(id, reason, why.name(), turn);
        self.bus.incidents.report(id, Severity::Notice, true, || why.words(), turn);
        turn.effects.close.push((id, Close::Now, reason));
    }

    /// Publishes that a member's breaker opened, closed, or lets probes through.
    fn report_breaker(&mut self, change: &BreakerChange, turn: &mut Turn<'_>) {
        turn.counters.add(Counter::BreakerChanges, 1);
        let Some((account, group)) = self.bus.outlets.work.group_of(change.group) else { return };
        let client = match self.clients.get(change.connection) {
            Some(Client::Nats(client)) => client.options.name.as_str(),
            Some(Client::Native(_)) | None => "",
        };
        let event = json!({
            "group": own_name(group),
            "subject": change.pattern,
            "state": change.state,
            "client": client,
            "shard": self.bus.outlets.own,
            "connection": change.connection.slot,
        });
        let payload = event.to_string();
        let payload = Payload::Copied(payload.as_bytes());
        let publication = Publication { account, payload, ..Publication::EMPTY };
        self.bus.say(&format!("{BREAKERS}{}", change.state), &publication, turn);
    }

    /// Publishes a server reply, following service imports back to the client's account. If the client may
    /// not publish to its reply subject, only that client receives the reply.
    fn answer(&mut self, answer: &ServerReply, turn: &mut Turn<'_>) {
        let Some(client) = self.clients.get(answer.client) else { return };
        let Ok(mut subject) = String::from_utf8(answer.reply.to_vec()) else { return };
        let (own, mut account) = (client.sender().account, answer.account);
        while account != own {
            let Some(before) = self.bus.accounts.links.answered(&subject, account) else { return };
            (account, subject) = before;
        }
        let allowed = client.sender().may_publish_to(subject.as_bytes(), turn);
        let payload = Payload::Copied(&answer.words);
        let publication = Publication { account, payload, ..Publication::EMPTY };
        if allowed {
            self.bus.say(&subject, &publication, turn);
        } else {
            self.bus.tell(answer.client, &subject, &publication, turn);
        }
    }
}
