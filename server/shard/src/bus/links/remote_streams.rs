//! Keeps the table of other clusters' streams, and finds the gateway that leads to one.

use crate::base::ids::AccountId;
use crate::base::reserved::split_api_prefix;
use crate::budget::steps::MEMBER_STEPS;
use crate::bus::Bus;
use crate::bus::links::announce::Announcer;
use crate::bus::links::state::Links;
use crate::cluster::coordinator::COORDINATOR;
use crate::cluster::ledger::{Holder, Topic};
use crate::cluster::link::{Link, REMOTE_GROUP};
use crate::cluster::remote_streams::{API_PATTERN, NODES_ACCOUNT, RemotePattern, Sources};
use crate::control::ControlEvent;
use crate::event::turn::Turn;
use crate::metrics::{Counter, Counters};
use std::rc::Rc;

/// The cluster that has a stream.
#[derive(Clone, Debug)]
pub enum Location {
    Gateway(Rc<Link>),
    Unreachable(String),
}

impl Links {
    /// The prefix under which other clusters reach the streams of this one, if its name allows one.
    pub fn api_prefix(&self) -> Option<String> {
        let name = &*self.settings.cluster_name;
        let is_token = !name.contains(['.', '*', '>']) && !["API", "ACK", "FC", "SNAPSHOT"].contains(&name);
        (self.settings.gateways.is_some() && is_token).then(|| format!("$JS.{name}.API."))
    }

    /// Whether a subject reaches streams by the name of their cluster. Leaf nodes use the domain instead,
    /// since their own servers do not know that such a subject stands for a local one.
    pub fn names_a_cluster(&self, subject: &str) -> bool {
        let is_cluster = |name: &str| name == self.settings.cluster_name || self.outbound_to(name).is_some();
        self.reply_prefix.is_some()
            && split_api_prefix(subject).is_some_and(|(name, _)| name != self.domain && is_cluster(name))
    }

    /// The nearest connected cluster of these entries, which messages choose too, or else the first that may
    /// still exist.
    pub fn locate<'a>(
        &self,
        entries: impl Iterator<Item = (&'a RemotePattern, &'a Sources)>,
    ) -> Option<Location> {
        let (mut nearest, mut unreachable) = (None::<&Rc<Link>>, None);
        for (key, sources) in entries {
            let gateway = sources.gateway.and_then(|id| self.directory.get(&id));
            if let Some(link) = gateway.filter(|link| link.is_up.get()) {
                let distance = |link: &&Rc<Link>| (link.gateway.round_trip_nanos.get(), link.id);
                nearest = nearest.into_iter().chain([link]).min_by_key(distance);
                continue;
            }
            // Another node's memory is older than a complete list from the cluster itself.
            let is_listed = |link: &Rc<Link>| link.gateway.has_listed_streams.get();
            if sources.is_remembered || !self.outbound_to(&key.cluster).is_some_and(is_listed) {
                unreachable = unreachable.or(Some(&key.cluster));
            }
        }
        nearest.cloned().map(Location::Gateway).or_else(|| unreachable.cloned().map(Location::Unreachable))
    }

    /// Only one shard reports these, since all have the same table.
    pub fn refresh_remote_gauges(&self, counters: &mut Counters) {
        let (mut all, mut unreachable) = (0, 0);
        for (cluster, streams) in self.remote_streams.counts() {
            all += streams as u64;
            unreachable += if self.outbound_to(cluster).is_none() { streams as u64 } else { 0 };
        }
        counters.set(Counter::RemoteStreams, all);
        counters.set(Counter::RemoteStreamsUnreachable, unreachable);
        counters.set(Counter::StreamConflicts, self.remote_streams.conflicts);
    }

    pub(super) fn remote_pattern(&self, account: AccountId, pattern: &str, cluster: &str) -> RemotePattern {
        let account = self.name_of(account).to_owned();
        RemotePattern { account, pattern: pattern.to_owned(), cluster: cluster.to_owned() }
    }
}

