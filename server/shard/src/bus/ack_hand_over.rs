//! Sends and receives offers of ack group messages that no local member may receive.

use super::Bus;
use super::fan_out::{FanOut, PlainMember};
use crate::ack_groups::hand_over::{STEPS_AT_ONCE, Taker};
use crate::base::ids::ShardId;
use crate::budget::steps::KEEP_STEPS;
use crate::collections::slot_map::Key;
use crate::event::turn::Turn;
use crate::message::mesh_batch::{Forward, MeshPublish, OfferAnswer, Reader, Recipient, Record, Routing};
use crate::message::retained::{Envelope, Task, TaskId};
use crate::message::{HeaderOptions, Message, Publication};
use crate::metrics::Counter;
use ringbolt_protocol::subject::Subject;

impl Bus {
    /// Offers the stranded messages among those scheduled for checking.
    pub fn hand_over(&mut self, turn: &mut Turn<'_>) {
        let (groups, messages) = self.outlets.work.stranded.take();
        let until = turn.left() - self.outlets.delivery.turns.of(STEPS_AT_ONCE) as i64;
        let mut took = false;
        for (place, &group) in groups.iter().enumerate() {
            if turn.left() <= until {
                self.outlets.work.stranded.put_off(&groups[place..]);
                break;
            }
            took |= self.hand_over_of(group, turn);
        }
        for id in messages {
            // The group's search picks up the messages that exceed the budget.
            if turn.left() > until && !self.outlets.is_stranded(id, turn) {
                continue;
            }
            let taker = if turn.left() > until { self.hand_over_one(id, turn) } else { Taker::Later };
            took |= taker.took();
            if taker == Taker::Later {
                self.outlets.work.search_from(id);
            }
        }
        // Continue in the next turn while there is progress, otherwise at the next tick.
        self.outlets.work.hands_over |= took && turn.left() <= until;
    }

    /// Checks part of a group's backlog. Returns whether any message moved.
    fn hand_over_of(&mut self, key: Key, turn: &mut Turn<'_>) -> bool {
        let book = &mut self.outlets.work;
        let Some(group) = book.groups.get_mut(key) else { return false };
        let mut took = false;
        let stranded = group.stranded(&book.tasks, &self.outlets.delivery, turn);
        // The message count bounds the fixed cost, but not the cost of matching.
        let steps = stranded.len() * KEEP_STEPS + self.outlets.delivery.turns.of(STEPS_AT_ONCE);
        let until = turn.left() - steps as i64;
        for id in stranded {
            let has_steps = turn.left() > until;
            let taker = if has_steps { self.hand_over_one(id, turn) } else { Taker::Later };
            took |= taker.took();
            if taker == Taker::Later {
                let book = &mut self.outlets.work;
                if !has_steps && let Some(group) = book.groups.get_mut(key) {
                    group.search.interrupt();
                    // Other clients' subscriptions made matching expensive, which is no reason to wait for a
                    // tick.
                    book.hands_over = true;
                }
                book.search_from(id);
                break;
            }
        }
        let book = &mut self.outlets.work;
        if book.groups.get(key).is_some_and(|group| group.search.place().is_some()) {
            book.stranded.look_at_group_later(key);
        }
        took
    }

    fn hand_over_one(&mut self, id: TaskId, turn: &mut Turn<'_>) -> Taker {
        let Some(task) = self.outlets.work.tasks.get(&id) else { return Taker::Nobody };
        turn.charge(KEEP_STEPS);
        if !self.accounts.has(task.account) {
            self.outlets.work.finish(id);
            turn.counters.add(Counter::DropsAccountRemoved, 1);
            return Taker::Gone;
        }
        let task = self.outlets.work.tasks.remove(&id).expect("the entry exists");
        let taker = self.offer(id, &task, turn);
        let book = &mut self.outlets.work;
        book.tasks.insert(id, task);
        match taker {
            Taker::Shard(shard) => book.offered(id, shard),
            Taker::Here => {
                book.finish(id);
            }
            Taker::Nobody | Taker::Later | Taker::Gone => {}
        }
        taker
    }

