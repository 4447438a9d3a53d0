//! Runs the follow-ups that an event produced.

use super::ShardState;
use crate::base::close_reason::CloseReason;
use crate::base::ids::ConnectionId;
use crate::clients::Client;
use crate::event::Close;
use crate::event::follow_up::{BreakerChange, FollowUp, ServerReply};
use crate::event::turn::Turn;
use crate::message::mesh_batch::Record;
use crate::message::origin::split_reply;
use crate::message::{Payload, Publication};
use crate::metrics::Counter;
use crate::monitoring::incidents::{Severity, SlowConsumerCause};
use crate::queue_groups::options::base_name;
use serde_json::json;

/// The subject prefix for circuit breaker changes, followed by the new state.
const BREAKERS: &str = "$EVENTS.breaker.";

/// After a pass of reviews that took this many steps, further ones wait for the next turn.
const REVIEW_STEPS: i64 = 1 << 10;

impl ShardState {
    /// Runs all follow-ups, including those that they produce.
    #[inline]
    pub(super) fn run_follow_ups(&mut self, turn: &mut Turn<'_>) {
        self.bus.remove_expired(turn);
        if !turn.follow_ups.is_empty() || self.bus.sinks.ack_groups.is_unsettled() {
            self.run_all_follow_ups(turn);
        }
    }

    #[cold]
    fn run_all_follow_ups(&mut self, turn: &mut Turn<'_>) {
        let mut may_review = true;
        loop {
            // Processing a client in between resets the step count.
            let before = turn.taken();
            if self.bus.sinks.ack_groups.has_relocations() {
                self.bus.ack_exchange().relocate(turn);
            }
            self.bus.sinks.serve_ready(turn);
            self.bus.remove_expired(turn);
            let goes_on = if let Some(follow_up) = turn.follow_ups.pop() {
                self.run_follow_up(follow_up, turn);
                true
            } else if self.bus.sinks.ack_groups.has_stranded() {
                self.bus.ack_exchange().hand_over(turn);
                true
            } else if self.bus.sinks.ack_groups.sharing.has_due() && may_review {
                // Reviews that exceed the budget continue in the next turn.
                self.bus.ack_exchange().review_ack_groups(turn);
                may_review =
                    turn.taken() - before < REVIEW_STEPS && !self.bus.sinks.ack_groups.sharing.has_due();
                true
            } else {
                self.bus.sinks.ack_groups.is_unsettled()
            };
            self.budget.spend_at(turn.now, (turn.taken() - before).max(0));
            if !goes_on {
                break;
            }
        }
        debug_assert!(
            turn.follow_ups.is_empty() && !self.bus.sinks.ack_groups.is_unsettled(),
            "follow-ups remain"
        );
    }

    fn run_follow_up(&mut self, follow_up: FollowUp, turn: &mut Turn<'_>) {
        match follow_up {
            FollowUp::Disconnect(id, why) => self.close_slow_consumer(id, why, turn),
            FollowUp::Pause(publisher) => {
                let record = Record::Pause { publisher: publisher.connection };
                self.bus.sinks.mesh.push(publisher.shard, &record, turn);
            }
            FollowUp::Resume(publisher) => {
                let record = Record::Resume { publisher: publisher.connection };
                self.bus.sinks.mesh.push(publisher.shard, &record, turn);
            }
            FollowUp::Teardown(id, reason) => self.begin_teardown(id, reason, reason.name(), turn),
            FollowUp::Gone(id) => self.on_released(id, turn),
            FollowUp::Reschedule(id) => self.reschedule(id),
            FollowUp::Outruns(publisher) => {
                let record = Record::Outruns { publisher: publisher.connection };
                self.bus.sinks.mesh.push(publisher.shard, &record, turn);
            }
            FollowUp::DeadLetter(reason, task) => self.bus.dead_letter(reason, task, turn),
            FollowUp::EmptyResult(address) => self.bus.publish_empty_result(&address, turn),
            FollowUp::Breaker(change) => self.report_breaker(&change, turn),
            FollowUp::Answer(answer) => self.answer(&answer, turn),
            FollowUp::TaskRefusal(refused) => self.bus.send_task_refusal(&refused, turn),
            FollowUp::Gathered(gathered) => self.bus.send_gather_end(&gathered, turn),
            FollowUp::RecheckPermissions(id) => self.pending_rechecks.push_back(id),
            FollowUp::Request(id, service, message) => self.pass_request_on(id, service, *message, turn),
            FollowUp::Happened(id, event) => self.emit_connection_event(id, *event, turn),
            FollowUp::LinkReport(report) => {
                self.coordinate(turn, |coordinator, now| coordinator.handle(*report, now));
            }
            FollowUp::MqttClaim(id, claim) => {
                self.with_mqtt_client(id, turn, |client, bus, turn| client.on_claim(claim, bus, turn));
            }
            FollowUp::MqttClaimAnswer(answer) => {
                let id = answer.claimant.connection;
                self.with_mqtt_client(id, turn, |client, bus, _| client.on_claim_answer(answer, bus));
            }
            FollowUp::Trace(part) => self.send_trace_part(*part, turn),
            FollowUp::LinkOrder(order) => self.follow_order(*order, turn),
        }
    }

