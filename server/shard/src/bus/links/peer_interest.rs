//! Takes the interest that a peer announces into the routers of all shards.

use super::peer_memory::ENTRY_BYTES;
use crate::auth::Delegation;
use crate::base::ids::{AccountId, ConnectionId};
use crate::budget::memory_accounting::may_have;
use crate::bus::Bus;
use crate::bus::subscriptions::address_of;
use crate::cluster::Role;
use crate::cluster::ledger::{Holder, Topic};
use crate::cluster::link::{
    ACK_WEIGHT, CapacityName, Link, LinkId, MQTT_STORE_GROUP, Place, REGISTRY_GROUP, REMOTE_GROUP,
    REPLY_GROUP, RESERVED_GROUPS, SLOW_GROUP, STREAMS_GROUP, is_streams_group, permitted_group,
};
use crate::cluster::notes::Note;
use crate::cluster::remote_streams::TASK_LEAF_PATTERN;
use crate::control::ControlEvent;
use crate::event::turn::Turn;
use crate::queue_groups::options::durable_name;
use crate::router::{PeerInterest, Router, WIDTH_MAX};
use ringbolt_protocol::nats::link::{Framing, Interest};
use ringbolt_protocol::subject::{Pattern, overlap};
use std::rc::Rc;

/// Limit on a leaf node's queue groups per pattern, since each message visits them all in one turn.
const GROUPS_MAX: usize = 4096;

