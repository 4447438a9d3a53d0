//! Announces this server's MQTT stores, and finds those of others.

use super::store_access::MqttStores;
use super::store_peers::{OUTAGE_NANOS_MAX, PeerStore, PresumedStore, StoreName, Way};
use crate::base::ids::{AccountId, Nanos};
use crate::base::random::stable_hash;
use crate::base::reserved::MQTT_PEERS;
use crate::budget::steps::MEMBER_STEPS;
use crate::bus::Bus;
use crate::cluster::Role;
use crate::cluster::ledger::{Holder, Topic};
use crate::cluster::link::{Link, MQTT_STORE_GROUP, Place};
use crate::event::turn::Turn;
use std::rc::Rc;

/// A peer announces its stores within this time of a link's opening.
const ANNOUNCEMENT_NANOS: u64 = 5_000_000_000;

/// The lowest bit tells a hub from a store.
fn name_of(place: &str, is_hub: bool) -> StoreName {
    stable_hash(0, place.as_bytes()) << 1 | u64::from(is_hub)
}

fn parse_pattern(pattern: &str) -> Option<(StoreName, u64)> {
    let (name, id) = pattern.strip_prefix(MQTT_PEERS)?.split_once('.')?;
    name.parse().ok().zip(id.parse().ok())
}

impl<'b> MqttStores<'b> {
    pub fn name(&self) -> StoreName {
        let links = &self.sinks.links;
        let is_whole_cluster =
            links.channels.node.is_some() || links.reply_prefix.is_some() && links.settings.routes.is_none();
        name_of(if is_whole_cluster { &links.view.name.text } else { &links.server_name }, false)
    }

    /// The stores that get a copy of this server's messages. A leaf node with a store keeps them to itself.
    pub fn peers(self, account: AccountId) -> impl Iterator<Item = (StoreName, &'b PeerStore)> {
        let all = self.mqtt.peers.all.range((account, 0)..=(account, StoreName::MAX));
        let own = self.mqtt.peers.reviewed.map(|(_, name, _)| name);
        all.map(|(&(_, name), store)| (name, store)).filter(move |&(name, store)| {
            !self.is_remote()
                && !store.is_absent
                && (!self.may_store(account) || name & 1 == 0 && own.is_some_and(|own| own != name))
        })
    }

    /// Whether all links have had their time to announce a store, and none has.
    pub fn finds_none(&self, account: AccountId) -> bool {
        let presumed = |name| self.mqtt.peers.presumed.get(&(account, name));
        self.peers(account).all(|(name, _)| presumed(name).is_some_and(|presumed| presumed.is_silent))
    }

    /// The reachable store on which a server without one relies.
    pub fn nearest_peer(&self, account: AccountId) -> Option<(StoreName, &'b Rc<Link>)> {
        let reachable = self.peers(account).filter_map(|(name, store)| Some((name, store.link()?)));
        reachable
            .min_by_key(|(_, link)| (link.is_gateway(), link.is_leaf(), link.gateway.round_trip_nanos.get()))
    }

    /// The link to the hub that keeps this server's sessions.
    pub fn hub(&self, account: AccountId) -> Option<&'b Rc<Link>> {
        let domain = &self.sinks.limits.mqtt.domain;
        let mut hubs = self.mqtt.peers.hubs().filter(|_| self.is_remote());
        hubs.find(|link| link.place == Place::Leaf(account) && link.leaf.domain == *domain)
    }

    /// The stores to which this leaf node sends messages now. That of `mqtt_domain` has the name 0.
    pub fn of_hubs(self) -> impl Iterator<Item = (AccountId, StoreName)> {
        self.mqtt.peers.hubs().filter_map(move |link| {
            let Place::Leaf(account) = link.place else { return None };
            if self.hub(account).is_some() {
                return Some((account, 0));
            }
            let name = name_of(&link.leaf.remote, true);
            self.peers(account).any(|(other, _)| other == name).then_some((account, name))
        })
    }

    /// The stores that this server's links may lead to, and that would need its messages.
    fn configured_ways(&self, account: AccountId) -> Vec<(StoreName, Way)> {
        let (links, limits) = (&self.sinks.links, &self.sinks.limits.mqtt);
        let awaits = limits.is_enabled && !self.may_store(account) && limits.awaits_store != Some(false);
        // The other nodes of a server with streams give the account none either.
        let is_bare = awaits && !self.has_streams;
        let mut ways = Vec::new();
        if is_bare || self.is_local(account) {
            let remotes = links.settings.gateways.iter().flat_map(|gateways| &gateways.remotes);
            for remote in remotes.filter(|remote| remote.name != links.view.name.text) {
                ways.push((name_of(&remote.name, false), Way::Region(remote.name.clone())));
            }
        }
        let is_only_dialled = links.settings.gateways.is_some() && ways.is_empty();
        if is_bare && (links.settings.routes.is_some() || is_only_dialled) {
            ways.push((name_of(&links.view.name.text, false), Way::Listener));
        }
        for remote in links.remotes_of(account).filter(|remote| awaits && !remote.is_hub) {
            ways.push((name_of(&remote.identity(), true), Way::Hub(remote.identity())));
        }
        ways
    }

    /// Whether the removal of its outbox gives a store up. A listed region that is down always has one.
    pub fn may_give_up(&self, account: AccountId, name: StoreName) -> bool {
        let links = &self.sinks.links;
        let mut remotes = links.settings.gateways.iter().flat_map(|gateways| &gateways.remotes);
        self.mqtt.peers.all.get(&(account, name)).is_none_or(|store| store.is_absent || store.is_overdue)
            && !remotes.any(|own| name_of(&own.name, false) == name && links.outbound_to(&own.name).is_none())
    }
}

