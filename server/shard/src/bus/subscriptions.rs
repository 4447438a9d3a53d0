//! Adds and removes local subscriptions, and announces them to other shards.

use super::Bus;
use super::stream_hooks::{DurableJoin, SubscribeArgs};
use crate::base::ids::{AccountId, ConnectionId, ShardId, ShardSet};
use crate::base::task_requests::group_of;
use crate::budget::memory_accounting::{MemoryKind, OWN_BYTES_MIN, may_have};
use crate::budget::steps::{INTEREST_STEPS, NODE_STEPS, steps_of_text};
use crate::collections::slot_map::Key;
use crate::delivery::subscription::{NewSubscription, SUBSCRIPTION_BYTES, Subscription};
use crate::event::turn::Turn;
use crate::message::mesh_batch::Record;
use crate::queue_groups::options::durable_name;
use crate::registry::api::INBOXES;
use crate::router::shared_index::IndexedPattern;
use crate::router::{Router, Target, WIDTH_MAX};
use ringbolt_protocol::subject::Pattern;
use ringbolt_streams::GROUPS;
use ringbolt_streams::task_protocol::{self, JOBS, is_capability};

/// Limit on subscriptions that are removed in one operation.
const FEW: usize = 64;

/// Limit on the patterns that one event frees in the shared index, and the cost of each.
const PRUNED_MAX: usize = 1024;
const INDEX_STEPS: usize = 8;

/// The subject that routes to a durable group's members. Their own pattern serves only for permissions.
pub fn address_of(name: &str) -> String {
    format!("{GROUPS}{name}")
}

impl Bus {
    /// Adds a subscription whose id is unused, and returns its key.
    pub fn subscribe(
        &mut self,
        id: ConnectionId,
        mut wanted: NewSubscription<'_>,
        turn: &mut Turn<'_>,
    ) -> Option<Key> {
        let NewSubscription { account, client_id, sid, pattern, group, .. } = wanted;
        if pattern.as_str().starts_with(INBOXES) && self.sinks.delivery.is_open(id) {
            self.mark_inbox(id, account, pattern.as_str(), turn);
        }
        let ack_options = wanted.ack_options.take();
        let slots = ack_options.as_ref().and_then(|options| options.slots);
        let worker = ack_options.as_ref().and_then(|options| options.worker.clone());
        let delivery = &mut self.sinks.delivery;
        let receiver = delivery.receivers.get_mut(id)?;
        debug_assert!(receiver.open, "the connection must be open");
        debug_assert_eq!(sid.is_empty(), client_id > 0, "exactly one kind of id is set");
        debug_assert!(ack_options.is_none() || group.is_some(), "ack options need a group");
        let durable = group.and_then(durable_name);
        let subscription = Subscription::new(wanted, id.slot, delivery.subscriptions_made);
        delivery.has_long_ids |= subscription.id_steps() > 0;
        let key = delivery.subscriptions.insert(subscription);
        delivery.subscriptions_made += 1;
        receiver.subscriptions.insert((client_id, sid), key, self.sinks.seed);
        let mut member_bytes = 0;
        if let (Some(options), Some(name), None) = (ack_options, group, durable) {
            let member = (key, id, sid.is_empty());
            let before =
                self.sinks.ack_groups.interest_bytes() + self.sinks.ack_groups.sharing.directory.bytes();
            let group = self.sinks.ack_groups.join(account, name, options, pattern.as_str(), member);
            self.ack_exchange().announce_member(group, pattern.as_str(), turn);
            let ack_groups = &self.sinks.ack_groups;
            member_bytes = ack_groups.interest_bytes() + ack_groups.sharing.directory.bytes() - before;
            turn.charge(self.sinks.ack_groups.membership_steps(group));
            self.sinks.delivery.subscriptions[key].join(group);
        }
        if let (Some(streams), Some(name)) = (&mut self.stream_hooks, durable) {
            let worker = worker.map(|encoded| match &*encoded {
                "" => pattern.as_str()[JOBS.len()..].to_owned(),
                encoded => task_protocol::decode(encoded.as_bytes()),
            });
            streams.members.subscribe(id, account, name, (key.index(), slots, worker), turn.random);
        }
        debug_assert!(durable.is_none() || self.stream_hooks.is_some(), "durable groups need streams");
        let address = durable.map(address_of);
        let pattern = address.as_ref().map_or(pattern, |address| Pattern::trusted(address, false));
        let target = Target { subscription: key.index(), slot: id.slot };
        let router = &mut self.accounts.namespace(account).router;
        let before = router.bytes();
        let count = router.subscribe(pattern, group, target);
        let after = router.bytes();
        debug_assert!(count > 0, "the subscription was added");
        self.account_router_memory(before, after);
        let is_new = count == 1 && !(group.is_none() && self.registry.held.holds(account, pattern.as_str()));
        let indexed_bytes = self.interest_changed(account, pattern, group, (count, is_new), turn);
        member_bytes += self.announce_filter(key, true, turn);
        let subscription = &mut self.sinks.delivery.subscriptions[key];
        let own_bytes = subscription.own_bytes();
        subscription.details.bytes = own_bytes + member_bytes + indexed_bytes + after.saturating_sub(before);
        let bytes = subscription.details.bytes;
        self.sinks.memory.add(MemoryKind::Interest, own_bytes);
        if let Some(receiver) = self.sinks.delivery.receivers.get_mut(id) {
            receiver.interest_bytes += bytes;
        }
        self.sinks.pause_on_interest_backlog(id, turn);
        Some(key)
    }

