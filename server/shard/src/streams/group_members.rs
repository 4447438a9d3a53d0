//! Reports this shard's members to the consumers of their durable groups, and passes on the jobs that those
//! consumers address to them. `ringbolt_streams::group_protocol` describes the messages.

use super::envelope::{Envelope, Output};
use super::host::ShardHost;
use super::output::StreamMessage;
use crate::base::ids::{AccountId, Nanos, ShardId};
use crate::budget::steps::MEMBER_STEPS;
use crate::bus::durable_members::{DurableMember, DurableMembers, parse_ack_subject};
use crate::bus::fan_out::{Deliverable, FanOut, HOPS_MAX};
use crate::clients::Client;
use crate::message::{Payload, Publication};
use crate::metrics::Counter;
use crate::router::Target;
use ringbolt_protocol::ack::AckKind;
use ringbolt_protocol::headers;
use ringbolt_streams::group_protocol::{
    GROUP_CONSUMER, GROUP_REQUESTS, GROUP_STREAM, GroupRequest, MemberNotice, MemberReport, OUTCOME_REPLIES,
    Presence, REPORTED_MAX, is_same_consumer,
};
use ringbolt_streams::task_protocol::{CLAIM, DELIVERY, STOP};
use ringbolt_streams::{
    Address, Content, DeliveryInfo, GROUPS, Incoming, Outgoing, Reach, Response, job_verb,
};
use serde_json::json;
use std::cell::OnceCell;
use std::ops::Bound::{Excluded, Unbounded};

pub const REPORTS_PER_TURN: usize = 64;
const REPORT_NANOS: u64 = 1_000_000_000;
/// The interval at which the output of a paused member is checked.
const PAUSED_NANOS: u64 = 1_000_000;
/// A member without subscriptions and jobs is closed after this many reports. Until then it may repeat a
/// result. A closed member is reported as often, unless the consumer answers.
const IDLE_REPORTS_MAX: u8 = 10;

/// A member with this many jobs reports no further claims. Its consumer still counts them.
const CLAIMED_MAX: usize = 8192;
/// Limit on the subscriptions of one member that get a stop message.
const STOPPED_MAX: usize = 256;

/// An encoded report, and where it goes.
pub struct Report {
    pub account: AccountId,
    pub subject: String,
    /// The reply subject, at which the member receives its jobs.
    pub inbox: String,
    pub payload: Vec<u8>,
}

fn member_number(inbox: &str) -> Option<u64> {
    inbox.strip_prefix(GROUPS)?.parse().ok()
}

impl ShardHost<'_, '_> {
    pub fn members(&mut self) -> &mut DurableMembers {
        &mut self.bus.stream_hooks.as_mut().expect("streams are enabled").members
    }

    fn member(&self, number: u64) -> Option<&DurableMember> {
        self.bus.stream_hooks.as_ref()?.members.all.get(&number)
    }

    fn has_output_backlog(&self, member: &DurableMember) -> bool {
        let receiver = self.bus.sinks.delivery.receivers.get(member.connection);
        receiver.is_some_and(|receiver| receiver.outbox.queued_bytes() > self.queued_bytes_max())
    }

    /// Queues the closing of members behind their acknowledgements, so that completed jobs do not run again.
    pub fn queue_closed_members(&mut self) {
        for _ in 0..REPORTS_PER_TURN {
            let Some(number) = self.members().closing.pop() else { break };
            self.send_envelope(self.bus.sinks.own, &Envelope::MemberClosed(number));
        }
    }

    pub fn next_due_member(&mut self) -> Option<u64> {
        let (due, number) = self.members().first_timer()?;
        (due <= self.turn.now).then_some(number)
    }

    /// Handles a member's timer, and returns its report if one is due.
    pub fn report_of(&mut self, number: u64) -> Option<Report> {
        let now = self.turn.now;
        let is_paused = self.has_output_backlog(self.member(number)?);
        self.turn.charge(MEMBER_STEPS);
        let members = self.members();
        let member = members.all.get_mut(&number)?;
        let is_due = member.report_at <= now || is_paused != member.is_paused;
        member.is_paused = is_paused;
        let report = is_due.then(|| next_page(number, member, now));
        let check_at = if is_paused { Nanos(now.0 + PAUSED_NANOS) } else { member.report_at };
        let (due, is_over) = (member.report_at.min(check_at), member.idle_reports > IDLE_REPORTS_MAX);
        let (account, is_closed) = (member.account, member.is_closed);
        let worker = member.worker.clone();
        let subject =
            is_due.then(|| format!("{GROUP_REQUESTS}{GROUP_STREAM}{}.{GROUP_CONSUMER}", member.name));
        match (is_over, is_closed) {
            (true, true) => members.remove(number),
            (true, false) => members.set_closed(number),
            (false, _) => members.set_timer(number, due),
        }
        let report = report?;
        self.turn.charge(8 * MEMBER_STEPS + report.held.len());
        let request = match worker {
            Some(name) => GroupRequest::Worker(report, name),
            None => GroupRequest::Member(report),
        };
        let payload = postcard::to_io(&request, Vec::new()).ok()?;
        Some(Report { account, subject: subject?, inbox: format!("{GROUPS}{number}"), payload })
    }

