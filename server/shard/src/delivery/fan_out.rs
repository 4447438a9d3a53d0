//! One message meeting its route: those who want it here, on other shards, and one of each queue group.

use super::receiver::Receiver;
use super::run::Run;
use super::subscription::Subscription;
use super::{Delivery, write_native, write_nats};
use crate::event::Dialect;
use crate::identity::{ConnectionId, PublisherId, ShardId};
use crate::ledger::{Kind, Ledger};
use crate::mesh::Forwarded;
use crate::mesh::batch::{Forward, Recipient, Way};
use crate::message::{Message, Publication, heeded, steps_of_heeding};
use crate::metrics::Counter;
use crate::outlets::Outlets;
use crate::router::{GroupRoute, Route, Target};
use crate::steps::{MEMBER_STEPS, MEMBERS_A_STEP, TIMED_STEPS};
use crate::tally;
use crate::turn::Turn;
use crate::work::options::key_header;
use ringbolt_protocol::headers;
use std::hash::BuildHasher;

/// Shards a queue group's message may be passed on to when its member has just left.
pub const HOPS_MAX: u8 = 4;

/// Members that are asked in one go whether they take a kept message.
const PLAIN_MEMBERS_MAX: usize = 256;

/// What became of a kept message that members who do not acknowledge were asked to take.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PlainMember {
    Took,
    /// One that may have it has no room, or not all were asked.
    Later,
    Nobody,
}

/// See the module.
pub struct FanOut<'s> {
    pub outlets: &'s mut Outlets,
    pub subject_hash: u64,
    pub hops: u8,
    /// The message is beyond what native clients are promised of subjects: they do not get it.
    pub foreign: bool,
}

/// A message as [`FanOut`] sees it. `FanOut` chooses the receivers; the message encodes itself for each.
pub trait Deliverable {
    /// The message, if its deadline, its key and ack groups apply. They do not apply to the output of a
    /// stream, which tracks acknowledgements itself.
    fn published(&self) -> Option<&Message<'_>>;

    /// Delivers to a subscription of this shard. Returns whether the message was taken.
    fn deliver(&self, fan_out: &mut FanOut<'_>, target: Target, turn: &mut Turn<'_>) -> bool;

    /// Forwards to another shard, for one member of `group` or else for its plain subscriptions.
    fn forward(
        &self,
        fan_out: &mut FanOut<'_>,
        shard: ShardId,
        group: Option<&str>,
        turn: &mut Turn<'_>,
    ) -> bool;
}

impl Deliverable for Message<'_> {
    #[inline(always)]
    fn published(&self) -> Option<&Message<'_>> {
        Some(self)
    }

    #[inline(always)]
    fn deliver(&self, fan_out: &mut FanOut<'_>, target: Target, turn: &mut Turn<'_>) -> bool {
        !fan_out.spares(target, turn) && fan_out.outlets.delivery.deliver(target, self, turn)
    }

    fn forward(
        &self,
        fan_out: &mut FanOut<'_>,
        shard: ShardId,
        group: Option<&str>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let FanOut { subject_hash, hops, .. } = *fan_out;
        let way = Way { subject_hash, plain: group.is_none(), recipient: group.map(Recipient::Group), hops };
        match fan_out.outlets.mesh.forward(shard, &Forward { message: self, way }, turn) {
            Forwarded::Taken => true,
            forwarded => fan_out.heed_forwarded(forwarded, self.publication, turn),
        }
    }
}

