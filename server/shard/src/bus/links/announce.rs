//! Records interest in the ledger and tells this shard's links of each change.
//!
//! An announcement is written to a link and never published, so [`Announcer`] borrows only the sinks and the
//! accounts. The parts of the bus that have no more than those can announce too.

use crate::accounts::Accounts;
use crate::base::ids::{AccountId, ShardId, StreamTarget};
use crate::base::reserved::LOOP_PREFIX;
use crate::budget::steps::{MEMBER_STEPS, MEMBERS_PER_STEP, steps_of_rules, steps_of_text};
use crate::bus::Bus;
use crate::bus::links::state::Links;
use crate::bus::sinks::Sinks;
use crate::cluster::Role;
use crate::cluster::ledger::{ACK_COUNT, Entry, Holder, Share, Topic};
use crate::cluster::link::{
    ACK_WEIGHT, LINE_BYTES_MAX, Link, REGISTRY_GROUP, RESERVED_GROUPS, STREAMS_GROUP,
};
use crate::cluster::remote_streams::TASK_STREAM_PATTERN;
use crate::delivery::Delivery;
use crate::event::turn::Turn;
use crate::registry::api::PATTERNS;
use ringbolt_protocol::nats::link::{Interest, encode, is_word};
use ringbolt_streams::mqtt_protocol;
use std::collections::BTreeSet;

/// Acknowledgements, flow control replies and snapshot transfers, followed by the name of the stream.
const CONSUMER_REPLIES: [&str; 3] = ["$JS.ACK.", "$JS.FC.", "$JS.SNAPSHOT.*."];

pub struct Announcer<'b> {
    pub(in crate::bus) sinks: &'b mut Sinks,
    pub(in crate::bus) accounts: &'b mut Accounts,
}

impl Announcer<'_> {
    /// Records the number of subscriptions on a shard.
    #[cold]
    #[inline(never)]
    pub fn record_clients(
        &mut self,
        shard: ShardId,
        account: AccountId,
        (pattern, group): (&str, Option<&str>),
        count: u32,
        turn: &mut Turn<'_>,
    ) {
        // A client must not fake a loop, or pose as a server's group.
        if !pattern.starts_with(LOOP_PREFIX) && !group.is_some_and(|name| name.starts_with(RESERVED_GROUPS)) {
            let directory = &self.sinks.ack_groups.sharing.directory;
            let acknowledges =
                group.is_some_and(|name| directory.has_site(&(account, name.into()), pattern, None));
            let topic = Topic::new(account, pattern, group);
            self.record_members(&topic, &Holder::Clients(shard), (count, acknowledges), turn);
        }
    }

    /// Sets whether the account has an ordinary stream with the name `TASKS`.
    pub fn announce_namesake(&mut self, account: AccountId, exists: bool, turn: &mut Turn<'_>) {
        if self.sinks.links.is_enabled {
            let topic = Topic::new(account, TASK_STREAM_PATTERN, Some(STREAMS_GROUP));
            self.record_interest(&topic, &Holder::Namesake, exists.into(), turn);
        }
    }

    fn record_stream(
        &mut self,
        account: AccountId,
        pattern: &str,
        (target, listens): (StreamTarget, bool),
        turn: &mut Turn<'_>,
    ) {
        if self.sinks.links.is_enabled {
            for group in [None, Some(STREAMS_GROUP)] {
                let topic = Topic::new(account, pattern, group);
                self.record_interest(&topic, &Holder::Stream(target), listens.into(), turn);
            }
        }
    }

    /// Sets a holder's number of subscriptions to a topic.
    pub(in crate::bus) fn record_interest(
        &mut self,
        topic: &Topic,
        holder: &Holder,
        count: u32,
        turn: &mut Turn<'_>,
    ) {
        self.record_members(topic, holder, (count, false), turn);
    }

    /// Likewise, and whether some are members of an in-memory ack group.
    pub(super) fn record_members(
        &mut self,
        topic: &Topic,
        holder: &Holder,
        (count, acknowledges): (u32, bool),
        turn: &mut Turn<'_>,
    ) {
        let has_ended = self.accounts.remote_namespace(topic.account).is_none() || count == 0;
        let count = if has_ended { 0 } else { u64::from(count) + u64::from(acknowledges) * ACK_COUNT };
        let entry = self.sinks.links.ledger.get(topic);
        let before = entry.and_then(|entry| entry.shares.iter().find(|share| share.holder == *holder));
        let before = before.map_or(0, |share| share.own);
        if before == count {
            return;
        }
        let is_first = entry.is_none_or(|entry| entry.shares.iter().all(|share| share.own == 0));
        let exporters = match entry {
            Some(entry) if !is_first => entry.exporters.clone(),
            _ => self.exporters_of(topic, turn),
        };
        self.sinks.change_share(topic, holder, |share| share.own = count, turn);
        for exporter in exporters.iter().filter(|_| holder.follows_imports()) {
            self.sinks.change_share(
                exporter,
                holder,
                |share| share.imported = share.imported + count - before,
                turn,
            );
        }
        if is_first {
            self.sinks.links.ledger.edit(topic, |entry| entry.exporters = exporters);
        }
    }

    /// The topics of other accounts whose messages reach this one through stream imports.
    fn exporters_of(&self, topic: &Topic, turn: &mut Turn<'_>) -> Box<[Topic]> {
        let imports = self.accounts.imports.streams_into(topic.account).filter_map(|import| {
            turn.charge(MEMBER_STEPS + steps_of_rules(1, topic.pattern.len()));
            Some(Topic::new(AccountId(import.from), &import.unmap(&topic.pattern)?, topic.group.as_deref()))
        });
        if topic.pattern.starts_with(LOOP_PREFIX) { Box::default() } else { imports.collect() }
    }

    /// Brings a topic in line with the current accounts and imports.
    pub(super) fn review_topic(&mut self, topic: &Topic, turn: &mut Turn<'_>) {
        let exporters = self.exporters_of(topic, turn);
        let (before, shares) = self.sinks.links.ledger.edit(topic, |entry| {
            let shares: Vec<_> = entry.shares.iter().map(|share| (share.holder.clone(), share.own)).collect();
            (std::mem::replace(&mut entry.exporters, exporters.clone()), shares)
        });
        for (holder, count) in shares {
            if holder.follows_imports() && before != exporters {
                for exporter in &exporters {
                    self.sinks.change_share(exporter, &holder, |share| share.imported += count, turn);
                }
                for exporter in &before {
                    self.sinks.change_share(exporter, &holder, |share| share.imported -= count, turn);
                }
            }
            if !self.accounts.has(topic.account) {
                self.record_interest(topic, &holder, 0, turn);
            }
        }
    }
}