impl Announcer<'_> {
    /// Records that another node begins or stops to remember a pattern of a cluster.
    pub(super) fn apply_remembered_stream(
        &mut self,
        route: &Link,
        (account, pattern, cluster): (AccountId, &str, &str),
        remembers: bool,
        turn: &mut Turn<'_>,
    ) {
        let key = self.sinks.links.remote_pattern(account, pattern, cluster);
        self.edit_remote_stream(&key, turn, |sources| {
            sources.routes.retain(|other| *other != route.id);
            sources.routes.extend(remembers.then_some(route.id));
        });
    }

    /// Takes the patterns that this server remembered when it last stopped.
    pub fn restore_remote_streams(&mut self, patterns: &[RemotePattern], turn: &mut Turn<'_>) {
        for key in patterns {
            if key.is_of_leaf() {
                self.restore_task_leaf(key, turn);
            } else {
                self.edit_remote_stream(key, turn, |sources| sources.is_remembered = true);
            }
        }
    }

    /// Forgets the streams of a cluster that its gateway does not announce now. With `needs_api`, that
    /// applies only in the accounts whose API it announces.
    pub(super) fn forget_remote_streams(&mut self, cluster: &str, needs_api: bool, turn: &mut Turn<'_>) {
        let links = &self.sinks.links;
        let (table, current) = (&links.remote_streams, links.outbound_to(cluster).map(|link| link.id));
        let is_announced = |sources: &Sources| current.is_some() && sources.gateway == current;
        let has_api =
            |account| table.of_pattern(account, API_PATTERN).any(|(_, sources)| is_announced(sources));
        let all = table.all().inspect(|_| turn.charge(1));
        let stale: Vec<RemotePattern> = all
            .filter(|(key, sources)| key.cluster == cluster && !is_announced(sources))
            .filter(|(key, _)| key.account != NODES_ACCOUNT || current.is_none())
            .filter(|(key, _)| !needs_api || has_api(&key.account))
            .map(|(key, _)| key.clone())
            .collect();
        for key in stale {
            self.edit_remote_stream(&key, turn, |sources| sources.is_remembered = false);
        }
    }

    /// Tells the other nodes of the remembered patterns of an account that this server has just loaded.
    pub(super) fn announce_remote_streams(&mut self, account: AccountId, turn: &mut Turn<'_>) {
        let links = &self.sinks.links;
        let known = links.remote_streams.of_account(links.name_of(account));
        let remembered: Vec<RemotePattern> =
            known.filter(|(_, sources)| sources.is_remembered).map(|(key, _)| key.clone()).collect();
        for key in remembered {
            self.announce_remote_stream(&key, true, turn);
        }
    }

    pub(super) fn edit_remote_stream(
        &mut self,
        key: &RemotePattern,
        turn: &mut Turn<'_>,
        edit: impl FnOnce(&mut Sources),
    ) {
        turn.charge(MEMBER_STEPS);
        let Some(is_remembered) = self.sinks.links.remote_streams.edit(key, edit) else { return };
        self.announce_remote_stream(key, is_remembered, turn);
        if self.sinks.own == COORDINATOR {
            turn.effects.notices.push(ControlEvent::RemoteStream(Box::new(key.clone()), is_remembered));
        }
    }

    fn announce_remote_stream(&mut self, key: &RemotePattern, is_remembered: bool, turn: &mut Turn<'_>) {
        let links = &self.sinks.links;
        if let Some(&account) = links.numbers.get(&*key.account).filter(|_| links.channels.node.is_some()) {
            let topic = Topic::new(account, &key.pattern, Some(&format!("{REMOTE_GROUP}{}", key.cluster)));
            self.record_interest(&topic, &Holder::Server, is_remembered.into(), turn);
        }
    }
}

impl Bus {
    /// Records that the streams beyond a gateway begin or stop to listen to a pattern.
    pub(super) fn apply_gateway_stream(
        &mut self,
        link: &Link,
        (account, pattern): (AccountId, &str),
        listens: bool,
        turn: &mut Turn<'_>,
    ) {
        if self.stream_hooks.is_none() || !RemotePattern::is_kept(pattern) {
            return;
        }
        let key = self.sinks.links.remote_pattern(account, pattern, &link.gateway.cluster);
        link.gateway.streams_changed_at.set(Some(turn.now));
        self.announcer().edit_remote_stream(&key, turn, |sources| {
            if listens {
                sources.gateway = Some(link.id);
                sources.is_remembered = true;
            } else if sources.gateway == Some(link.id) {
                // The streams remain if the link has closed, or perhaps just a route of its peer.
                sources.gateway = None;
                sources.is_remembered &= !(link.is_up.get() && link.gateway.has_streams);
            }
        });
    }
}