impl Bus {
    /// Has messages wait for the stores that the settings may lead to, because a server can start while its
    /// hub or another region is down. Call this at a login too, which may precede the next tick.
    pub fn presume_mqtt_stores(&mut self, account: AccountId, turn: &mut Turn<'_>) {
        for (name, way) in self.mqtt_stores().configured_ways(account) {
            turn.charge(MEMBER_STEPS);
            if self.mqtt.peers.presume((account, name), turn.now) {
                self.mqtt.peers.presumed.insert((account, name), PresumedStore::new(way));
            }
        }
    }

    /// Call this on each tick.
    pub fn review_mqtt_stores(&mut self, is_loaded: bool, turn: &mut Turn<'_>) {
        if !self.sinks.links.is_enabled {
            return;
        }
        if self.mqtt.peers.expires_at.is_some_and(|at| at <= turn.now) {
            self.forget_unreachable_stores(turn);
        }
        self.review_presumed_stores(turn);
        self.review_own_stores(is_loaded, turn);
    }

    /// Silence does not prove that there is no store, because its servers may be down. So it ends the wait
    /// only if the messages have another store.
    fn review_presumed_stores(&mut self, turn: &mut Turn<'_>) {
        for (account, name) in self.mqtt.peers.presumed.keys().copied().collect::<Vec<_>>() {
            turn.charge(2);
            let stores = self.mqtt_stores();
            let has_other = stores.may_store(account) || stores.nearest_peer(account).is_some();
            let (links, peers) = (&self.sinks.links, &mut self.mqtt.peers);
            let Some(presumed) = peers.presumed.get_mut(&(account, name)) else { continue };
            let link = match &presumed.way {
                Way::Region(cluster) => links.outbound_to(cluster),
                Way::Hub(remote) => peers
                    .spokes
                    .iter()
                    .find(|link| link.place == Place::Leaf(account) && link.leaf.remote == *remote),
                Way::Listener => None,
            };
            let has_answers = peers.knows_cluster || links.settings.routes.is_none();
            let is_linked = link.is_some() || matches!(presumed.way, Way::Listener) && has_answers;
            presumed.linked_since = is_linked.then(|| presumed.linked_since.unwrap_or(turn.now));
            presumed.is_silent =
                presumed.linked_since.is_some_and(|at| turn.now.since(at) >= ANNOUNCEMENT_NANOS);
            let is_absent =
                presumed.is_silent && has_other || link.is_some_and(|link| !link.leads_to_mqtt_stores());
            match peers.get(account, name) {
                Some(_) if !is_absent => continue,
                Some(store) => store.is_absent = true,
                None => {}
            }
            peers.presumed.remove(&(account, name));
        }
    }

    /// Call this before a write too: the first one of a server or of an account may precede the next tick.
    pub fn review_own_stores(&mut self, is_loaded: bool, turn: &mut Turn<'_>) {
        self.mqtt.peers.is_loaded = is_loaded;
        let current = (self.accounts.revision(), self.mqtt_stores().name(), is_loaded);
        if self.mqtt.peers.reviewed.replace(current) != Some(current) {
            for number in 0..self.accounts.access().account_numbers() {
                self.announce_mqtt_store(AccountId(number as u16), turn);
            }
        }
    }