    /// Whether the way to a member's inbox is free. Any other subject of the server's own is always ready.
    #[inline(never)]
    pub fn reach_member(&mut self, shard: ShardId, inbox: &str) -> Reach {
        let Some(number) = member_number(inbox) else { return Reach::Ready };
        let is_full = if shard == self.bus.sinks.own {
            self.member(number).is_some_and(|member| self.has_output_backlog(member))
        } else {
            self.bus.sinks.mesh.is_half_full(shard)
        };
        if is_full { Reach::Full } else { Reach::Ready }
    }

    /// Notes that a member no longer holds the job that it acknowledges, or holds the one that it claims. If
    /// the consumer refuses a claim, it calls the job stale.
    #[inline(never)]
    pub fn on_member_ack(&mut self, Incoming { asker, subject, headers, payload, .. }: &Incoming<'_>) {
        let Some((name, sequence, deliveries)) = parse_ack_subject(subject) else { return };
        let is_local = asker.shard == self.bus.sinks.own;
        let members = self.members();
        let member = members.find(asker.slot, name).and_then(|number| members.all.get_mut(&number));
        let is_sender = |member: &&mut DurableMember| member.connection.generation == asker.generation;
        let Some(member) = member.filter(|member| is_local && is_sender(member)) else { return };
        if !matches!(job_verb(headers, payload), Some((AckKind::Progress, _))) {
            if member.held.get(&sequence) == Some(&deliveries) {
                member.held.remove(&sequence);
            }
        } else if member.worker.is_some()
            && member.held.len() < CLAIMED_MAX
            && headers::find(headers, CLAIM).is_some()
        {
            member.held.entry(sequence).or_insert(deliveries);
        }
    }

    /// Handles output for a member's inbox, whose correlation id is the consumer's tenure, or the answer to
    /// an outcome.
    #[inline(never)]
    pub fn on_group_output(&mut self, output: &Output<'_>, correlation_id: u64) {
        if output.to.subject.starts_with(OUTCOME_REPLIES) {
            return self.on_outcome_answer(output, correlation_id);
        }
        let Some(number) = member_number(output.to.subject) else { return };
        match output.content {
            Content::Delivery(info) => self.deliver_job(number, correlation_id, info, output),
            Content::Response(Response { status: 0, .. }) => {
                if let Ok(notice) = postcard::from_bytes(output.message.whole) {
                    self.on_notice(number, correlation_id, notice);
                }
            }
            // The group has no leader or no longer exists. The next report tries again.
            _ => {}
        }
    }

    fn on_notice(&mut self, number: u64, tenure: u64, notice: MemberNotice) {
        let members = self.members();
        let Some(member) = members.all.get_mut(&number) else { return };
        match notice {
            MemberNotice::RollCall if member.tenure != tenure => {
                if !is_same_consumer(member.tenure, tenure) {
                    member.held.clear();
                }
                member.tenure = tenure;
                member.mark = 0;
                member.report_from = 0;
                members.report_now(number);
            }
            MemberNotice::Dismissed if member.is_closed => members.remove(number),
            _ if member.tenure != tenure => {}
            MemberNotice::Resigned => members.report_now(number),
            MemberNotice::Mark { serial, stale } => {
                member.mark = serial;
                for (sequence, deliveries) in stale {
                    if member.held.get(&sequence) == Some(&deliveries) {
                        member.held.remove(&sequence);
                    }
                }
                // With this mark, a report shows the consumer that the declined jobs are missing.
                if std::mem::take(&mut member.has_declined) {
                    members.report_now(number);
                }
            }
            MemberNotice::Breaker(state) => self.publish_breaker_change(number, &state),
            MemberNotice::Stop { sequence, deliveries, reason } => {
                self.deliver_stop(number, &format!("{deliveries}.{sequence}"), &reason);
            }
            MemberNotice::RollCall | MemberNotice::Dismissed => {}
        }
    }

    /// The subscription for a member's next job. They take turns.
    fn next_subscription(&self, member: &DurableMember) -> Option<u32> {
        let delivery = &self.bus.sinks.delivery;
        let later = member.subscriptions.range((Excluded(member.last_subscription), Unbounded));
        let mut rotation = later.chain(member.subscriptions.range(..=member.last_subscription)).copied();
        rotation
            .find(|&index| delivery.subscriptions.at(index).left > 0)
            .filter(|_| delivery.is_open(member.connection))
    }