    /// Tears down a disconnected slow consumer.
    fn close_slow_consumer(&mut self, id: ConnectionId, why: SlowConsumerCause, turn: &mut Turn<'_>) {
        if self.clients.get(id).is_none() {
            return;
        }
        debug_assert!(!self.bus.sinks.delivery.is_open(id), "the connection must be closed");
        let reason = CloseReason::SlowConsumer;
        self.begin_teardown(id, reason, why.name(), turn);
        self.bus.incidents.report(id, Severity::Notice, true, || why.words(), turn);
        let receiver = self.bus.sinks.delivery.receivers.get(id);
        let has_farewell = receiver.is_some_and(|receiver| receiver.outbox.queued_bytes() > 0);
        turn.effects.close.push((id, if has_farewell { Close::Flush } else { Close::Now }, reason));
    }

    /// Publishes that a member's breaker opened, closed, or lets probes through.
    fn report_breaker(&mut self, change: &BreakerChange, turn: &mut Turn<'_>) {
        turn.counters.add(Counter::BreakerChanges, 1);
        let Some((account, group)) = self.bus.sinks.ack_groups.group_of(change.group) else { return };
        let client = match self.clients.get(change.connection) {
            Some(Client::Nats(client)) => client.options.name.as_str(),
            Some(Client::Native(_) | Client::Mqtt(_) | Client::Link(_)) | None => "",
        };
        let event = json!({
            "group": base_name(group),
            "subject": change.pattern,
            "state": change.state,
            "client": client,
            "shard": self.bus.sinks.own,
            "connection": change.connection.slot,
        });
        let payload = event.to_string();
        let payload = Payload::Copied(payload.as_bytes());
        let publication = Publication { account, payload, ..Publication::EMPTY };
        self.bus.publish_as_server(&format!("{BREAKERS}{}", change.state), &publication, turn);
    }

    /// Publishes a server reply, following service imports back to the client's account. If the client may
    /// not publish to its reply subject, only that client receives the reply.
    fn answer(&mut self, answer: &ServerReply, turn: &mut Turn<'_>) {
        let Some(client) = self.clients.get(answer.client) else { return };
        let Ok(mut subject) = String::from_utf8(answer.reply.to_vec()) else { return };
        let mut account = answer.account;
        let has_origin = !split_reply(&subject).0.is_empty();
        while !has_origin && !client.sender().is_in(account) {
            let Some(before) = self.bus.accounts.imports.answered(&subject, account) else { return };
            (account, subject) = before;
        }
        let allowed = has_origin || client.sender().may_publish_to(subject.as_bytes(), turn);
        let payload = Payload::Copied(&answer.words);
        let publication = Publication { account, payload, ..Publication::EMPTY };
        if allowed {
            self.bus.publish_as_server(&subject, &publication, turn);
        } else {
            self.bus.send_to_client(answer.client, &subject, &publication, turn);
        }
    }
}
