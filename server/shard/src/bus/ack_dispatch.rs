//! Connects ack groups to outboxes and the mesh: accepts messages, delivers them and passes on acks.

use super::sinks::{Replay, Sinks};
use crate::ack_groups::ack_format::{self, Verb, reply_subject};
use crate::ack_groups::acks::AckSender;
use crate::ack_groups::delivery_headers::{self, Rewritten, Whole};
use crate::ack_groups::group::Group;
use crate::ack_groups::redelivery::DUE_AT_ONCE;
use crate::base::ids::{ConnectionId, PublisherId};
use crate::base::lanes::Lane;
use crate::base::reserved;
use crate::budget::steps::{RETAIN_STEPS, should_defer_work};
use crate::collections::slot_map::Key;
use crate::delivery::Delivery;
use crate::event::follow_up::{FollowUp, ServerReply};
use crate::event::turn::Turn;
use crate::limits::Limits;
use crate::message::dead_letter_reason::DeadLetterReason;
use crate::message::mesh_batch::Record;
use crate::message::origin::{Origin, private_reply};
use crate::message::retained::{Envelope, Onward, State, Task, TaskId};
use crate::message::{HeaderOptions, Message, Payload, Publication};
use crate::metrics::Counter;
use crate::queue_groups::options::base_name;
use crate::router::Target;
use ringbolt_streams::codes;
use serde_json::json;
use std::collections::BTreeSet;

/// Connections for which expired messages are dropped in a turn.
const EXPIRING_AT_ONCE: usize = 16;

/// Limit on deliveries and group visits per pass.
pub(super) const SERVED_AT_ONCE: usize = 128;

/// The reply subject and group name for a publish confirmation, if this group sends one.
type Confirm = Option<(Box<[u8]>, String)>;

impl Sinks {
    /// Whether a local member is eligible for a message. `may_be_foreign` means that its subject or reply is
    /// not valid for native clients.
    pub fn has_member_for(
        &self,
        group: Key,
        message: &Message<'_>,
        may_be_foreign: bool,
        turn: &mut Turn<'_>,
    ) -> bool {
        let envelope = Envelope::of(message, may_be_foreign);
        let known = self.ack_groups.groups.get(group);
        let wanted = known.is_some_and(|group| group.is_wanted_for(envelope, &self.delivery, turn));
        turn.counters.add(Counter::DropsNativeLimits, u64::from(!wanted && envelope.foreign));
        wanted
    }

    /// Adds a message to an ack group. Returns whether it was accepted.
    pub fn add_to_ack_group(&mut self, group: Key, message: &Message<'_>, turn: &mut Turn<'_>) -> bool {
        debug_assert!(self.ack_groups.groups.get(group).is_some(), "the member's group exists");
        turn.charge(RETAIN_STEPS);
        let header_options = message.publication.header_options;
        let mut task = Task::of(message, group, turn.now);
        let reply = task.reply.take_if(|_| header_options.confirm.is_some());
        let confirm = reply.zip(self.confirming(group, header_options));
        let known = header_options.message_id.and_then(|id| self.ack_groups.seen.find(group, id, turn.now));
        if let Some(first) = known {
            turn.counters.add(Counter::Duplicates, 1);
            self.confirm(message.publication, confirm, Some(first), true, turn);
            return true;
        }
        if self.replay != Replay::No {
            if !self.has_room_for(&task) {
                self.replay = Replay::Refused;
                return false;
            }
            task.onward = Onward::of_replay(message.publication.source().is_imported);
        }
        if self.delivery.pressure.sheds(task.lane()) {
            turn.count_drops(Counter::DropsEmergency, 1, message);
            self.confirm(message.publication, confirm, None, false, turn);
            return false;
        }
        // Many groups may each have to rewrite this message.
        let waits =
            delivery_headers::is_needed(&task) && should_defer_work(task.rewriting_steps(), turn.taken());
        if self.ack_groups.has_deferred && !self.ack_groups.has_room_for(&task, self.limits.work_bytes_max) {
            // Deliver the deferred messages first, so that they do not cause a refusal.
            self.serve(group, &mut { SERVED_AT_ONCE }, turn);
        }
        let kept = self.ack_groups.add(task, self.limits.work_bytes_max);
        if kept.is_none() {
            turn.count_drops(Counter::DropsWorkFull, 1, message);
        }
        if let (Some(id), Some(task)) = (header_options.message_id, kept) {
            self.ack_groups.seen.note(group, id, task, turn.now);
        }
        self.confirm(message.publication, confirm, kept, false, turn);
        if waits {
            self.ack_groups.has_deferred = true;
        } else {
            self.serve(group, &mut { SERVED_AT_ONCE }, turn);
        }
        kept.is_some()
    }