impl FanOut<'_> {
    /// To every plain subscription, every shard that has some, and one member of every queue group.
    /// Returns whether anyone took it.
    #[inline]
    pub fn everyone(&mut self, route: &Route, message: &Message<'_>, turn: &mut Turn<'_>) -> bool {
        let taken = self.plain(route, message, turn);
        taken | self.elsewhere(route, message, turn)
    }

    /// Likewise, but not to the subscriptions of that connection.
    #[cold]
    pub fn everyone_but(
        &mut self,
        connection: ConnectionId,
        route: &Route,
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) {
        self.plain_but(connection, route, message, turn);
        self.elsewhere(route, message, turn);
    }

    /// To every shard that has plain subscriptions, every stream, and one member of every queue group.
    #[inline]
    pub fn elsewhere(&mut self, route: &Route, message: &Message<'_>, turn: &mut Turn<'_>) -> bool {
        let mut taken = self.other_shards(route, message, turn);
        if route.by_receiver {
            return taken;
        }
        if !route.streams().is_empty() {
            taken |= self.streams(route, message, turn);
        }
        for group in &route.groups {
            taken |= self.member(group, message, turn);
        }
        taken
    }

    /// To every shard that has plain subscriptions.
    #[inline]
    pub fn other_shards(&mut self, route: &Route, message: &impl Deliverable, turn: &mut Turn<'_>) -> bool {
        let mut taken = false;
        for shard in route.remote.iter() {
            taken |= message.forward(self, shard, None, turn);
        }
        taken
    }

    /// To those of `targets` that are there yet, of the first so many subscriptions that were made here, but
    /// not to those of that connection.
    #[cold]
    pub fn plain_as_of(
        &mut self,
        targets: &[Target],
        (made, except): (u64, Option<ConnectionId>),
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) {
        for &target in targets {
            let subscription = self.outlets.delivery.subscriptions.now_at(target.subscription);
            // One that has taken the place of a target since was made later.
            let is_there = subscription.is_some_and(|subscription| subscription.made < made);
            let is_spared = except.is_some_and(|connection| connection.slot == target.slot);
            if is_there && !is_spared && !self.spares(target, turn) {
                self.outlets.delivery.deliver(target, message, turn);
            }
        }
    }

    /// To the plain subscriptions of this shard, but not to those of that connection.
    #[cold]
    pub fn plain_but(
        &mut self,
        connection: ConnectionId,
        route: &Route,
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) {
        for &target in route.plain.iter().filter(|target| target.slot != connection.slot) {
            if !self.spares(target, turn) {
                self.outlets.delivery.deliver(target, message, turn);
            }
        }
    }

    /// Whether a subscription does not get the message because it is beyond what its client was promised.
    #[inline]
    fn spares(&mut self, target: Target, turn: &mut Turn<'_>) -> bool {
        self.foreign && self.spares_native(target, turn)
    }

    #[cold]
    fn spares_native(&mut self, target: Target, turn: &mut Turn<'_>) -> bool {
        let spared = self.outlets.delivery.is_native(target);
        turn.counters.add(Counter::DropsNativeLimits, u64::from(spared));
        spared
    }

    /// The messages of a run to every plain subscription and every shard that has some; the route has no
    /// queue groups.
    pub fn run(&mut self, route: &Route, run: &Run<'_>, common: &Message<'_>, turn: &mut Turn<'_>) {
        debug_assert!(route.by_receiver && route.groups.is_empty(), "nobody's order depends on another's");
        self.outlets.delivery.deliver_run(&route.plain, run, common, turn);
        for shard in route.remote.iter() {
            if self.outlets.mesh.is_slowed(shard, common.publication.publisher, turn.now) {
                self.outlets.delivery.hold_back_briefly(
                    common.publication.publisher,
                    run.payload_bytes,
                    turn,
                );
            }
            run.each(common.publication, |publication| {
                Message { publication, ..*common }.forward(self, shard, None, turn);
            });
        }
    }

    /// To the plain subscriptions of this shard.
    #[inline]
    pub fn plain(&mut self, route: &Route, message: &Message<'_>, turn: &mut Turn<'_>) -> bool {
        if message.publication.marks.is_past(turn.now) && !route.plain.is_empty() {
            turn.counters.add(Counter::DropsExpired, 1);
            return true;
        }
        if self.foreign {
            return self.plain_foreign(route, message, turn);
        }
        let mut taken = false;
        for &target in &route.plain {
            taken |= self.outlets.delivery.deliver(target, message, turn);
        }
        taken
    }

    #[cold]
    fn plain_foreign(&mut self, route: &Route, message: &Message<'_>, turn: &mut Turn<'_>) -> bool {
        let mut taken = false;
        for &target in &route.plain {
            taken |= message.deliver(self, target, turn);
        }
        taken
    }

    /// To one member of a queue group, wherever it is; every member is as likely.
    pub fn member(&mut self, group: &GroupRoute, message: &impl Deliverable, turn: &mut Turn<'_>) -> bool {
        turn.charge(MEMBER_STEPS);
        let mut home = None;
        if let Some(message) = message.published()
            && message.publication.header_bytes > 0
        {
            if self.drops_expired_for(group, message.publication, turn) {
                return true;
            }
            home = self.home(group, message.publication, turn);
        }
        let (choice, shard) = match home {
            Some(home) if home != self.outlets.own => (0, Some(home)),
            Some(_) => (turn.random.below(group.local.len().max(1) as u32), None),
            None => {
                let choice = turn.random.below(group.members());
                (choice, group.remote_shard(choice))
            }
        };
        match shard {
            Some(shard) => message.forward(self, shard, Some(&group.name), turn),
            None => self.local_member(group, choice, message, turn),
        }
    }

    /// A message that another shard chose a member of this one for.
    pub fn chosen(&mut self, group: &GroupRoute, message: &impl Deliverable, turn: &mut Turn<'_>) {
        let late = message.published().is_some_and(|Message { publication, .. }| {
            publication.header_bytes > 0 && self.drops_expired_for(group, publication, turn)
        });
        if !late {
            let members = group.local.len() as u32;
            let choice = if members > 0 { turn.random.below(members) } else { 0 };
            self.local_member(group, choice, message, turn);
        }
    }

    /// Whether nobody wants a message any more, unless the group makes a dead letter of it; counts it.
    #[cold]
    fn drops_expired_for(
        &mut self,
        group: &GroupRoute,
        publication: &Publication<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let is_past = publication.marks.is_past(turn.now);
        turn.charge(if is_past { group.local.len() / MEMBERS_A_STEP } else { 0 });
        let subscriptions = &self.outlets.delivery.subscriptions;
        let acknowledges = |target: &Target| subscriptions.at(target.subscription).work().is_some();
        // What other shards do with it, they decide.
        let drops = is_past && !group.local.is_empty() && !group.local.iter().any(acknowledges);
        turn.counters.add(Counter::DropsExpired, u64::from(drops));
        drops
    }

    /// The shard a message must go to, wherever it is published: that of its key, or the one that
    /// remembers whether it was published before.
    #[cold]
    pub fn home(
        &self,
        group: &GroupRoute,
        publication: &Publication<'_>,
        turn: &mut Turn<'_>,
    ) -> Option<ShardId> {
        let key = key_header(&group.name).and_then(|header| {
            turn.charge(steps_of_heeding(publication.header_bytes));
            headers::find(heeded(publication.parts().0), header)
        });
        let id = key.or(publication.marks.message_id)?;
        let state = self.outlets.seed.digest();
        Some(group.home(self.outlets.own, &state, state.hash_one(id)))
    }

    /// To a member of this shard, beginning with `choice`: one that cannot take it is passed over. If
    /// none can, another shard with members gets it.
    pub fn local_member(
        &mut self,
        group: &GroupRoute,
        choice: u32,
        message: &impl Deliverable,
        turn: &mut Turn<'_>,
    ) -> bool {
        let (local, members) = (&group.local[..], group.local.len());
        debug_assert!(members == 0 || (choice as usize) < members, "the choice is one of these");
        debug_assert!(self.hops <= HOPS_MAX, "it was passed on so often at most");
        let (mut refused, mut deaf) = (None, u32::MAX);
        for step in 0..members {
            let place = choice as usize + step;
            let target = *local.get(place).unwrap_or_else(|| &local[place - members]);
            if let Some(message) = message.published()
                && let Some(work) = self.outlets.delivery.subscriptions.at(target.subscription).work()
            {
                if refused != Some(work) && self.outlets.has_member_for(work, message, self.foreign, turn) {
                    return self.outlets.work_off(work, message, turn);
                }
                refused = Some(work);
                continue;
            }
            if target.slot == deaf {
                continue;
            }
            if message.deliver(self, target, turn) {
                turn.charge(step / MEMBERS_A_STEP);
                return true;
            }
            // One connection may be tens of thousands of members.
            let publisher =
                message.published().map_or(Publication::EMPTY.publisher, |own| own.publication.publisher);
            if self.outlets.delivery.takes_nothing_of(target.slot, publisher) {
                deaf = target.slot;
            }
        }
        turn.charge(members / MEMBERS_A_STEP);
        self.pass_on(group, message, turn)
    }

    /// A kept message to a member of this shard that does not acknowledge, if one has room for it. At most so
    /// many are looked at.
    #[cold]
    pub fn any_plain_member(
        &mut self,
        group: &GroupRoute,
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> PlainMember {
        let members = group.local.len();
        turn.charge(members.min(PLAIN_MEMBERS_MAX) / MEMBERS_A_STEP);
        let first = if members > 0 { turn.random.below(members as u32) as usize } else { 0 };
        let mut found = if members > PLAIN_MEMBERS_MAX { PlainMember::Later } else { PlainMember::Nobody };
        for step in 0..members.min(PLAIN_MEMBERS_MAX) {
            let target = group.local[(first + step) % members];
            let delivery = &mut self.outlets.delivery;
            if delivery.subscriptions.at(target.subscription).work().is_some()
                || self.foreign && delivery.is_native(target)
                || !delivery.target_may_have(target, message)
            {
                continue;
            }
            if delivery.has_room(target, message.publication.payload.bytes().len())
                && delivery.deliver(target, message, turn)
            {
                return PlainMember::Took;
            }
            found = PlainMember::Later;
        }
        found
    }

    /// To a member of another shard, if there is one.
    fn pass_on(&mut self, group: &GroupRoute, message: &impl Deliverable, turn: &mut Turn<'_>) -> bool {
        let members = group.local.len();
        let remote: u32 = group.remote.iter().map(|&(_, count)| count).sum();
        debug_assert_eq!(remote + members as u32, group.members(), "every member is here or there");
        if remote == 0 || self.hops >= HOPS_MAX {
            turn.counters.add(Counter::DropsNoQueueMember, 1);
            return false;
        }
        let number = members as u32 + turn.random.below(remote);
        let shard = group.remote_shard(number).expect("the remote members come after the local ones");
        let on = &mut FanOut { outlets: self.outlets, hops: self.hops + 1, ..*self };
        message.forward(on, shard, Some(&group.name), turn)
    }

    /// To every stream that stores the subject, and to the JetStream API.
    #[inline(never)]
    pub fn streams(&mut self, route: &Route, message: &Message<'_>, turn: &mut Turn<'_>) -> bool {
        let mut taken = false;
        for &target in route.streams() {
            turn.charge(MEMBER_STEPS);
            let recipient = Some(Recipient::Streams(target));
            let way = Way { subject_hash: self.subject_hash, plain: false, recipient, hops: 0 };
            let forwarded = self.outlets.mesh.forward_to_streams(&Forward { message, way }, turn);
            taken |= self.heed_forwarded(forwarded, message.publication, turn);
        }
        taken
    }

    /// What a link that is full, or whose shard is outrun, means for the publisher. Returns whether the
    /// message was taken.
    #[cold]
    #[inline(never)]
    fn heed_forwarded(
        &mut self,
        forwarded: Forwarded,
        publication: &Publication<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let delivery = &mut self.outlets.delivery;
        match forwarded {
            Forwarded::Taken => {}
            Forwarded::TakenHoldingBack(publisher) => delivery.hold_back_and_end(publisher, turn),
            Forwarded::TakenOutrunning => {
                let bytes = publication.payload.bytes().len();
                delivery.hold_back_briefly(publication.publisher, bytes, turn);
            }
            Forwarded::Dropped => return false,
            Forwarded::DroppedHoldingBack(publisher) => {
                delivery.hold_back_and_end(publisher, turn);
                return false;
            }
        }
        true
    }
}