impl Bus {
    /// Applies an announcement, or returns why it is ignored.
    pub fn receive_interest(
        &mut self,
        link: &Link,
        interest: &Interest<'_>,
        count_max: usize,
        turn: &mut Turn<'_>,
    ) -> Result<(), &'static str> {
        let text = |bytes| str::from_utf8(bytes).map_err(|_| "a name is not valid UTF-8");
        let pattern = Pattern::relaxed(interest.pattern).map_err(|_| "the subject is invalid")?;
        let (queue, links, id) = (text(interest.queue)?, &self.sinks.links, link.id.connection);
        let group = Some(queue).filter(|name| !name.is_empty());
        turn.charge(link.outgoing.steps());
        if !link.outgoing.allows_interest(pattern.as_str(), group.map(permitted_group), link.role) {
            // A trusted peer need not know the local rules.
            return if link.is_trusted || interest.weight == 0 {
                Ok(())
            } else {
                Err("Permissions Violation")
            };
        }
        if queue == REGISTRY_GROUP && link.role != Role::Spoke {
            // Only a hub's registry replaces this server's.
            return Ok(());
        }
        if link.is_leaf() && pattern.as_str() == TASK_LEAF_PATTERN {
            // A leaf node could forge these names, and a hub of version 0.6.0 passes them on to it.
            return Ok(());
        }
        if is_reserved(link, pattern, queue) {
            return Err("the queue name is reserved");
        }
        let (name, origin) = match &link.place {
            Place::Leaf(_) => ("", &*link.origin),
            Place::Pinned(account) => (&**account, text(interest.origin)?),
            Place::Only | Place::Pooled(_) => (text(interest.account)?, text(interest.origin)?),
            Place::Inbound | Place::Outbound => (text(interest.account)?, ""),
        };
        let account = if let Place::Leaf(account) = link.place {
            Some(account)
        } else {
            links.numbers.get(name).copied()
        };
        let (port, key) = (&links.ports[&id], format!("{name} {} {queue} {origin}", pattern.as_str()));
        if interest.weight > 0 && !port.interest.contains_key(&*key) {
            let more = ENTRY_BYTES + 3 * key.len() + Router::bytes_of(pattern);
            // The routers and the ledger take several times what the port does.
            let taken = self.sinks.interest_taken();
            let has_memory = may_have(4 * port.bytes, more, taken, self.limits().interest_bytes_max());
            let announced = port.interest.len().saturating_sub(port.gateway_replies.len());
            let has_room = has_memory && announced < count_max;
            let limited = account.filter(|_| !link.is_trusted);
            let width =
                limited.and_then(|account| self.accounts.namespace(account).router.widened_by(pattern, None));
            let has_too_many_groups = !link.is_trusted
                && group.is_some()
                && self.sinks.links.groups_of(id, pattern, turn) >= GROUPS_MAX;
            if !has_room || has_too_many_groups || width.is_some_and(|width| width > WIDTH_MAX / 2) {
                return Err("maximum subscriptions exceeded");
            }
        }
        if account.is_none() && interest.weight > 0 {
            self.load_for_gateways(link, (name, queue), turn);
        }
        self.set_peer_interest(id, &key, (interest.weight, account), turn);
        // An older peer ends the interest of all origins at once.
        while interest.weight == 0
            && matches!(link.framing, Framing::Route { unsubscribes_by_origin: false, .. })
            && let Some((other, _)) =
                self.sinks.links.peer_interest_after(id, &key).filter(|(other, _)| other.starts_with(&key))
        {
            self.set_peer_interest(id, &other, (0, None), turn);
        }
        self.sinks.pause_on_interest_backlog(id, turn);
        Ok(())
    }

    /// Has an operator's account loaded although no client uses it here. This server passes its messages from
    /// other clusters on to routes, and remembers its streams in other clusters.
    #[cold]
    fn load_for_gateways(&self, link: &Link, (account, queue): (&str, &str), turn: &mut Turn<'_>) {
        let is_needed = match link.role {
            Role::Route => {
                let start = format!("{account} ");
                let known = self.sinks.links.peer_interest_after(link.id.connection, &start);
                link.gateway.is_in_supercluster && !known.is_some_and(|(key, _)| key.starts_with(&start))
            }
            _ => queue == STREAMS_GROUP && link.role == Role::Outbound && self.stream_hooks.is_some(),
        };
        if is_needed && self.accounts.access().delegation == Delegation::Operator {
            turn.effects.notices.push(ControlEvent::StreamAccount(account.into()));
        }
    }

    pub(super) fn set_peer_interest(
        &mut self,
        id: ConnectionId,
        key: &str,
        (weight, account): (u32, Option<AccountId>),
        turn: &mut Turn<'_>,
    ) {
        let port = self.sinks.links.ports.get_mut(&id).expect("the link was established");
        let after = (weight > 0).then_some((weight, account));
        let before = match after {
            Some(after) => port.interest.insert(key.into(), after),
            None => port.interest.remove(key),
        };
        let (link, rest) = (Rc::clone(&port.link), key.split_once(' ').expect("a key has four parts").1);
        let [ended, begun] = [before, after].map(|entry| self.shared_pattern(&link, entry?.1?, rest));
        // The other shards pay for the rest of a shared entry.
        let shards = self.limits().shards;
        let bytes = |is_shared| (ENTRY_BYTES + key.len()).div_ceil(if is_shared { shards } else { 1 });
        let removed = before.map_or(0, |_| bytes(ended.is_some()));
        let added = after.map_or(0, |_| bytes(begun.is_some()));
        let links = &mut self.sinks.links;
        let port = links.ports.get_mut(&id).expect("the link was established");
        port.bytes = port.bytes + added - removed;
        links.interest_bytes = links.interest_bytes + added - removed;
        links.interest_count =
            links.interest_count + usize::from(after.is_some()) - usize::from(before.is_some());
        if ended.or(begun).is_some() {
            // Both are set if the account was replaced by one of the same name.
            for (pattern, begins) in [(ended, false), (begun, true)] {
                if let Some(pattern) = pattern.filter(|_| ended != begun) {
                    self.share_peer_interest(link.id, (pattern, rest), begins, turn);
                }
            }
        } else if let Some((_, Some(account))) = after.or(before).filter(|_| before != after) {
            self.tell_all_shards(
                Note::Interest { link: link.id, account, key: rest.to_owned(), weight },
                turn,
            );
        }
    }

    pub(super) fn apply_peer_interest(
        &mut self,
        link: LinkId,
        account: AccountId,
        key: &str,
        weight: u32,
        turn: &mut Turn<'_>,
    ) {
        let mut parts = key.split(' ');
        let [pattern, group, origin] = [(); 3].map(|()| parts.next().filter(|part| !part.is_empty()));
        let (pattern, origin) = (pattern.expect("a key has a pattern"), origin.map(Rc::from));
        let link = Rc::clone(&self.sinks.links.directory[&link]);
        if let Some(indexed) = self.shared_pattern(&link, account, key) {
            return self.apply_shared_interest(link, (indexed, pattern), weight > 0, turn);
        }
        if let Some(name) = group.and_then(CapacityName::parse) {
            return self.ack_exchange().apply_peer_capacity(link, (account, pattern), name, weight, turn);
        }
        if group == Some(MQTT_STORE_GROUP) {
            return self.apply_peer_store(link, (account, pattern), weight > 0, turn);
        }
        if let Some(cluster) = group.and_then(|name| name.strip_prefix(REMOTE_GROUP)) {
            let stream = (account, pattern, cluster);
            return self.announcer().apply_remembered_stream(&link, stream, weight > 0, turn);
        }
        if link.role == Role::Outbound && group == Some(STREAMS_GROUP) {
            self.apply_gateway_stream(&link, (account, pattern), weight > 0, turn);
        }
        if pattern.starts_with('$') && !link.is_gateway() {
            self.remember_announced_leaf(
                &link,
                (account, pattern, group),
                (origin.as_deref(), weight > 0),
                turn,
            );
        }
        let is_reply = group.is_some_and(|name| name.starts_with(REPLY_GROUP));
        let holder = if is_reply { Holder::Requester } else { Holder::Peer };
        let holder = holder(Rc::clone(&link), origin.clone());
        let acknowledges = link.takes_ack_weights && weight > ACK_WEIGHT;
        let weight = if acknowledges { weight - ACK_WEIGHT } else { weight };
        // A peer of 0.6.0 announces only the capacity of its own members.
        let directory = &self.sinks.ack_groups.sharing.directory;
        let has_site = |name: &str| directory.has_site(&(account, name.into()), pattern, Some(link.id));
        let members = (weight, acknowledges || group.is_some_and(has_site));
        let interest = PeerInterest { group: group.map(Rc::from), link, origin, weight, acknowledges };
        let mut listed = 0;
        self.edit_router(account, pattern, turn, |router, pattern| {
            listed = router.set_peer(pattern, interest);
        });
        turn.charge(listed / 4);
        let group = group.filter(|_| !is_reply);
        // A server with a registry has announced that group to its own leaf nodes for good.
        if group != Some(REGISTRY_GROUP) || self.registry.settings.is_none() {
            self.announcer().record_members(&Topic::new(account, pattern, group), &holder, members, turn);
        }
        if let Some(group) = group.filter(|_| weight > 0) {
            self.sinks.ack_groups.members_elsewhere(account, group);
        }
    }
}

/// Whether the peer may not announce this queue group.
fn is_reserved(link: &Link, pattern: Pattern<'_>, queue: &str) -> bool {
    let is_durable = durable_name(queue).is_some() && overlap(pattern.as_str(), &address_of(">"));
    queue.starts_with(RESERVED_GROUPS)
        && !is_streams_group(queue)
        && queue != SLOW_GROUP
        && queue != REGISTRY_GROUP
        && !(queue == MQTT_STORE_GROUP && link.leads_to_mqtt_stores())
        && !(link.shares_remote_streams() && queue.starts_with(REMOTE_GROUP))
        && !(link.shares_work() && CapacityName::parse(queue).is_some())
        // A leaf cluster appends its name.
        || queue == STREAMS_GROUP && link.role == Role::Hub
        || (is_durable || queue == SLOW_GROUP) && !link.shares_streams
}
