//! Sends a message to its match set: local subscribers, other shards, streams and queue groups.

use super::sinks::{Replay, Sinks};
use super::submission_ages;
use crate::base::ids::{AccountId, ConnectionId, ShardId, StreamTarget};
use crate::budget::steps::{MEMBER_STEPS, MEMBERS_PER_STEP};
use crate::cluster::link::Link;
use crate::delivery::run::Run;
use crate::event::turn::Turn;
use crate::mesh::{Forwarded, WindowKey};
use crate::message::mesh_batch::{Forward, Recipient, Routing};
use crate::message::origin::Requester;
use crate::message::{HeaderOptions, Message, Publication, parsed_prefix, steps_of_header_parsing};
use crate::metrics::Counter;
use crate::queue_groups::options::key_header;
use crate::router::{GroupMatch, MatchSet, Target};
use ringbolt_protocol::headers;
use std::hash::BuildHasher;

/// Limit on forwarding a queue group message between shards whose members have left.
pub const HOPS_MAX: u8 = 4;

/// Members tried per attempt to hand over a retained message.
const PLAIN_MEMBERS_MAX: usize = 256;

/// The result of offering a retained message to members that do not acknowledge.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PlainMember {
    Took,
    /// An eligible member's outbox is full, or not all members were tried.
    Later,
    Nobody,
}

pub struct FanOut<'s> {
    pub sinks: &'s mut Sinks,
    pub subject_hash: u64,
    pub hops: u8,
    /// The subject or reply is not valid for native clients, so they are skipped.
    pub foreign: bool,
}

/// A message as [`FanOut`] sees it. `FanOut` chooses the receivers; the message encodes itself for each.
pub trait Deliverable {
    /// The message, if its deadline, its key and ack groups apply. They do not apply to the output of a
    /// stream, which tracks acknowledgements itself.
    fn published(&self) -> Option<&Message<'_>>;

    /// The account and the subject to which the permissions of subscribers apply.
    fn address(&self) -> (AccountId, &str);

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

    /// Called when the ack group of `member` is chosen. Returns whether the group gets the message.
    #[inline(always)]
    fn enters_ack_group(&self, _: &mut FanOut<'_>, _member: Target, _: &mut Turn<'_>) -> bool {
        true
    }

    /// Called when no local member has taken the message. See [`FanOut::start_search`].
    fn search(
        &self,
        fan_out: &mut FanOut<'_>,
        group: (&MatchSet, &GroupMatch),
        turn: &mut Turn<'_>,
    ) -> Option<bool> {
        fan_out.start_search(group, self.published()?, turn)
    }

    /// Whether an ack group may retain the message although no member was chosen.
    fn may_be_kept(&self) -> bool {
        false
    }

    /// Sends `message`, its form for other servers, over a link for these queue groups.
    #[inline(always)]
    fn send(
        &self,
        fan_out: &mut FanOut<'_>,
        (link, queues): (&Link, &[u8]),
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        fan_out.send_on(link, queues, message, turn)
    }
}

impl Deliverable for Message<'_> {
    #[inline(always)]
    fn published(&self) -> Option<&Message<'_>> {
        Some(self)
    }

    fn address(&self) -> (AccountId, &str) {
        (self.publication.account, self.subject)
    }

    fn may_be_kept(&self) -> bool {
        true
    }

    #[inline(always)]
    fn deliver(&self, fan_out: &mut FanOut<'_>, target: Target, turn: &mut Turn<'_>) -> bool {
        !fan_out.skips(target, turn) && fan_out.sinks.delivery.deliver(target, self, turn)
    }

    fn forward(
        &self,
        fan_out: &mut FanOut<'_>,
        shard: ShardId,
        group: Option<&str>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let FanOut { subject_hash, hops, .. } = *fan_out;
        let way =
            Routing { subject_hash, plain: group.is_none(), recipient: group.map(Recipient::Group), hops };
        match fan_out.sinks.mesh.forward(shard, &Forward { message: self, way }, turn) {
            Forwarded::Taken => true,
            forwarded => fan_out.apply_mesh_backpressure(forwarded, self.publication, turn),
        }
    }
}