impl Delivery {
    /// Whether no subscription of a connection takes what a publisher sends: it ends, or wants no echo.
    #[cold]
    fn takes_nothing_of(&mut self, slot: u32, publisher: PublisherId) -> bool {
        let own = self.own;
        self.receivers
            .at(slot)
            .is_none_or(|receiver| !receiver.open || receiver.declines_echo(publisher, own))
    }

    /// Puts one message into one outbox. Returns whether it was taken.
    #[inline]
    pub fn deliver(&mut self, target: Target, message: &Message<'_>, turn: &mut Turn<'_>) -> bool {
        self.deliver_within(self.outbox_room, target, message, turn)
    }

    /// Delivers a message of a stream. With `names_subject`, the subject is written out even for an exact
    /// subscription, whose deliveries otherwise imply its pattern.
    #[inline(never)]
    pub fn deliver_from_stream(
        &mut self,
        target: Target,
        message: &Message<'_>,
        names_subject: bool,
        ledger: &mut Ledger,
        turn: &mut Turn<'_>,
    ) -> bool {
        let subscription = self.subscriptions.at_mut(target.subscription);
        // A native client tells typed answers from plain messages by the implied subject.
        let stays_exact = subscription.exact && subscription.is_native();
        if subscription.exact && names_subject {
            let line = Subscription::nats_line("", false, subscription.sid());
            ledger.subtract(Kind::Interest, subscription.line.len() - line.len());
            (subscription.line, subscription.exact) = (line, false);
        }
        let is_taken = self.deliver(target, message, turn);
        self.subscriptions.at_mut(target.subscription).exact |= stays_exact;
        is_taken
    }