    fn deliver_job(&mut self, number: u64, tenure: u64, info: DeliveryInfo<'_>, output: &Output<'_>) {
        let Some(member) = self.member(number).filter(|member| member.tenure == tenure) else { return };
        let (account, slot, was_paused) = (member.account, member.connection.slot, member.is_paused);
        let subscription = self.next_subscription(member);
        self.turn.charge(MEMBER_STEPS);
        let hooks = self.bus.stream_hooks.as_mut().expect("streams are enabled");
        let member = hooks.members.all.get_mut(&number).expect("it was found");
        let Some(subscription) = subscription else {
            member.has_declined = true;
            return hooks.members.report_now(number);
        };
        member.last_subscription = subscription;
        // A job that the subscription refuses counts as delivered, because it would be refused again.
        member.held.insert(info.sequence, info.deliveries);
        self.deliver_to_member(account, Target { subscription, slot }, output);
        if !was_paused && self.member(number).is_some_and(|member| self.has_output_backlog(member)) {
            self.members().set_timer(number, Nanos(0));
        }
    }

    /// Tells a worker to stop a delivery. Any of its subscriptions may have received the job.
    fn deliver_stop(&mut self, number: u64, delivery: &str, reason: &str) {
        let is_open = |member: &&DurableMember| self.bus.sinks.delivery.is_open(member.connection);
        let Some(member) = self.member(number).filter(is_open) else { return };
        let account = member.account;
        let slot = member.connection.slot;
        let subscriptions: Vec<u32> = member.task_subscriptions.iter().copied().take(STOPPED_MAX).collect();
        let mut block = Vec::new();
        headers::with(b"", &[(STOP, reason.as_bytes()), (DELIVERY, delivery.as_bytes())], &mut block);
        for subscription in subscriptions {
            let shown = &self.bus.sinks.delivery.subscriptions.at(subscription).details.pattern.clone();
            let output = Output {
                to: Address::new("", GROUPS),
                message: Outgoing { shown, whole: &block, header_bytes: block.len(), ..Outgoing::default() },
                content: Content::Response(Response::default()),
            };
            self.deliver_to_member(account, Target { subscription, slot }, &output);
        }
    }

    fn deliver_to_member(&mut self, account: AccountId, target: Target, output: &Output<'_>) {
        let message = StreamMessage {
            account,
            output: &Output { to: Address { asker: None, ..output.to }, ..*output },
            shared: &OnceCell::new(),
            inboxes: &self.bus.stream_hooks.as_ref().expect("streams are enabled").inboxes,
            envelopes: &self.state.envelopes,
        };
        let fan_out =
            &mut FanOut { sinks: &mut self.bus.sinks, subject_hash: 0, hops: HOPS_MAX, foreign: false };
        message.deliver(fan_out, target, self.turn);
    }

    /// Publishes the event that the breakers of in-memory groups have too.
    fn publish_breaker_change(&mut self, number: u64, state: &str) {
        self.turn.counters.add(Counter::BreakerChanges, 1);
        let is_known = matches!(state, "open" | "half-open" | "closed");
        let Some(member) = self.member(number).filter(|_| is_known) else { return };
        let client = match self.clients.get(member.connection) {
            Some(Client::Nats(client)) => client.options.name.as_str(),
            Some(Client::Native(_) | Client::Mqtt(_) | Client::Link(_)) | None => "",
        };
        let subscriptions = &self.bus.sinks.delivery.subscriptions;
        let first = member.subscriptions.first().map(|&index| subscriptions.at(index));
        let event = json!({
            "group": member.name,
            "subject": first.map_or("", |subscription| &*subscription.details.pattern),
            "state": state,
            "client": client,
            "shard": self.bus.sinks.own,
            "connection": member.connection.slot,
        });
        let payload = event.to_string();
        let publication = Publication {
            account: member.account,
            payload: Payload::Copied(payload.as_bytes()),
            ..Publication::EMPTY
        };
        self.bus.publish_as_server(&format!("$EVENTS.breaker.{state}"), &publication, self.turn);
    }
}

/// Builds a member's next report, and sets the time of the one after it.
fn next_page(number: u64, member: &mut DurableMember, now: Nanos) -> MemberReport {
    let from = member.report_from;
    let mut jobs = member.held.range(from..).map(|(&sequence, &deliveries)| (sequence, deliveries));
    let held = jobs.by_ref().take(REPORTED_MAX).collect();
    let until = jobs.next().map(|(sequence, _)| sequence);
    member.report_from = until.unwrap_or(0);
    if until.is_some() {
        member.report_at = Nanos(0);
    } else {
        // All members report at the same time, so that an idle shard wakes only once.
        member.report_at = Nanos((now.0 / REPORT_NANOS + 1) * REPORT_NANOS);
        let is_idle = member.is_closed || member.subscriptions.is_empty() && member.held.is_empty();
        member.idle_reports = if is_idle { member.idle_reports + 1 } else { 0 };
    }
    let presence = match member {
        DurableMember { has_left: true, .. } => Presence::Left,
        DurableMember { is_closed: true, .. } => Presence::Closed,
        _ if member.subscriptions.is_empty() => Presence::Unsubscribed,
        DurableMember { is_paused: true, .. } => Presence::Paused,
        _ => Presence::Ready,
    };
    let connection = (member.connection.slot, member.connection.generation);
    let slots = member.slots.values().copied().reduce(u32::saturating_add);
    MemberReport {
        number,
        connection,
        presence,
        tenure: member.tenure,
        mark: member.mark,
        from,
        until,
        held,
        slots,
    }
}