    /// A server with a listener needs the retained messages before its first client has created the store.
    pub(super) fn announce_mqtt_store(&mut self, account: AccountId, turn: &mut Turn<'_>) {
        let stores = self.mqtt_stores();
        let is_needed = self.limits().mqtt.is_enabled || self.mqtt.stores.contains(&account);
        let is_local = stores.is_local(account);
        let is_offered = is_needed && self.mqtt.peers.reviewed.is_some() && is_local;
        let pattern = (is_offered && self.mqtt.peers.is_loaded)
            .then(|| format!("{MQTT_PEERS}{}.{}", stores.name(), stores.id(account)));
        let topic = |pattern: &str| Topic::new(account, pattern, Some(MQTT_STORE_GROUP));
        let before = self.mqtt.peers.announced.remove(&account);
        if is_offered && before.is_none() || self.accounts.has(account) && !is_local {
            self.presume_mqtt_stores(account, turn);
        }
        if let Some(before) = before.filter(|before| Some(before) != pattern.as_ref()) {
            self.announcer().record_interest(&topic(&before), &Holder::Server, 0, turn);
        }
        if let Some(pattern) = pattern {
            self.announcer().record_interest(&topic(&pattern), &Holder::Server, 1, turn);
            self.mqtt.peers.announced.insert(account, pattern);
        }
    }

    /// What the settings lead to stays, and so does a region that has had a store.
    fn forget_unreachable_stores(&mut self, turn: &mut Turn<'_>) {
        let expiry = |store: &PeerStore| {
            store.sources.is_empty().then_some(Nanos(store.changed_at.0 + OUTAGE_NANOS_MAX))
        };
        let mut all = std::mem::take(&mut self.mqtt.peers.all);
        turn.charge(all.len() / 4);
        all.retain(|&(account, name), store| {
            if expiry(store).is_none_or(|at| at > turn.now) {
                return true;
            }
            let is_own = name == self.mqtt_stores().name();
            let needs_no_copies = self.mqtt_stores().may_store(account) && (is_own || name & 1 == 1);
            if needs_no_copies || !self.accounts.has(account) {
                return false;
            }
            turn.charge(MEMBER_STEPS);
            let ways = self.mqtt_stores().configured_ways(account);
            if store.is_region && !store.is_absent || ways.iter().any(|&(other, _)| other == name) {
                store.changed_at = turn.now;
                // Without the stream, the outbox has yet to be created.
                store.is_overdue |= self.mqtt.stores.contains(&account);
                return true;
            }
            if store.is_absent {
                return false;
            }
            let account = self.accounts.name(account);
            let line = || {
                format!(
                    "Another MQTT store of account {account:?} has been unreachable for a day, \
                     and gets no copies until it returns"
                )
            };
            self.incidents.warn(line, turn);
            false
        });
        self.mqtt.peers.expires_at = all.values().filter_map(expiry).min();
        self.mqtt.peers.all = all;
    }

    /// Takes an announcement and passes it on. It stays out of the router, so no publish can follow it.
    pub fn apply_peer_store(
        &mut self,
        link: Rc<Link>,
        (account, pattern): (AccountId, &str),
        exists: bool,
        turn: &mut Turn<'_>,
    ) {
        let Some((name, id)) = parse_pattern(pattern) else { return };
        let name = if link.role == Role::Spoke { name_of(&link.leaf.remote, true) } else { name };
        let peers = &mut self.mqtt.peers;
        peers.presumed.remove(&(account, name));
        let store = peers.all.entry((account, name)).or_default();
        (store.is_absent, store.is_overdue) = (false, false);
        store.is_region |= link.is_gateway();
        turn.charge(MEMBER_STEPS + store.sources.len());
        let source = (Rc::clone(&link), id);
        store.changed_at = turn.now;
        if !exists {
            store.sources.retain(|other| *other != source);
            peers.expires_at.get_or_insert(Nanos(turn.now.0 + OUTAGE_NANOS_MAX));
        } else if !store.sources.contains(&source) {
            store.sources.push(source);
        }
        let topic = Topic::new(account, pattern, Some(MQTT_STORE_GROUP));
        self.announcer().record_interest(&topic, &Holder::Peer(link, None), exists.into(), turn);
    }
}