    pub(super) fn has_room_for(&self, task: &Task) -> bool {
        let bytes_max = self.limits.work_bytes_max;
        !self.delivery.pressure.sheds(task.lane())
            && self.ack_groups.has_room_for(task, bytes_max)
            && self.ack_groups.unpublished.leave_room(bytes_max)
    }

    /// Accepts a message that another shard has confirmed and deduplicated, and returns its new id. Without
    /// room, the message stays on that shard.
    #[cold]
    pub(super) fn take_over(&mut self, task: Task, turn: &mut Turn<'_>) -> Option<TaskId> {
        let group = task.group;
        debug_assert!(self.ack_groups.groups.get(group).is_some(), "the member's group exists");
        turn.charge(RETAIN_STEPS);
        let kept = self.ack_groups.add(task, self.limits.work_bytes_max);
        if kept.is_some() {
            self.serve(group, &mut { SERVED_AT_ONCE }, turn);
        }
        kept
    }

    /// The group's name, if it must confirm the message.
    fn confirming(&self, group: Key, header_options: &HeaderOptions<'_>) -> Option<String> {
        let wanted = header_options.confirm?;
        let name = base_name(self.ack_groups.group_of(group)?.1);
        (wanted.is_empty() || wanted == name.as_bytes()).then(|| name.to_owned())
    }

    /// Sends a JetStream-style confirmation through the publisher's shard, which knows its permissions.
    fn confirm(
        &mut self,
        publication: &Publication<'_>,
        confirm: Confirm,
        kept: Option<TaskId>,
        duplicate: bool,
        turn: &mut Turn<'_>,
    ) {
        let Some((mut reply, group)) = confirm else { return };
        if let Some(origin) = Origin::of(publication.parts().0).filter(|origin| origin.is_private) {
            reply = private_reply(origin, &reply).into();
        }
        let mut words = json!({ "stream": "ringbolt", "group": group });
        match kept {
            Some(number) => words["seq"] = number.into(),
            None => {
                let description = format!("the group {group} is full");
                let error =
                    json!({ "code": 503, "err_code": codes::STORE_FAILED, "description": description });
                words = json!({ "error": error });
            }
        }
        if duplicate {
            words["duplicate"] = true.into();
        }
        let (words, account) = (words.to_string(), publication.account);
        let PublisherId { shard, connection: client } = publication.publisher;
        if shard == self.own {
            let words = words.into_bytes().into();
            return turn.follow_ups.push(FollowUp::Answer(ServerReply { client, account, reply, words }));
        }
        if self.mesh.is_overfull(shard) {
            // Dropped like a server message, because there is no publisher to pause.
            return turn.counters.add(Counter::DropsMeshFull, 1);
        }
        let words = words.as_bytes();
        self.mesh.push(shard, &Record::Answer { client, account, reply: &reply, words }, turn);
    }

    /// Pauses a client that causes dead letters faster than they can be published.
    pub fn pause_for_dead_letters(&mut self, connection: ConnectionId, turn: &mut Turn<'_>) {
        if self.ack_groups.unpublished.pause(connection) {
            self.delivery.pause_and_yield(connection, turn);
        }
    }

    /// Completes a send and wakes the groups that wait for the outbox.
    #[inline]
    pub fn sent(&mut self, connection: ConnectionId, turn: &mut Turn<'_>) {
        self.delivery.sent(connection, turn);
        self.ack_groups.on_outbox_space(connection);
    }

    /// Continues dropping expired messages. Emptied outboxes are announced, because the I/O layer may be
    /// waiting to close them.
    pub fn expire_further(&mut self, turn: &mut Turn<'_>) {
        for _ in 0..self.delivery.expiring.len().min(EXPIRING_AT_ONCE) {
            let Some(id) = self.delivery.expiring.pop_front() else { return };
            self.sent(id, turn);
            if self.delivery.receivers.get(id).is_some_and(|receiver| receiver.outbox.is_empty()) {
                turn.effects.send.push(id);
            }
        }
    }

    /// Serves the groups that may have something to deliver.
    #[cold]
    pub fn serve_ready(&mut self, turn: &mut Turn<'_>) {
        (self.ack_groups.unsettled, self.ack_groups.has_deferred) = (false, false);
        let mut left = SERVED_AT_ONCE;
        for connection in self.ack_groups.outbox_waits.take_freed() {
            self.refill_outbox(connection, &mut left, turn);
        }
        let mut ready = std::mem::take(&mut self.ack_groups.ready);
        ready.sort_unstable();
        ready.dedup();
        if ready.len() > 1 {
            return self.serve_in_turn(ready, left, turn);
        }
        for group in ready {
            self.serve_and_review(group, &mut left, turn);
        }
    }