    fn offer(&mut self, id: TaskId, task: &Task, turn: &mut Turn<'_>) -> Taker {
        let Some(own) = self.outlets.work.groups.get(task.group) else { return Taker::Nobody };
        let (name, changes) = (own.name.clone(), own.changes_elsewhere);
        let space = self.accounts.space(task.account);
        let subject_id = space.subjects.resolve(Subject::trusted(&task.subject));
        let (_, subject_hash, route) = space.route(subject_id);
        turn.charge(route.walk_steps());
        let Some(group) = route.group(&name) else { return Taker::Nobody };
        let marks = task.marks();
        let payload = task.content(&self.outlets.limits);
        let publication =
            Publication { deliveries: task.attempts, ..task.publication(&marks, payload, task.header_bytes) };
        let message = Message { subject: &task.subject, publication: &publication };
        let outlets = &mut self.outlets;
        let mut fan_out = FanOut { outlets, subject_hash, hops: 0, foreign: task.foreign };
        let plain = fan_out.any_plain_member(group, &message, turn);
        if plain == PlainMember::Took {
            return Taker::Here;
        }
        let home = fan_out.home(group, &publication, turn);
        let taker = self.outlets.work.taker(group, (task, changes), |shard| Some(shard) == home, turn);
        let shard = match taker {
            Taker::Shard(shard) => shard,
            Taker::Nobody if plain == PlainMember::Later => return Taker::Later,
            _ => return taker,
        };
        let way = Routing { subject_hash, plain: false, recipient: Some(Recipient::Group(&name)), hops: 0 };
        let offer = Forward { message: &message, way };
        if self.outlets.mesh.offer(shard, &Record::Offer { number: id }, &offer, turn) {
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
        self.outlets.mesh.push(from, &Record::OfferAnswered { number, answer }, turn);
    }

    fn take_over(&mut self, offer: MeshPublish<'_>, turn: &mut Turn<'_>) -> OfferAnswer {
        let MeshPublish { subject, mut publication, way } = offer;
        let space = self.accounts.known_space(publication.account);
        let (Some(name), Some(space)) = (way.group(), space) else { return OfferAnswer::Unwanted };
        let payload = publication.payload;
        let block = &payload.bytes()[..publication.header_bytes as usize];
        let read = HeaderOptions::read(block, self.identity.unix_epoch_nanos);
        publication.marks = &read;
        publication.subject = space.subjects.resolve_of_shard(subject, way.subject_hash);
        let (subject, subject_hash, route) = space.subjects.route(publication.subject, &space.router);
        turn.charge(route.walk_steps());
        let Some(group) = route.group(name) else { return OfferAnswer::Unwanted };
        let foreign = route.foreign || self.outlets.delivery.is_foreign(publication.reply);
        let message = Message { subject, publication: &publication };
        let outlets = &mut self.outlets;
        let subscriptions = &outlets.delivery.subscriptions;
        // All acknowledging members with one group name share an ack group.
        let work = group.local.iter().find_map(|target| subscriptions.at(target.subscription).work());
        if let Some(work) = work
            && let Some(own) = outlets.work.groups.get(work)
            && own.is_wanted_for(Envelope::of(&message, foreign), &outlets.delivery, turn)
        {
            let kept = outlets.take_over(Task::of(&message, work, turn.now), turn).is_some();
            return if kept { OfferAnswer::Taken } else { OfferAnswer::Full };
        }
        let mut fan_out = FanOut { outlets, subject_hash, hops: 0, foreign };
        match fan_out.any_plain_member(group, &message, turn) {
            PlainMember::Took => OfferAnswer::Taken,
            PlainMember::Later => OfferAnswer::Full,
            PlainMember::Nobody => OfferAnswer::Unwanted,
        }
    }
}
