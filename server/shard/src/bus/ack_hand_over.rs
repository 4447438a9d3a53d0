//! Sends and receives offers of ack group messages that no local member may receive.

use super::ack_exchange::AckExchange;
use super::fan_out::{FanOut, PlainMember};
use crate::ack_groups::hand_over::{STEPS_AT_ONCE, Taker};
use crate::ack_groups::offers::Target;
use crate::base::ids::ShardId;
use crate::budget::steps::RETAIN_STEPS;
use crate::cluster::notes::OfferAnswer;
use crate::collections::slot_map::Key;
use crate::event::turn::Turn;
use crate::message::mesh_batch::{Forward, MeshPublish, Reader, Recipient, Record, Routing};
use crate::message::retained::{Envelope, Task, TaskId};
use crate::message::{HeaderOptions, Message, Publication};
use crate::metrics::Counter;
use ringbolt_protocol::subject::Subject;

impl AckExchange<'_> {
    /// Offers the stranded messages among those scheduled for checking.
    pub fn hand_over(&mut self, turn: &mut Turn<'_>) {
        let (groups, messages) = self.sinks.ack_groups.stranded.take();
        let until = turn.left() - self.sinks.delivery.turns.of(STEPS_AT_ONCE) as i64;
        let mut took = false;
        for (place, &group) in groups.iter().enumerate() {
            if turn.left() <= until {
                self.sinks.ack_groups.stranded.postpone(&groups[place..]);
                break;
            }
            took |= self.hand_over_of(group, turn);
        }
        for id in messages {
            // The group's search picks up the messages that exceed the budget.
            if turn.left() > until && !self.sinks.is_stranded(id, turn) {
                continue;
            }
            let taker = if turn.left() > until { self.hand_over_one(id, turn) } else { Taker::Later };
            took |= taker.took();
            if taker == Taker::Later {
                self.sinks.ack_groups.search_from(id);
            }
        }
        // Continue in the next turn while there is progress, otherwise at the next tick.
        self.sinks.ack_groups.hands_over |= took && turn.left() <= until;
    }

    /// Checks part of a group's backlog. Returns whether any message moved.
    fn hand_over_of(&mut self, key: Key, turn: &mut Turn<'_>) -> bool {
        let ack_groups = &mut self.sinks.ack_groups;
        let Some(group) = ack_groups.groups.get_mut(key) else { return false };
        let mut took = false;
        let stranded = group.stranded(&ack_groups.tasks, &self.sinks.delivery, turn);
        // The message count bounds the fixed cost, but not the cost of matching.
        let steps = stranded.len() * RETAIN_STEPS + self.sinks.delivery.turns.of(STEPS_AT_ONCE);
        let until = turn.left() - steps as i64;
        for id in stranded {
            let has_steps = turn.left() > until;
            let taker = if has_steps { self.hand_over_one(id, turn) } else { Taker::Later };
            took |= taker.took();
            if taker == Taker::Later {
                let ack_groups = &mut self.sinks.ack_groups;
                if !has_steps && let Some(group) = ack_groups.groups.get_mut(key) {
                    group.search.interrupt();
                    // Other clients' subscriptions made matching expensive, which is no reason to wait for a
                    // tick.
                    ack_groups.hands_over = true;
                }
                ack_groups.search_from(id);
                break;
            }
        }
        let ack_groups = &mut self.sinks.ack_groups;
        if ack_groups.groups.get(key).is_some_and(|group| group.search.place().is_some()) {
            ack_groups.stranded.schedule_group_later(key);
        }
        took
    }

    fn hand_over_one(&mut self, id: TaskId, turn: &mut Turn<'_>) -> Taker {
        let Some(task) = self.sinks.ack_groups.tasks.get(&id) else { return Taker::Nobody };
        turn.charge(RETAIN_STEPS);
        if !self.accounts.has(task.account) {
            self.sinks.ack_groups.finish(id);
            turn.counters.add(Counter::DropsAccountRemoved, 1);
            return Taker::Gone;
        }
        let task = self.sinks.ack_groups.tasks.remove(&id).expect("the entry exists");
        let taker = self.offer(id, &task, turn);
        let ack_groups = &mut self.sinks.ack_groups;
        ack_groups.tasks.insert(id, task);
        match taker {
            Taker::Elsewhere(target) => ack_groups.offered(id, target),
            Taker::Here => {
                ack_groups.finish(id);
            }
            Taker::Nobody | Taker::Later | Taker::Gone => {}
        }
        taker
    }

    fn offer(&mut self, id: TaskId, task: &Task, turn: &mut Turn<'_>) -> Taker {
        let Some(own) = self.sinks.ack_groups.groups.get(task.group) else { return Taker::Nobody };
        let (name, changes) = (own.name.clone(), own.changes_elsewhere);
        let namespace = self.accounts.namespace(task.account);
        let subject_id = namespace.subjects.resolve(Subject::trusted(&task.subject));
        let (_, subject_hash, match_set) = namespace.match_set(subject_id);
        turn.charge(match_set.walk_steps());
        let header_options = task.header_options();
        let payload = task.content(&self.sinks.limits);
        let publication = Publication {
            deliveries: task.attempts,
            ..task.publication(&header_options, payload, task.header_bytes)
        };
        let message = Message { subject: &task.subject, publication: &publication };
        let sinks = &mut *self.sinks;
        let mut fan_out = FanOut { sinks, subject_hash, hops: 0, foreign: task.foreign };
        let Some(group) = match_set.group(&name) else {
            return fan_out.offer_to_peer((match_set, &name), (id, task, None), &message, turn);
        };
        let plain = fan_out.any_plain_member(group, &message, turn);
        if plain == PlainMember::Took {
            return Taker::Here;
        }
        let home = fan_out.home(group, &publication, turn);
        let taker = fan_out.sinks.ack_groups.taker(group, (task, changes), |shard| Some(shard) == home, turn);
        let shard = match taker {
            Taker::Elsewhere(Target::Shard(shard)) => shard,
            Taker::Nobody if plain == PlainMember::Later => return Taker::Later,
            Taker::Nobody => {
                return fan_out.offer_to_peer((match_set, &name), (id, task, None), &message, turn);
            }
            _ => return taker,
        };
        let way = Routing { subject_hash, plain: false, recipient: Some(Recipient::Group(&name)), hops: 0 };
        let offer = Forward { message: &message, way };
        if self.sinks.mesh.offer(shard, &Record::Offer { number: id }, &offer, turn) {
            taker
        } else {
            Taker::Later
        }
    }

    /// Answers another shard's offer of the reader's next message.
    #[cold]
    #[inline(never)]
    pub fn offered(&mut self, from: ShardId, number: u64, reader: &mut Reader<'_>, turn: &mut Turn<'_>) {
        let answer = self.take_over(reader.message(), turn);
        self.sinks.mesh.push(from, &Record::OfferAnswered { number, answer }, turn);
    }

    pub(super) fn take_over(&mut self, offer: MeshPublish<'_>, turn: &mut Turn<'_>) -> OfferAnswer {
        let MeshPublish { subject, mut publication, way } = offer;
        let namespace = self.accounts.known_namespace(publication.account);
        let (Some(name), Some(namespace)) = (way.group(), namespace) else { return OfferAnswer::Unwanted };
        let (payload, is_from_route) = (publication.payload, publication.source().is_route());
        let block = &payload.bytes()[..publication.header_bytes as usize];
        let read = HeaderOptions::read(block, self.identity.unix_epoch_nanos);
        publication.header_options = &read;
        publication.subject = namespace.subjects.resolve_of_shard(subject, way.subject_hash);
        let (subject, subject_hash, match_set) =
            namespace.subjects.match_set(publication.subject, &namespace.router);
        turn.charge(match_set.walk_steps());
        let Some(group) = match_set.group(name) else {
            // Only this server can reach the members on its leaf nodes. The sender has confirmed the message.
            let header_options = &HeaderOptions { confirm: None, message_id: None, ..read };
            let message = &Message { subject, publication: &Publication { header_options, ..publication } };
            let mut leaves = match_set.peers.of(Some(name)).iter().filter(|peer| peer.link.is_leaf());
            let is_kept = is_from_route
                && leaves.any(|leaf| self.sinks.keep_in_transit(std::slice::from_ref(leaf), message, turn));
            return if is_kept { OfferAnswer::Taken } else { OfferAnswer::Unwanted };
        };
        let foreign = match_set.foreign || self.sinks.delivery.is_foreign(publication.reply);
        let message = Message { subject, publication: &publication };
        let sinks = &mut *self.sinks;
        let subscriptions = &sinks.delivery.subscriptions;
        // All acknowledging members with one group name share an ack group.
        let ack_group =
            group.local.iter().find_map(|target| subscriptions.at(target.subscription).ack_group());
        if let Some(ack_group) = ack_group
            && let Some(own) = sinks.ack_groups.groups.get(ack_group)
            && own.is_wanted_for(Envelope::of(&message, foreign), &sinks.delivery, turn)
        {
            let kept = sinks.take_over(Task::of(&message, ack_group, turn.now), turn).is_some();
            return if kept { OfferAnswer::Taken } else { OfferAnswer::Full };
        }
        let mut fan_out = FanOut { sinks, subject_hash, hops: 0, foreign };
        match fan_out.any_plain_member(group, &message, turn) {
            PlainMember::Took => OfferAnswer::Taken,
            PlainMember::Later => OfferAnswer::Full,
            PlainMember::Nobody => OfferAnswer::Unwanted,
        }
    }
}
