//! Messages that no member of this shard may have are offered to shards with members. The one that takes a
//! message over answers, and only then it is let go here: there is always one shard that keeps it.

use super::Book;
use super::task::{Envelope, State, Task, TaskId};
use crate::accounts::Accounts;
use crate::bus::Bus;
use crate::delivery::fan_out::{FanOut, PlainMember};
use crate::identity::{AccountId, ConnectionId, ShardId};
use crate::mesh::batch::{Forward, MeshPublish, OfferAnswer, Reader, Recipient, Record, Way};
use crate::message::{Marks, Message, Publication};
use crate::metrics::Counter;
use crate::router::GroupRoute;
use crate::steps::KEEP_STEPS;
use crate::table::Key;
use crate::turn::Turn;
use ringbolt_protocol::subject::Subject;

/// Steps after which no further group or message is looked at in one go.
pub(super) const STEPS_AT_ONCE: usize = 1 << 13;

/// Groups that are looked at in one go when accounts went.
pub const PLACES_AT_ONCE: usize = 64;

/// Whom a message that nobody here may have is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Taker {
    /// A member that does not acknowledge has it.
    Here,
    Shard(ShardId),
    Nobody,
    /// A shard that cannot be asked at the moment.
    Later,
    /// Its account went, and it with that.
    Gone,
}

impl Taker {
    fn took(self) -> bool {
        matches!(self, Taker::Here | Taker::Shard(_) | Taker::Gone)
    }
}

impl Bus {
    /// Offers what nobody here wants, of what is to be looked at.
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
            // The search through its group comes to those for which there is no time.
            if turn.left() > until && !self.outlets.is_stranded(id, turn) {
                continue;
            }
            let taker = if turn.left() > until { self.hand_over_one(id, turn) } else { Taker::Later };
            took |= taker.took();
            if taker == Taker::Later {
                self.outlets.work.search_from(id);
            }
        }
        // As long as others take something, the next turn goes on, and otherwise the next tick.
        self.outlets.work.hands_over |= took && turn.left() <= until;
    }

    /// Looks at a part of what waits in a group. Returns whether somebody took something.
    fn hand_over_of(&mut self, key: Key, turn: &mut Turn<'_>) -> bool {
        let book = &mut self.outlets.work;
        let Some(group) = book.groups.get_mut(key) else { return false };
        let mut took = false;
        let stranded = group.stranded(&book.tasks, &self.outlets.delivery, turn);
        // Their number bounds what each of them takes in any case, but not what their routes do.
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
                    // Others' subscriptions make routes dear: that is no reason to wait for a tick.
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
        let task = self.outlets.work.tasks.remove(&id).expect("it is there");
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
        let way = Way { subject_hash, plain: false, recipient: Some(Recipient::Group(&name)), hops: 0 };
        let offer = Forward { message: &message, way };
        if self.outlets.mesh.offer(shard, &Record::Offer { number: id }, &offer, turn) {
            taker
        } else {
            Taker::Later
        }
    }

    /// Another shard offers a message, which is next. It is told what becomes of it.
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
        let read = Marks::read(block, self.identity.unix_epoch_nanos);
        publication.marks = &read;
        publication.subject = space.subjects.resolve_of_shard(subject, way.subject_hash);
        let (subject, subject_hash, route) = space.subjects.route(publication.subject, &space.router);
        turn.charge(route.walk_steps());
        let Some(group) = route.group(name) else { return OfferAnswer::Unwanted };
        let foreign = route.foreign || self.outlets.delivery.is_foreign(publication.reply);
        let message = Message { subject, publication: &publication };
        let outlets = &mut self.outlets;
        let subscriptions = &outlets.delivery.subscriptions;
        // All members of a name that acknowledge are one group.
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

impl Book {
    /// Whether messages may have nobody here who wants them.
    pub fn has_stranded(&self) -> bool {
        !self.stranded.is_settled()
    }

    /// What waits in a group may have nobody here who wants it, or another shard who does.
    pub(super) fn look_for_stranded(&mut self, key: Key) {
        if let Some(group) = self.groups.get_mut(key).filter(|group| group.waiting() > 0) {
            group.search.begin();
            self.stranded.look_at_group(key);
            self.unsettled = true;
        }
    }