impl Bus {
    pub fn announcer(&mut self) -> Announcer<'_> {
        Announcer { sinks: &mut self.sinks, accounts: &mut self.accounts }
    }

    /// Starts or stops routing a pattern to a stream or to the JetStream API, also from other servers.
    pub fn route_to_stream(
        &mut self,
        account: AccountId,
        pattern: &str,
        (target, listens): (StreamTarget, bool),
        turn: &mut Turn<'_>,
    ) {
        self.edit_router(account, pattern, turn, |router, pattern| {
            router.set_stream(pattern, target, listens);
        });
        if target != StreamTarget::Api || !CONSUMER_REPLIES.iter().any(|prefix| pattern.starts_with(prefix)) {
            self.announcer().record_stream(account, pattern, (target, listens), turn);
        }
    }

    /// Asks other servers for the replies to one stream's consumers. They need not send those of all streams.
    pub fn announce_stream(&mut self, account: AccountId, name: &str, exists: bool, turn: &mut Turn<'_>) {
        if name == mqtt_protocol::STREAM {
            self.set_mqtt_store(account, exists, turn);
        }
        for prefix in CONSUMER_REPLIES {
            let pattern = format!("{prefix}{name}.>");
            self.announcer().record_stream(account, &pattern, (StreamTarget::Api, exists), turn);
        }
    }

    /// Asks a peer for its clients' registry requests. This interest never changes, so the ledger omits it.
    pub(super) fn announce_registry(&mut self, link: &Link, account: AccountId, turn: &mut Turn<'_>) {
        let Sinks { links, delivery, .. } = &mut self.sinks;
        // Each server of a leaf cluster asks the hub itself.
        let is_needed = link.needs_registry() && !(link.is_route() && links.has_hub(account));
        let is_carried =
            self.accounts.has(account) && links.places_of(account).any(|place| place == link.place);
        if self.registry.settings.is_some() && is_needed && is_carried {
            for pattern in PATTERNS {
                let topic = Topic::new(account, pattern, Some(REGISTRY_GROUP));
                write(delivery, (link, ""), (links, &topic), 1, turn);
            }
        }
    }
}