    fn serve_and_review(&mut self, group: Key, left: &mut usize, turn: &mut Turn<'_>) {
        self.serve(group, left, turn);
        if !self.is_alone() {
            self.ack_groups.review_if_changed(group, turn.now);
        }
    }

    /// Schedules a review of a group whose members have changed.
    pub(super) fn review_members(&mut self, group: Key) {
        if !self.is_alone() {
            self.ack_groups.review(group);
        }
    }

    /// Serves groups in rotation, so that a large backlog cannot starve the others.
    #[inline(never)]
    fn serve_in_turn(&mut self, mut groups: Vec<Key>, mut left: usize, turn: &mut Turn<'_>) {
        let had_their_turn = groups.partition_point(|&group| group <= self.ack_groups.served_last);
        groups.rotate_left(had_their_turn);
        for group in groups {
            let is_served = left > 0;
            self.serve_and_review(group, &mut left, turn);
            if is_served && left == 0 {
                self.ack_groups.served_last = group;
            }
        }
    }

    /// Serves the groups that wait for an outbox, until it is full again.
    fn refill_outbox(&mut self, connection: ConnectionId, left: &mut usize, turn: &mut Turn<'_>) {
        let last = self.ack_groups.outbox_waits.last();
        while let Some((_, group)) = self.ack_groups.outbox_waits.first(connection, last) {
            if *left == 0 {
                self.ack_groups.outboxes_later.push(connection);
                break;
            }
            *left -= 1;
            let waited = self.ack_groups.ask_again(group, connection);
            assert!(waited, "outbox waits match refusals");
            self.serve_and_review(group, left, turn);
            let members = self.ack_groups.groups.get(group).map(|group| &group.members);
            if members.is_some_and(|members| members.refused_by(connection).is_some()) {
                break;
            }
        }
    }

    /// Makes up to `left` deliveries for a group. The rest follow in a later turn.
    pub(super) fn serve(&mut self, group: Key, left: &mut usize, turn: &mut Turn<'_>) {
        loop {
            if *left == 0 {
                return self.ack_groups.ready_later.push(group);
            }
            let Sinks { ack_groups, delivery, limits, .. } = self;
            let Some(waiting) = ack_groups.groups.get_mut(group) else { return };
            let Some(assignment) = waiting.next(&ack_groups.tasks, delivery, turn) else {
                return ack_groups.ready_later.extend(waiting.take_unfinished().then_some(group));
            };
            let Some(task) = ack_groups.tasks.get(&assignment.id) else { return };
            *left -= 1;
            if task.deadline.is_some_and(|deadline| deadline <= turn.now) {
                ack_groups.undo_assignment(assignment);
                ack_groups.give_up(assignment.id, DeadLetterReason::Expired, turn);
                continue;
            }
            // A message that does not fit waits, regardless of the slow-consumer policy.
            let (lane, bytes) = (task.lane(), task.weight());
            let target =
                Target { subscription: assignment.subscription.index(), slot: assignment.connection.slot };
            let room = delivery.has_room(target, bytes);
            let mut shared = None;
            if room && delivery_headers::is_needed(task) {
                let is_large = task.payload.len() >= limits.shared_payload_bytes_min;
                if !is_large || !ack_groups.rewritten.as_ref().is_some_and(|last| last.is_of(task)) {
                    // Count the rewrite as the equivalent number of deliveries.
                    let steps = task.rewriting_steps();
                    *left = left.saturating_sub(steps / RETAIN_STEPS);
                    turn.charge(steps);
                    if is_large {
                        ack_groups.rewritten = Some(Rewritten::of(task));
                    }
                }
                shared = ack_groups.rewritten.as_ref().filter(|_| is_large).map(|last| &last.whole);
            }
            let taken =
                room && deliver_task((assignment.id, task, shared), waiting, target, limits, delivery, turn);
            match (room, taken) {
                (_, true) => self.ack_groups.record_delivery(assignment, turn.now),
                (false, false) => self.ack_groups.refused(assignment, (lane, bytes), false),
                // The subscription or connection is ending, or the lane is shed.
                (true, false) => self.ack_groups.refused(assignment, (Lane::Critical, 0), true),
            }
        }
    }

    /// Whether a waiting message has no eligible local member, so that it may move to another shard.
    pub(super) fn is_stranded(&self, id: TaskId, turn: &mut Turn<'_>) -> bool {
        let task = self.ack_groups.tasks.get(&id).filter(|task| task.state == State::Waiting);
        task.is_some_and(|task| self.ack_groups.groups[task.group].is_stranded(task, &self.delivery, turn))
    }