    /// What waits in groups of accounts that went is looked at, some groups at once. Returns the next place.
    pub fn look_for_removed(&mut self, from: usize, accounts: &Accounts) -> Option<usize> {
        let (groups, next) = self.groups.part(from, PLACES_AT_ONCE);
        let removed = groups.filter(|(_, group)| !accounts.has(group.account));
        let removed: Vec<Key> = removed.map(|(key, _)| key).collect();
        removed.into_iter().for_each(|key| self.look_for_stranded(key));
        next
    }

    /// Members may have other messages than before.
    pub(super) fn rights_changed_in(&mut self, key: Key) {
        self.look_for_stranded(key);
        self.wake(key);
    }

    /// A connection may have other messages than before: its groups are looked at when time passed, however
    /// often it changes its mind.
    pub fn rights_changed_of(&mut self, connection: ConnectionId) {
        self.changed.insert(connection);
    }

    /// Another shard has other members of a group than before, or they may have other messages. What waits is
    /// looked at for the first batch that says so, and in the next turn for all others together.
    pub fn members_elsewhere(&mut self, account: AccountId, name: &str) {
        let Some(&key) = self.names.get(&(account, name.into())) else { return };
        let group = &mut self.groups[key];
        group.changes_elsewhere += 1;
        if group.waiting() == 0 {
            return;
        }
        group.search.begin();
        self.stranded.look_at_changed(key);
        (self.unsettled, self.is_behind) = (true, true);
    }

    /// The shard that a message is to be offered to.
    pub(super) fn taker(
        &self,
        group: &GroupRoute,
        (task, changes): (&Task, u64),
        is_preferred: impl Fn(ShardId) -> bool,
        turn: &mut Turn<'_>,
    ) -> Taker {
        let declined = |shard| task.declined_at == changes && task.declined.contains(&shard);
        let mut able: Vec<(ShardId, u32)> =
            group.remote.iter().copied().filter(|&(shard, _)| !declined(shard)).collect();
        if able.is_empty() {
            return Taker::Nobody;
        }
        if able.iter().any(|&(shard, _)| is_preferred(shard)) {
            able.retain(|&(shard, _)| is_preferred(shard));
        }
        able.retain(|&(shard, _)| self.offers.admits(shard, task.group));
        let members: u32 = able.iter().map(|&(_, count)| count).sum();
        if members == 0 {
            return Taker::Later;
        }
        let mut number = turn.random.below(members);
        let chosen = able.into_iter().find(|&(_, count)| {
            let found = number < count;
            number = number.saturating_sub(count);
            found
        });
        chosen.map_or(Taker::Later, |(shard, _)| Taker::Shard(shard))
    }

    /// The search for those that nobody here wants goes on from this message, when it can.
    fn search_from(&mut self, id: TaskId) {
        let Some(task) = self.tasks.get(&id) else { return };
        self.groups[task.group].search_from(id, task);
        self.stranded.look_at_group_later(task.group);
    }

    /// A message that waited is offered: it is kept, and nobody has it, until that is answered.
    pub(super) fn offered(&mut self, id: TaskId, shard: ShardId) {
        self.take_back(id);
        let Some(task) = self.tasks.get_mut(&id) else { return };
        self.offers.opened(shard, task.group);
        debug_assert_eq!(task.state, State::Waiting, "what waits is offered, to one shard at a time");
        task.state = State::Offered(shard);
        // What waited behind it may be seen now.
        let group = task.group;
        self.wake(group);
    }

    /// What a shard says of a message that it was offered, which may be done meanwhile.
    pub fn offer_answered(&mut self, from: ShardId, id: TaskId, answer: OfferAnswer) {
        let group = self.tasks.get(&id).map(|task| task.group);
        if self.offers.answered(from, group, answer) {
            self.stranded.pass_time();
            self.unsettled |= !self.stranded.is_settled();
        }
        let offered = self.tasks.get_mut(&id).filter(|task| task.state == State::Offered(from));
        let Some(task) = offered else { return };
        match answer {
            OfferAnswer::Taken => {
                self.finish(id);
            }
            OfferAnswer::Unwanted => {
                let changes = self.groups[task.group].changes_elsewhere;
                if task.declined_at != changes {
                    task.declined.clear();
                    task.declined_at = changes;
                }
                debug_assert!(!task.declined.contains(&from), "who declined is not asked again");
                task.declined.push(from);
                self.wait(id);
            }
            OfferAnswer::Full => self.wait(id),
        }
    }
}