impl Sinks {
    /// Plain interest is announced when it begins and ends, and a queue group whenever its weight changes.
    /// Gateways carry no weights but [`ACK_WEIGHT`].
    fn change_share(
        &mut self,
        topic: &Topic,
        holder: &Holder,
        edit: impl FnOnce(&mut Share),
        turn: &mut Turn<'_>,
    ) {
        let Sinks { links, delivery, .. } = self;
        let (before, after) = links.ledger.edit(topic, |Entry { shares, .. }| {
            turn.charge(MEMBER_STEPS + shares.len() / MEMBERS_PER_STEP);
            let place = shares.iter().position(|share| share.holder == *holder).unwrap_or_else(|| {
                shares.push(Share { holder: holder.clone(), own: 0, imported: 0 });
                shares.len() - 1
            });
            let share = &mut shares[place];
            let before = share.own + share.imported;
            edit(share);
            (before, share.own + share.imported)
        });
        if before == 0 && after > 0 && links.reply_prefix.is_some() && is_announced_to_gateways(holder) {
            links.recent.add(topic.account, &topic.pattern, turn.now);
        }
        if before == after || topic.group.is_none() && before > 0 && after > 0 {
            return;
        }
        let entry = links.ledger.get(topic);
        let summed = entry.filter(|_| topic.group.is_some()).map_or(0, |entry| entry.shares.len());
        for link in links.places_of(topic.account).filter_map(|place| links.by_place.get(&place)).flatten() {
            turn.charge(1);
            let Some(origin) = holder.origin_on(link, topic) else { continue };
            turn.charge(summed / MEMBERS_PER_STEP);
            let others = entry.map_or(0, |entry| entry.weight(topic, (link, origin), Some(holder)));
            let is_weighted = topic.group.is_some() && !link.is_gateway();
            let changes_kind =
                link.takes_ack_weights && (others + before < ACK_COUNT) != (others + after < ACK_COUNT);
            if is_weighted || changes_kind || others == 0 && (before == 0 || after == 0) {
                write(delivery, (link, origin), (links, topic), others + after, turn);
            }
        }
    }

    /// Sends the current state of a topic.
    pub(super) fn announce_topic(&mut self, link: &Link, topic: &Topic, turn: &mut Turn<'_>) {
        let Some(entry) = self.links.ledger.get(topic) else { return };
        let origins: BTreeSet<&str> =
            entry.shares.iter().filter_map(|share| share.holder.origin_on(link, topic)).collect();
        turn.charge((1 + origins.len()) * entry.shares.len() / MEMBERS_PER_STEP);
        for origin in origins {
            let weight = entry.weight(topic, (link, origin), None);
            write(&mut self.delivery, (link, origin), (&self.links, topic), weight, turn);
        }
    }
}

fn is_announced_to_gateways(holder: &Holder) -> bool {
    match holder {
        Holder::Clients(_) | Holder::Stream(StreamTarget::Inbox(_)) | Holder::Server => true,
        Holder::Peer(link, _) => matches!(link.role, Role::Route | Role::Hub),
        Holder::Stream(_) | Holder::Namesake | Holder::Import | Holder::Requester(..) => false,
    }
}

fn write(
    delivery: &mut Delivery,
    (link, origin): (&Link, &str),
    (links, topic): (&Links, &Topic),
    count: u64,
    turn: &mut Turn<'_>,
) {
    let group = topic.group.as_deref().unwrap_or_default();
    let group = link.streams_group.as_deref().filter(|_| group == STREAMS_GROUP).unwrap_or(group);
    let (pattern, queue) = (topic.pattern.as_bytes(), group.as_bytes());
    turn.charge(2 + link.incoming.steps() + steps_of_text(pattern.len() + queue.len()));
    let fits = is_word(pattern)
        && (queue.is_empty() || is_word(queue))
        && pattern.len() + queue.len() <= LINE_BYTES_MAX / 2;
    let stays_in_supercluster = link.is_leaf() && links.names_a_cluster(&topic.pattern);
    if fits && !stays_in_supercluster && link.may_announce(&topic.pattern, topic.group.as_deref()) {
        let (account, mut weight) =
            (links.name_of(topic.account), (count % ACK_COUNT).min(u64::from(ACK_WEIGHT - 1)) as u32);
        if link.is_gateway() {
            weight = weight.min(1);
            if link.gateway.accounts.borrow_mut().insert(topic.account) {
                let switch =
                    |out: &mut Vec<u8>| encode::interest_only_mode(out, &links.view.name.text, account);
                delivery.write_ahead(link.id.connection, switch, turn);
            }
        }
        if link.takes_ack_weights && count > ACK_COUNT {
            weight += ACK_WEIGHT;
        }
        let interest =
            Interest { origin: origin.as_bytes(), account: account.as_bytes(), pattern, queue, weight };
        delivery.write_ahead(link.id.connection, |out| encode::interest(out, link.framing, &interest), turn);
    }
}