    /// Handles an acknowledgement verb for the message `task`.
    #[cold]
    pub fn acknowledge(
        &mut self,
        client: AckSender<'_>,
        task: TaskId,
        payload: &[u8],
        reply: Option<&[u8]>,
        turn: &mut Turn<'_>,
    ) {
        let before = self.ack_groups.unpublished.bytes();
        let known = self.ack_groups.settle(task, client, payload, self.limits.work_bytes_max, turn);
        let known = known.or_else(|| self.settle_moved(task, client, payload, turn));
        let (client, account, _) = client;
        turn.counters.add(known.map_or(Counter::AcknowledgementsStray, Verb::counter), 1);
        // Stray acks get no reply.
        if let Some(reply) = reply.filter(|reply| known.is_some() && !reserved::refuses_reply(reply)) {
            let (reply, words) = (reply.into(), Box::default());
            turn.follow_ups.push(FollowUp::Answer(ServerReply { client, account, reply, words }));
        }
        if self.ack_groups.unpublished.bytes() > before {
            self.pause_for_dead_letters(client, turn);
        }
    }

    /// Handles a late reply for a message that has moved to another shard. Only an ack has any effect.
    #[cold]
    fn settle_moved(
        &mut self,
        id: TaskId,
        sender: AckSender<'_>,
        payload: &[u8],
        turn: &mut Turn<'_>,
    ) -> Option<Verb> {
        self.ack_groups.acknowledgeable_move(id, sender)?;
        let (verb, _) = ack_format::read(payload)?;
        if verb == Verb::Ack {
            let to = self.ack_groups.relocations.take_move(id)?;
            self.forward_ack(to, false, turn);
        }
        Some(verb)
    }

    /// Handles the timer tick for ack groups.
    pub fn tick(&mut self, turn: &mut Turn<'_>) {
        // Finish the current rechecks first, in case a client changes its permissions repeatedly.
        if self.ack_groups.changing.is_empty() {
            for connection in std::mem::take(&mut self.ack_groups.changed) {
                let receiver = self.delivery.receivers.get(connection);
                let keys = receiver.iter().flat_map(|own| own.subscriptions.some_keys(usize::MAX));
                self.ack_groups.changing.extend(keys);
            }
            turn.charge(self.ack_groups.changing.len());
        }
        self.ack_groups.tick();
        if !self.is_alone() {
            self.ack_groups.schedule_probes();
        }
        self.run_due_work(turn);
    }

    /// Handles a bounded amount of due work, since much may be due together.
    #[cold]
    pub fn run_due_work(&mut self, turn: &mut Turn<'_>) {
        let first = self.ack_groups.changing.len().saturating_sub(DUE_AT_ONCE);
        let mut groups = BTreeSet::new();
        for key in self.ack_groups.changing.drain(first..).collect::<Vec<Key>>() {
            let Some(own) = self.delivery.subscriptions.get(key) else { continue };
            own.ack_group().into_iter().for_each(|group| self.ack_groups.recheck_group(group));
            groups.extend(own.details.group.as_deref().map(|name| (own.details.account, name)));
        }
        turn.charge(groups.len() * RETAIN_STEPS);
        for (account, group) in groups {
            self.mesh.broadcast(&Record::MembersChanged { account, group }, turn);
        }
        self.ack_groups.run_due_work(turn);
    }
}

/// Delivers to a member, using `shared` if given. Returns whether the message was taken.
fn deliver_task(
    (id, task, shared): (TaskId, &Task, Option<&Whole>),
    group: &Group,
    target: Target,
    limits: &Limits,
    delivery: &mut Delivery,
    turn: &mut Turn<'_>,
) -> bool {
    let deliveries = task.attempts.saturating_add(1);
    let reply = reply_subject(&group.name, deliveries, id, task.timestamp_nanos, group.waiting());
    let again = deliveries > 1;
    let mut with_headers = Vec::new();
    let (payload, header_bytes) = if let Some((whole, header_bytes)) = shared {
        (Payload::Shared(whole), *header_bytes)
    } else if delivery_headers::is_needed(task) {
        let header_bytes = delivery_headers::append_to(task, &mut with_headers);
        (Payload::Copied(&with_headers), header_bytes)
    } else {
        (task.content(limits), task.header_bytes)
    };
    let header_options = task.header_options();
    let publication =
        Publication { reply: Some(&reply), ..task.publication(&header_options, payload, header_bytes) };
    let message = Message { subject: &task.subject, publication: &publication };
    // Ignore memory pressure: the message is already retained, and delivering it leads to its release.
    let taken = delivery.deliver_within(limits.outbox_bytes_max, target, &message, turn);
    if taken && let Some(reply) = &task.reply {
        delivery.expect_response(target, reply, turn.now);
    }
    turn.counters.add(Counter::Redeliveries, u64::from(taken && again));
    taken
}