    /// Refuses a member whose options cannot take effect in its in-memory group.
    pub fn check_ack_options(&self, wanted: &NewSubscription<'_>) -> Result<(), String> {
        let Some((options, name)) = wanted.ack_options.as_ref().zip(wanted.group) else { return Ok(()) };
        self.sinks.ack_groups.check_member(wanted.account, name, options)
    }

    /// Pauses a client and asks streams for the durable group that it wants to join.
    #[cold]
    pub fn request_durable_join(
        &mut self,
        client: ConnectionId,
        wanted: NewSubscription<'_>,
        args: SubscribeArgs,
        turn: &mut Turn<'_>,
    ) -> Result<(), &'static str> {
        debug_assert!(wanted.is_durable(), "the group must be durable");
        let streams = self.stream_hooks.as_mut().ok_or("streams are not enabled on this server")?;
        let (group, options) = wanted.group.zip(wanted.ack_options).expect("a durable group has ack options");
        if !durable_name(group).is_some_and(ringbolt_streams::is_name) {
            return Err("a durable group name must be one token without *, > or slashes");
        }
        let capability = wanted.pattern.as_str().strip_prefix(JOBS).filter(|name| is_capability(name));
        match (capability.map(group_of).as_deref() == durable_name(group), options.worker.is_some()) {
            (true, false) => {
                return Err("a queue of tasks takes only members with the option task: add that option, or \
                            upgrade this client to ringbolt 0.6.0 or later");
            }
            (false, true) => {
                return Err(
                    "the option task needs the subject $TASK.job.CAPABILITY and the group task-CAPABILITY",
                );
            }
            _ => {}
        }
        if wanted.filter.is_some() {
            return Err("a durable group member needs permission for all of the group's subjects");
        }
        let (pattern, group) = (wanted.pattern.as_str().to_owned(), group.to_owned());
        streams.durable_joins.push(DurableJoin {
            client,
            pattern,
            group,
            options,
            args,
            retries: 0,
            is_admitted: false,
            found: Box::default(),
        });
        self.sinks.delivery.pause_and_yield(client, turn);
        Ok(())
    }

    /// Ends a subscription after `deliveries_max` deliveries in total, or now if it has reached them.
    pub fn end_subscription_after(&mut self, key: Key, deliveries_max: u64, turn: &mut Turn<'_>) {
        let Some(subscription) = self.sinks.delivery.subscriptions.get_mut(key) else { return };
        if deliveries_max > subscription.delivered() {
            subscription.end_after(deliveries_max);
        } else {
            self.remove_subscription(key, false, turn);
        }
    }

    /// `gone` means that the connection closed or lost the permission.
    pub fn remove_subscription(&mut self, key: Key, gone: bool, turn: &mut Turn<'_>) {
        self.announce_filter(key, false, turn);
        let Some(subscription) = self.sinks.delivery.subscriptions.remove(key) else { return };
        if let Some(group) = subscription.ack_group() {
            turn.charge(self.sinks.ack_groups.membership_steps(group));
            self.sinks.ack_groups.leave(group, key);
        }
        debug_assert!(
            self.sinks.delivery.receivers.has(subscription.details.slot),
            "a subscription outlived its connection"
        );
        if let Some(receiver) = self.sinks.delivery.receivers.at(subscription.details.slot) {
            receiver.subscriptions.remove((subscription.client_id(), subscription.sid()), key);
            debug_assert!(receiver.interest_bytes >= subscription.details.bytes, "accounting underflow");
            receiver.interest_bytes -= subscription.details.bytes;
        }
        self.sinks.memory.subtract(MemoryKind::Interest, subscription.own_bytes());
        let durable = subscription.details.group.as_deref().and_then(durable_name);
        if let Some(streams) = &mut self.stream_hooks {
            streams.inboxes.remove(&key.index());
            if let Some(name) = durable {
                streams.members.unsubscribe(subscription.details.slot, name, key.index(), gone);
            }
        }
        let (account, address) = (subscription.details.account, durable.map(address_of));
        let pattern = address.as_deref().unwrap_or(&subscription.details.pattern).as_bytes();
        let pattern = Pattern::relaxed(pattern).expect("validated when subscribed");
        turn.charge(interest_steps(pattern));
        let group = subscription.details.group.as_deref();
        let member = subscription.ack_group().zip(group.map(|name| (account, name, pattern.as_str())));
        if !self.accounts.has(account) {
            if let Some((key, member)) = member {
                self.ack_exchange().withdraw_member(key, member, true, turn);
            }
            return self.end_interest_of_removed(account, pattern, group);
        }
        let target = Target { subscription: key.index(), slot: subscription.details.slot };
        let router = &mut self.accounts.namespace(account).router;
        let before = router.bytes();
        let left = router.unsubscribe(pattern, group, target);
        let after = router.bytes();
        self.account_router_memory(before, after);
        let is_held = group.is_none() && self.registry.held.holds(account, pattern.as_str());
        let left = left.max(is_held.into());
        self.interest_changed(account, pattern, group, (left, left == 0), turn);
        if let Some((key, member)) = member {
            self.ack_exchange().withdraw_member(key, member, left == 0, turn);
        }
        if !gone && let Some(receiver) = self.sinks.delivery.receivers.at(subscription.details.slot) {
            let id = receiver.id;
            self.sinks.pause_on_interest_backlog(id, turn);
        }
    }

    /// All shards drop the patterns of a removed account, so nothing is announced. The shared index frees the
    /// pattern after the next announcement, which no shard receives before it has removed the account.
    pub(super) fn end_interest_of_removed(
        &mut self,
        account: AccountId,
        pattern: Pattern<'_>,
        group: Option<&str>,
    ) {
        if let Some(view) = &self.accounts.shared_index
            && let Some(pattern) = IndexedPattern::new(account, pattern.as_str()).filter(|_| group.is_none())
        {
            view.announce(pattern, self.sinks.mesh.interest.next_sequence(), false);
        }
    }

    /// Frees some of the patterns whose end all shards have confirmed.
    pub fn prune_shared_index(&mut self, turn: &mut Turn<'_>) {
        if let Some(view) = &self.accounts.shared_index {
            turn.charge(INDEX_STEPS * view.prune(self.sinks.mesh.interest.settled(), PRUNED_MAX));
        }
    }

    /// Removes subscriptions that had their last delivery, so that the next operation can reuse their ids.
    #[inline]
    pub fn remove_expired(&mut self, turn: &mut Turn<'_>) {
        while let Some(key) = self.sinks.delivery.next_expired() {
            self.remove_subscription(key, false, turn);
        }
    }

    /// Removes all subscriptions of an open connection, unless they are many or involve ack groups. Returns
    /// whether it did.
    pub fn remove_few_subscriptions_of(&mut self, id: ConnectionId, turn: &mut Turn<'_>) -> bool {
        let Some(receiver) = self.sinks.delivery.receivers.get(id) else { return false };
        if receiver.subscriptions.count() > FEW {
            return false;
        }
        let keys = receiver.subscriptions.keys();
        let works = |&key: &Key| self.sinks.delivery.subscriptions[key].ack_group().is_some();
        if keys.iter().any(works) || self.sinks.ack_groups.has_departed_members(id) {
            return false;
        }
        keys.into_iter().for_each(|key| self.remove_subscription(key, true, turn));
        self.leave_consumers(id, turn);
        true
    }

    /// Ends the pulls, and the memberships in durable groups, of a connection that has no subscriptions left.
    pub fn leave_consumers(&mut self, id: ConnectionId, turn: &mut Turn<'_>) {
        if let Some(streams) = &mut self.stream_hooks {
            turn.charge(streams.members.close(id) + streams.pullers.close(id));
        }
    }

    /// Applies interest that another shard announced.
    pub fn apply_remote_interest(
        &mut self,
        (shard, sequence): (ShardId, u64),
        account: AccountId,
        (pattern, group): (&str, Option<&str>),
        count: u32,
        turn: &mut Turn<'_>,
    ) {
        debug_assert_ne!(shard, self.sinks.own, "local subscriptions are added by `subscribe`");
        if let Some(view) = &self.accounts.shared_index {
            view.receive(shard, sequence);
        }
        self.edit_router(account, pattern, turn, |router, pattern| {
            router.set_remote(pattern, group, shard, count);
        });
        if self.sinks.links.is_enabled {
            self.announcer().record_clients(shard, account, (pattern, group), count, turn);
        }
        if let Some(group) = group.filter(|_| count > 0) {
            // Messages that lacked a member may now have one.
            self.sinks.ack_groups.members_elsewhere(account, group);
        }
    }

    /// Changes the interest of other shards or of streams in a validated pattern. Nothing is announced.
    pub fn edit_router(
        &mut self,
        account: AccountId,
        pattern: &str,
        turn: &mut Turn<'_>,
        edit: impl FnOnce(&mut Router, Pattern<'_>),
    ) {
        self.notify_streams(account, pattern);
        let pattern = Pattern::relaxed(pattern.as_bytes()).expect("the pattern was validated");
        turn.charge(interest_steps(pattern));
        let Some(namespace) = self.accounts.remote_namespace(account) else { return };
        let before = namespace.router.bytes();
        edit(&mut namespace.router, pattern);
        let after = namespace.router.bytes();
        namespace.invalidate(pattern);
        self.account_router_memory(before, after);
        if !self.requests.is_idle() {
            self.notice_closed_inbox(account, pattern.as_str());
        }
    }

    /// Whether a new subscription fits the limits on memory and matching cost.
    pub fn has_room_for(
        &mut self,
        id: ConnectionId,
        wanted: &NewSubscription<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let NewSubscription { account, sid, pattern, group, .. } = *wanted;
        turn.charge(interest_steps(pattern));
        let receiver = self.sinks.delivery.receivers.get(id);
        let (own, count) =
            receiver.map_or((0, 0), |receiver| (receiver.interest_bytes, receiver.subscriptions.count()));
        let texts = 2 * pattern.as_str().len() + 2 * sid.len();
        let router = &self.accounts.namespace(account).router;
        let indexed_bytes = router.indexed(pattern, group).map_or(0, |indexed| indexed.bytes());
        let more = SUBSCRIPTION_BYTES + texts + Router::bytes_of(pattern) + indexed_bytes;
        let width = router.widened_by(pattern, group);
        // A client leaves as much headroom to others as it has subscriptions, up to half.
        let width_max = WIDTH_MAX - count.min(WIDTH_MAX / 2);
        let kept = self.sinks.ack_groups.kept_for(id);
        let own = own + kept.leaving_bytes;
        // A client that uses almost nothing cannot have grown a member table.
        let own = if own + more > OWN_BYTES_MIN { own + kept.places_bytes } else { own };
        may_have(own, more, self.sinks.interest_taken(), self.limits().interest_bytes_max())
            && width.is_none_or(|width| width <= width_max)
    }

    /// Recounts the memory of all subscriptions and patterns.
    pub fn interest_bytes(&self) -> usize {
        let subscriptions = self.sinks.delivery.subscriptions.iter();
        let own = subscriptions.map(|(_, subscription)| subscription.own_bytes()).sum::<usize>();
        own + self.accounts.namespaces().map(|namespace| namespace.router.bytes()).sum::<usize>()
    }

    fn notify_streams(&mut self, account: AccountId, pattern: &str) {
        if let Some(hooks) = &mut self.stream_hooks {
            hooks.interest.push((account, pattern.into()));
        }
    }

    /// Accounts for a change in a router's memory.
    fn account_router_memory(&mut self, before: usize, after: usize) {
        let memory = &mut self.sinks.memory;
        memory.add(MemoryKind::Interest, after);
        memory.subtract(MemoryKind::Interest, before);
    }

    /// The shards that must learn of a change to a client's interest at once. The others need it only to
    /// match their next input.
    fn shards_acting_on(&self, account: AccountId, pattern: &str, group: Option<&str>) -> ShardSet {
        let links = &self.sinks.links;
        // Messages may wait for a group's member, and calls for an agent's marker. An import leads to the
        // links of other accounts.
        if group.is_some()
            || pattern.starts_with('$')
            || links.is_enabled && self.accounts.imports.streams_into(account).next().is_some()
        {
            return ShardSet::ALL;
        }
        self.sinks.mesh.interest.consumer_shards.union(links.shards_announcing(account, |_| true))
    }

    /// Plain interest is announced when it begins and ends, a queue group's whenever its size changes,
    /// because members are chosen in proportion. Returns the memory of the pattern in the shared index.
    pub(super) fn interest_changed(
        &mut self,
        account: AccountId,
        pattern: Pattern<'_>,
        group: Option<&str>,
        (count, turned): (u32, bool),
        turn: &mut Turn<'_>,
    ) -> usize {
        debug_assert!(turned || count > 0, "the last unsubscribe must end the interest");
        self.accounts.namespace(account).invalidate(pattern);
        self.notify_streams(account, pattern.as_str());
        if self.sinks.links.is_enabled && (group.is_some() || turned) {
            let own = self.sinks.own;
            self.announcer().record_clients(own, account, (pattern.as_str(), group), count, turn);
        }
        if self.limits().shards == 1 || (group.is_none() && !turned) {
            return 0;
        }
        let sequence = self.sinks.mesh.interest.announce();
        let record = Record::Interest { sequence, account, count, pattern: pattern.as_str(), group };
        let acting = self.shards_acting_on(account, pattern.as_str(), group);
        self.sinks.mesh.announce(&record, acting, turn);
        let router = &mut self.accounts.namespace(account).router;
        let Some(indexed) = router.indexed(pattern, group) else { return 0 };
        let before = router.bytes();
        router.count_announced(indexed, count > 0);
        let after = router.bytes();
        self.account_router_memory(before, after);
        self.accounts.shared_index.as_ref().expect("the router uses it").announce(
            indexed,
            sequence,
            count > 0,
        );
        indexed.bytes()
    }
}

/// The cost of adding or removing interest. A wildcard pattern needs a trie node per token.
fn interest_steps(pattern: Pattern<'_>) -> usize {
    let nodes = if pattern.has_wildcard() { pattern.tokens().count() } else { 0 };
    INTEREST_STEPS + nodes * NODE_STEPS + steps_of_text(pattern.as_str().len())
}