impl FanOut<'_> {
    /// Sends to the whole match set. Returns whether any recipient took the message.
    #[inline(always)]
    pub fn everyone(&mut self, match_set: &MatchSet, message: &Message<'_>, turn: &mut Turn<'_>) -> bool {
        let taken = self.plain(match_set, message, turn);
        taken | self.elsewhere(match_set, message, turn)
    }

    /// Sends to the whole match set, except the plain subscriptions of one connection.
    #[cold]
    pub fn everyone_but(
        &mut self,
        connection: ConnectionId,
        match_set: &MatchSet,
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) {
        self.plain_but(connection, match_set, message, turn);
        self.elsewhere(match_set, message, turn);
    }

    /// Sends to other shards and servers, streams and one member of each queue group.
    #[inline(always)]
    pub fn elsewhere(&mut self, match_set: &MatchSet, message: &Message<'_>, turn: &mut Turn<'_>) -> bool {
        let mut taken = self.other_shards(match_set, message, turn);
        if match_set.by_receiver && match_set.peers.is_empty() {
            return taken;
        }
        if self.sinks.links.is_enabled {
            return taken | self.across_servers(match_set, message, turn);
        }
        if !match_set.streams().is_empty() {
            taken |= self.streams(match_set, message, turn);
        }
        for group in &match_set.groups {
            taken |= self.member((match_set, group), message, turn);
        }
        taken
    }

    /// Sends to every shard that has plain subscriptions.
    #[inline]
    pub fn other_shards(
        &mut self,
        match_set: &MatchSet,
        message: &impl Deliverable,
        turn: &mut Turn<'_>,
    ) -> bool {
        let mut taken = false;
        for shard in match_set.remote.iter() {
            taken |= message.forward(self, shard, None, turn);
        }
        taken
    }

    /// Delivers to the `targets` that still exist and predate `made`, except those of one connection.
    #[cold]
    pub fn plain_as_of(
        &mut self,
        targets: &[Target],
        (made, except): (u64, Option<ConnectionId>),
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) {
        for &target in targets {
            let subscription = self.sinks.delivery.subscriptions.now_at(target.subscription);
            // A subscription that reused a target's slot is newer.
            let is_there = subscription.is_some_and(|subscription| subscription.made < made);
            let is_skipped = except.is_some_and(|connection| connection.slot == target.slot);
            if is_there && !is_skipped && !self.skips(target, turn) {
                self.sinks.delivery.deliver(target, message, turn);
            }
        }
    }

    /// Delivers to local plain subscriptions, except those of one connection.
    #[cold]
    pub fn plain_but(
        &mut self,
        connection: ConnectionId,
        match_set: &MatchSet,
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) {
        for &target in match_set.plain.iter().filter(|target| target.slot != connection.slot) {
            if !self.skips(target, turn) {
                self.sinks.delivery.deliver(target, message, turn);
            }
        }
    }

    /// Whether to skip a native subscription because the subject is not valid for it.
    #[inline]
    fn skips(&mut self, target: Target, turn: &mut Turn<'_>) -> bool {
        self.foreign && self.skips_native(target, turn)
    }

    #[cold]
    fn skips_native(&mut self, target: Target, turn: &mut Turn<'_>) -> bool {
        let spared = self.sinks.delivery.is_native(target);
        turn.counters.add(Counter::DropsNativeLimits, u64::from(spared));
        spared
    }

    /// Sends a run to a match set that allows it.
    pub fn run(&mut self, match_set: &MatchSet, run: &Run<'_>, common: &Message<'_>, turn: &mut Turn<'_>) {
        debug_assert!(match_set.by_receiver || match_set.may_be_dealt(), "the match set allows runs");
        self.sinks.delivery.deliver_run(&match_set.plain, run, common, turn);
        if !match_set.peers.is_empty() {
            self.run_to_peers(match_set, run, common, turn);
        }
        for shard in match_set.remote.iter() {
            self.run_to_shard((shard, None), run, common, turn);
        }
        if !match_set.groups.is_empty() {
            self.deal((&match_set.groups, false), run, common, turn);
        }
    }

    /// Forwards a run for the members of `group`, or else for plain subscriptions.
    pub(super) fn run_to_shard(
        &mut self,
        (shard, group): (ShardId, Option<&str>),
        run: &Run<'_>,
        common: &Message<'_>,
        turn: &mut Turn<'_>,
    ) {
        if self.sinks.mesh.is_throttled(shard, common.publication.publisher, turn.now) {
            self.sinks.delivery.throttle(common.publication.publisher, run.payload_bytes, turn);
        }
        let Some(parts) = run.for_mesh() else {
            return run.each(common, |message| {
                message.forward(self, shard, group, turn);
            });
        };
        let recipient = group.map(Recipient::Group);
        let way = Routing { subject_hash: self.subject_hash, plain: group.is_none(), recipient, hops: 0 };
        let forwarded = self.sinks.mesh.forward_run(shard, &Forward { message: common, way }, parts, turn);
        if forwarded != Forwarded::Taken {
            self.apply_mesh_backpressure(forwarded, common.publication, turn);
        }
    }

    /// Delivers to local plain subscriptions.
    #[inline]
    pub fn plain(&mut self, match_set: &MatchSet, message: &Message<'_>, turn: &mut Turn<'_>) -> bool {
        if message.publication.header_options.is_expired(turn.now) && !match_set.plain.is_empty() {
            turn.count_drops(Counter::DropsExpired, 1, message);
            return true;
        }
        if self.foreign {
            return self.plain_foreign(match_set, message, turn);
        }
        let mut taken = false;
        for &target in &match_set.plain {
            taken |= self.sinks.delivery.deliver(target, message, turn);
        }
        taken
    }

    #[cold]
    fn plain_foreign(&mut self, match_set: &MatchSet, message: &Message<'_>, turn: &mut Turn<'_>) -> bool {
        let mut taken = false;
        for &target in &match_set.plain {
            taken |= message.deliver(self, target, turn);
        }
        taken
    }

    /// Sends to one member of a queue group. The shard is chosen uniformly by member or, for an ack group, by
    /// capacity.
    #[inline]
    pub fn member(
        &mut self,
        group: (&MatchSet, &GroupMatch),
        message: &impl Deliverable,
        turn: &mut Turn<'_>,
    ) -> bool {
        if self.sinks.member_filters.is_empty() {
            self.draw_member(group, message, turn)
        } else {
            self.permitted_member(group, message, turn)
        }
    }

    #[inline(never)]
    fn permitted_member(
        &mut self,
        (match_set, group): (&MatchSet, &GroupMatch),
        message: &impl Deliverable,
        turn: &mut Turn<'_>,
    ) -> bool {
        let mut part = self.sinks.permitted_part(group, message.address(), turn);
        // If all are denied, the message leaves from this shard, like those that have drawn another server.
        // Without one, the chosen member counts the drop.
        if let Some(nobody) = part.take_if(|part| part.members() == 0)
            && self.sinks.replay == Replay::No
            && let Some(taken) = message.search(self, (match_set, &nobody), turn)
        {
            return taken;
        }
        self.draw_member((match_set, part.as_ref().unwrap_or(group)), message, turn)
    }

    fn draw_member(
        &mut self,
        (match_set, group): (&MatchSet, &GroupMatch),
        message: &impl Deliverable,
        turn: &mut Turn<'_>,
    ) -> bool {
        turn.charge(MEMBER_STEPS);
        let mut home = None;
        if let Some(message) = message.published()
            && message.publication.header_bytes > 0
        {
            if self.drops_expired_for(group, message, turn) {
                return true;
            }
            home = self.home(group, message.publication, turn);
        }
        let (choice, shard) = match home {
            Some(home) if home != self.sinks.own => (0, Some(home)),
            Some(_) => (turn.random.below(group.local.len().max(1) as u32), None),
            None => {
                let choice = turn.random.below(group.members());
                let drawn = group.remote_shard(choice);
                match message.published() {
                    Some(message) if !self.sinks.ack_groups.sharing.directory.is_empty() => {
                        let shard = self.steer_to_shard(group, drawn, message, turn);
                        (
                            if drawn.is_none() { choice } else { choice % group.local.len().max(1) as u32 },
                            shard,
                        )
                    }
                    _ => (choice, drawn),
                }
            }
        };
        match shard {
            Some(shard) => self.forward_to_group(shard, (match_set, group), message, turn),
            None => {
                let taken = self.local_member(group, choice, message, turn);
                taken.unwrap_or_else(|| self.pass_on((match_set, group), message, turn))
            }
        }
    }

    #[inline]
    fn forward_to_group(
        &mut self,
        shard: ShardId,
        (match_set, group): (&MatchSet, &GroupMatch),
        message: &impl Deliverable,
        turn: &mut Turn<'_>,
    ) -> bool {
        if let Some(published) = message.published()
            && published.publication.header_options.requester.is_private()
            && let Some(taken) = self.forward_private_request(shard, (match_set, group), published, turn)
        {
            return taken;
        }
        message.forward(self, shard, Some(&group.name), turn)
    }

    /// Delivers a queue group message for which another shard chose this one.
    pub fn chosen(
        &mut self,
        (match_set, group): (&MatchSet, &GroupMatch),
        message: &impl Deliverable,
        turn: &mut Turn<'_>,
    ) {
        let late = message.published().is_some_and(|message| {
            message.publication.header_bytes > 0 && self.drops_expired_for(group, message, turn)
        });
        if !late {
            let members = group.local.len() as u32;
            let choice = if members > 0 { turn.random.below(members) } else { 0 };
            if self.local_member(group, choice, message, turn).is_none() {
                self.pass_on((match_set, group), message, turn);
            }
        }
    }

    /// Counts and drops an expired message, unless an ack group will dead-letter it.
    #[cold]
    fn drops_expired_for(&mut self, group: &GroupMatch, message: &Message<'_>, turn: &mut Turn<'_>) -> bool {
        let is_expired = message.publication.header_options.is_expired(turn.now);
        turn.charge(if is_expired { group.local.len() / MEMBERS_PER_STEP } else { 0 });
        let subscriptions = &self.sinks.delivery.subscriptions;
        let acknowledges = |target: &Target| subscriptions.at(target.subscription).ack_group().is_some();
        // Without local members, the receiving shard decides.
        let drops = is_expired && !group.local.is_empty() && !group.local.iter().any(acknowledges);
        turn.count_drops(Counter::DropsExpired, u64::from(drops), message);
        drops
    }

    /// The shard that owns the message's key or deduplication id. A replay has none.
    #[cold]
    pub fn home(
        &self,
        group: &GroupMatch,
        publication: &Publication<'_>,
        turn: &mut Turn<'_>,
    ) -> Option<ShardId> {
        let id = balancing_key(group, publication, turn).or(publication.header_options.message_id)?;
        let state = self.sinks.seed.digest();
        (self.sinks.replay == Replay::No).then(|| group.home(self.sinks.own, &state, state.hash_one(id)))
    }

    /// Tries local members starting at `choice`. Returns `None` if none takes the message, and `Some(false)`
    /// if an ack group has dropped it.
    pub fn local_member(
        &mut self,
        group: &GroupMatch,
        choice: u32,
        message: &impl Deliverable,
        turn: &mut Turn<'_>,
    ) -> Option<bool> {
        let (local, members) = (&group.local[..], group.local.len());
        debug_assert!(members == 0 || (choice as usize) < members, "member out of range");
        debug_assert!(self.hops <= HOPS_MAX, "too many hops");
        let (mut refused, mut rejecting) = (None, u32::MAX);
        for step in 0..members {
            let place = choice as usize + step;
            let target = *local.get(place).unwrap_or_else(|| &local[place - members]);
            if let Some(published) = message.published()
                && let Some(ack_group) = self.sinks.delivery.subscriptions.at(target.subscription).ack_group()
            {
                if refused != Some(ack_group)
                    && self.sinks.has_member_for(ack_group, published, self.foreign, turn)
                {
                    return Some(
                        !message.enters_ack_group(self, target, turn)
                            || self.sinks.add_to_ack_group(ack_group, published, turn),
                    );
                }
                refused = Some(ack_group);
                continue;
            }
            if target.slot == rejecting {
                continue;
            }
            if message.deliver(self, target, turn) {
                turn.charge(step / MEMBERS_PER_STEP);
                return Some(true);
            }
            // One connection may have tens of thousands of members.
            let publisher =
                message.published().map_or(Publication::EMPTY.publisher, |own| own.publication.publisher);
            if self.sinks.delivery.takes_nothing_of(target.slot, publisher) {
                rejecting = target.slot;
            }
        }
        turn.charge(members / MEMBERS_PER_STEP);
        None
    }

    /// Offers a retained message to a bounded number of local members that do not acknowledge.
    #[cold]
    pub fn any_plain_member(
        &mut self,
        group: &GroupMatch,
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> PlainMember {
        let members = group.local.len();
        turn.charge(members.min(PLAIN_MEMBERS_MAX) / MEMBERS_PER_STEP);
        let first = if members > 0 { turn.random.below(members as u32) as usize } else { 0 };
        let mut found = if members > PLAIN_MEMBERS_MAX { PlainMember::Later } else { PlainMember::Nobody };
        for step in 0..members.min(PLAIN_MEMBERS_MAX) {
            let target = group.local[(first + step) % members];
            let delivery = &mut self.sinks.delivery;
            if delivery.subscriptions.at(target.subscription).ack_group().is_some()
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

    /// Forwards to a member on another shard, if there is one.
    #[inline(never)]
    fn pass_on(
        &mut self,
        (match_set, group): (&MatchSet, &GroupMatch),
        message: &impl Deliverable,
        turn: &mut Turn<'_>,
    ) -> bool {
        if let Some(message) = message.published()
            && self.sinks.holds_replay((match_set, &group.name), message, turn)
            && !(group.remote.is_empty() && match_set.peers.of(Some(&group.name)).is_empty())
        {
            return self.sinks.keep_for(&group.name, message, turn);
        }
        if let Some(taken) = message.search(self, (match_set, group), turn) {
            return taken;
        }
        let members = group.local.len();
        let remote: u32 = group.remote.iter().map(|&(_, count)| count).sum();
        debug_assert_eq!(remote + members as u32, group.members(), "member count");
        if remote == 0 || self.hops >= HOPS_MAX {
            match message.published() {
                Some(message) => turn.count_drops(Counter::DropsNoQueueMember, 1, message),
                None => turn.counters.add(Counter::DropsNoQueueMember, 1),
            }
            return false;
        }
        let number = members as u32 + turn.random.below(remote);
        let shard = group.remote_shard(number).expect("the remote members come after the local ones");
        let on = &mut FanOut { sinks: self.sinks, hops: self.hops + 1, ..*self };
        on.forward_to_group(shard, (match_set, group), message, turn)
    }

    /// Sends to every stream that stores the subject, and to the JetStream API.
    #[inline(never)]
    pub fn streams(&mut self, match_set: &MatchSet, message: &Message<'_>, turn: &mut Turn<'_>) -> bool {
        if message.publication.header_options.is_stored {
            return true;
        }
        if message.subject.starts_with("$T") {
            return self.streams_of_tasks(match_set, message, turn);
        }
        self.streams_with_reply(match_set, message, turn)
    }

    #[inline(never)]
    fn streams_of_tasks(&mut self, match_set: &MatchSet, message: &Message<'_>, turn: &mut Turn<'_>) -> bool {
        let copy = submission_ages::for_streams(message, (&self.sinks.delivery, self.sinks.own), turn);
        let publication = &copy.as_ref().map_or(*message.publication, |copy| copy.of(message.publication));
        let Some(origin) = self.sinks.origin_of_task_request(message) else {
            return self.streams_with_reply(match_set, &Message { publication, ..*message }, turn);
        };
        let header_options =
            &HeaderOptions { requester: Requester::named(&origin), ..*publication.header_options };
        let publication = &Publication { header_options, ..*publication };
        self.streams_with_reply(match_set, &Message { publication, ..*message }, turn)
    }

    #[inline]
    fn streams_with_reply(
        &mut self,
        match_set: &MatchSet,
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let options = message.publication.header_options;
        let private_reply =
            (!options.requester.behind.is_empty()).then(|| self.sinks.private_reply_of(message.publication));
        match private_reply.flatten() {
            None => self.forward_to_streams(match_set, message, turn),
            Some(reply) => {
                let reply = Some(&reply[..]).filter(|reply| !reply.is_empty());
                let publication = &Publication { reply, ..*message.publication };
                self.forward_to_streams(match_set, &Message { publication, ..*message }, turn)
            }
        }
    }

    #[inline]
    fn forward_to_streams(
        &mut self,
        match_set: &MatchSet,
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let mut taken = false;
        self.sinks.may_have_block = match_set.only_stream().is_some();
        for &target in match_set.streams() {
            turn.charge(MEMBER_STEPS);
            let recipient = Some(Recipient::Streams(target));
            let way = Routing { subject_hash: self.subject_hash, plain: false, recipient, hops: 0 };
            let forwarded = self.sinks.mesh.forward_to_streams(&Forward { message, way }, turn);
            let Message { subject, publication } = message;
            taken |=
                forwarded == Forwarded::Taken || self.apply_mesh_backpressure(forwarded, publication, turn);
            if let StreamTarget::Stream(id) = target {
                let bytes = subject.len()
                    + publication.reply.map_or(0, <[u8]>::len)
                    + publication.payload.bytes().len();
                if self.sinks.fills_window(WindowKey::Messages(id), bytes, publication.publisher) {
                    self.sinks.delivery.pause_and_yield(publication.publisher.connection, turn);
                }
            }
        }
        taken
    }

    /// Applies mesh backpressure to the publisher. Returns whether the message was accepted.
    #[cold]
    #[inline(never)]
    pub(super) fn apply_mesh_backpressure(
        &mut self,
        forwarded: Forwarded,
        publication: &Publication<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let delivery = &mut self.sinks.delivery;
        match forwarded {
            Forwarded::Taken => {}
            Forwarded::QueuedAndPause(publisher) => delivery.pause_and_yield(publisher, turn),
            Forwarded::QueuedAndThrottle => {
                let bytes = publication.payload.bytes().len();
                delivery.throttle(publication.publisher, bytes, turn);
            }
            Forwarded::Dropped => return false,
            Forwarded::DroppedAndPause(publisher) => {
                delivery.pause_and_yield(publisher, turn);
                return false;
            }
        }
        true
    }
}

/// The value of the header by which a keyed group balances.
pub fn balancing_key<'a>(
    group: &GroupMatch,
    publication: &'a Publication<'_>,
    turn: &mut Turn<'_>,
) -> Option<&'a [u8]> {
    let header = key_header(&group.name)?;
    turn.charge(steps_of_header_parsing(publication.header_bytes));
    headers::find(parsed_prefix(publication.parts().0), header)
}