    /// Likewise; an outbox that would hold more than `room` is looked at twice.
    #[inline]
    pub fn deliver_within(
        &mut self,
        room: usize,
        target: Target,
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        tally::did(1);
        let publication = message.publication;
        let subscription = self.subscriptions.at_mut(target.subscription);
        let Some(receiver) = self.receivers.at(target.slot) else { return false };
        debug_assert_eq!(
            subscription.details.slot, target.slot,
            "a target names the slot of its subscription"
        );
        if !receiver.open || subscription.left == 0 {
            return false;
        }
        if receiver.watch.is_some() && declines(receiver, subscription, message, self.own) {
            return false;
        }
        if subscription.is_dear() && !subscription.passes(message.permission_subject(), turn) {
            return false;
        }
        let payload_bytes = publication.payload.bytes().len();
        if receiver.outbox.queued_bytes() + payload_bytes > room {
            let (slot, policy) = (target.slot, subscription.policy);
            return self.admit_over_limit(slot, policy, message, turn)
                && self.deliver_within(usize::MAX, target, message, turn);
        }
        let deadline = publication.marks.deadline.filter(|_| receiver.outbox.begin_timed(publication.lane()));
        let pool = &mut self.pool;
        let written = if subscription.is_native() {
            write_native::write_frame(receiver, subscription, message, pool.segment_bytes, pool)
        } else {
            write_nats::write_line(receiver, subscription, message, pool.segment_bytes, pool)
        };
        debug_assert!(written > payload_bytes || receiver.outbox.dialect() == Dialect::Nats);
        self.outbox_bytes += written;
        let tell = match deadline {
            None => receiver.outbox.wrote_in(publication.lane(), written),
            Some(deadline) => {
                turn.charge(TIMED_STEPS + receiver.outbox.steps_of_moving(publication.lane(), written));
                let stream = (publication.publisher, self.seed.digest().hash_one(message.subject));
                let before = receiver.outbox.held_bytes();
                let tell = receiver.outbox.wrote_timed(publication.lane(), written, deadline, stream, pool);
                self.outbox_bytes += receiver.outbox.held_bytes() - before - written;
                tell
            }
        };
        if tell {
            turn.effects.send.push(receiver.id);
        }
        if let Some(watch) = &mut receiver.watch
            && let Some(replies) = &mut watch.replies
            && let Some(reply) = publication.reply
        {
            replies.expect(turn.now, reply);
        }
        receiver.messages_out += 1;
        receiver.bytes_out += payload_bytes as u64;
        subscription.left -= 1;
        if subscription.left == 0 {
            self.expired.push(self.subscriptions.key_at(target.subscription));
        }
        turn.counters.add(Counter::MessagesOut, 1);
        turn.counters.add(Counter::MessageBytesOut, payload_bytes as u64);
        true
    }
}

/// Out of line: what it takes of a message would be fetched for every delivery.
#[inline(never)]
fn declines(receiver: &Receiver, subscription: &Subscription, message: &Message<'_>, own: ShardId) -> bool {
    receiver.declines(subscription, message.permission_subject(), (message.publication.publisher, own))
}
