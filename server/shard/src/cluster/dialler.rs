//! The addresses that a server dials, and when it tries each again.

use super::events::{Dial, DialTarget};
use super::notes::{Attempt, Gossip, Peer};
use super::settings::{Endpoint, LeafRemote, LinkSettings, Url};
use crate::base::ids::Nanos;
use crate::base::random::Random;
use std::collections::BTreeMap;

const RETRY_NANOS: u64 = 1_000_000_000;
/// The longest backoff, and the delay after a loop or another error that will not pass by itself.
const RETRY_NANOS_MAX: u64 = 30 * RETRY_NANOS;
/// Limit on addresses that peers announce.
const DISCOVERED_MAX: usize = 1024;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Kind {
    Route(Url),
    Discovered(Endpoint, Gossip),
    Leaf(LeafRemote),
}

#[derive(Debug)]
pub struct Target {
    pub kind: Kind,
    /// The server that last answered at a route's address.
    pub peer: Option<String>,
    /// That server was this one.
    pub is_own: bool,
    /// An attempt is under way, or a leaf link is up.
    pub is_busy: bool,
    pub due: Nanos,
    pub failures: u32,
    /// The addresses that a hub announced.
    pub hub_urls: Vec<Endpoint>,
    /// Counts through a leaf remote's addresses.
    turn: usize,
    /// The address of the last attempt.
    pub url: Url,
}

/// Targets by ticket.
#[derive(Debug, Default)]
pub struct Dialler {
    pub targets: BTreeMap<u64, Target>,
    tickets: u64,
}

impl Dialler {
    /// Adds the configured targets that are new, and removes those that are gone.
    pub fn configure(&mut self, settings: &LinkSettings, random: &mut Random) {
        let routes = settings.routes.iter().flat_map(|routes| &routes.urls).cloned().map(Kind::Route);
        let remotes = settings.leaf_remotes.iter().filter(|remote| !remote.urls.is_empty());
        let wanted: Vec<Kind> = routes.chain(remotes.cloned().map(Kind::Leaf)).collect();
        self.targets.retain(|_, target| target.is_discovered() || wanted.contains(&target.kind));
        for kind in wanted {
            if !self.targets.values().any(|target| target.kind == kind) {
                let randomizes = matches!(&kind, Kind::Leaf(remote) if remote.randomizes);
                self.add(kind).turn = if randomizes { random.below(1 << 16) as usize } else { 0 };
            }
        }
    }

    pub fn discover(&mut self, peer: Peer) {
        let Some(endpoint) = peer.endpoint else { return };
        let is_known = |target: &Target| match &target.kind {
            Kind::Route(Url { endpoint: known, .. }) | Kind::Discovered(known, _) => *known == endpoint,
            Kind::Leaf(_) => false,
        };
        if self.targets.len() < DISCOVERED_MAX && !self.targets.values().any(is_known) {
            self.add(Kind::Discovered(endpoint, peer.gossip)).peer = Some(peer.id);
        }
    }

    fn add(&mut self, kind: Kind) -> &mut Target {
        self.tickets += 1;
        let (hub_urls, url) = Default::default();
        let target = Target {
            kind,
            peer: None,
            is_own: false,
            is_busy: false,
            due: Nanos(0),
            failures: 0,
            hub_urls,
            turn: 0,
            url,
        };
        self.targets.entry(self.tickets).or_insert(target)
    }

    pub fn targets_of<'a>(&'a mut self, peer: &'a str) -> impl Iterator<Item = &'a mut Target> {
        self.targets.values_mut().filter(move |target| target.peer.as_deref() == Some(peer))
    }
}

impl Target {
    pub fn is_discovered(&self) -> bool {
        matches!(self.kind, Kind::Discovered(..))
    }

    /// Schedules the next attempt. Jitter keeps two servers from colliding again.
    pub fn postpone(&mut self, now: Nanos, is_fatal: bool, settings: &LinkSettings, random: &mut Random) {
        let backs_off = settings.routes.as_ref().is_some_and(|routes| routes.connect_backoff);
        let delay = match &self.kind {
            _ if is_fatal => RETRY_NANOS_MAX,
            Kind::Leaf(remote) => remote.reconnect_nanos,
            _ if backs_off => (RETRY_NANOS << self.failures.saturating_sub(1).min(5)).min(RETRY_NANOS_MAX),
            _ => RETRY_NANOS,
        };
        let jitter = random.below(1 + (delay.min(RETRY_NANOS) / 4) as u32);
        self.due = Nanos(now.0.saturating_add(delay).saturating_add(jitter.into()));
    }

    pub fn begin_attempt(&mut self, ticket: u64, settings: &LinkSettings) -> Attempt {
        let login = || settings.routes.as_ref().map(|routes| routes.login.clone()).unwrap_or_default();
        let at = |endpoint: &Endpoint, login| Url { endpoint: endpoint.clone(), ..login };
        let (mut target, mut gossip, mut leaf) = (DialTarget::Route, Gossip::default(), None);
        let mut is_discovered = self.is_discovered();
        self.url = match &self.kind {
            Kind::Route(url) if url.user.is_empty() => at(&url.endpoint, login()),
            Kind::Route(url) => url.clone(),
            Kind::Discovered(endpoint, mode) => {
                gossip = *mode;
                at(endpoint, login())
            }
            Kind::Leaf(remote) => {
                let index = settings.leaf_remotes.iter().position(|other| other == remote);
                (target, leaf) =
                    (DialTarget::Leaf(index.expect("the remote is configured")), Some(remote.clone()));
                let place = self.turn % (remote.urls.len() + self.hub_urls.len());
                (self.turn, is_discovered) = (place + 1, place >= remote.urls.len());
                let with_login =
                    remote.urls.iter().find(|url| !url.user.is_empty()).cloned().unwrap_or_default();
                match remote.urls.get(place) {
                    Some(url) if url.user.is_empty() => at(&url.endpoint, with_login),
                    Some(url) => url.clone(),
                    None => at(&self.hub_urls[place - remote.urls.len()], with_login),
                }
            }
        };
        self.is_busy = true;
        let dial = Dial { ticket, target, endpoint: self.url.endpoint.clone(), is_discovered };
        Attempt { dial, login: self.url.clone(), gossip, remote: leaf, channel: None }
    }

    pub fn learn_hub_urls(&mut self, mut urls: Vec<Endpoint>, random: &mut Random) {
        let Kind::Leaf(remote) = &self.kind else { return };
        urls.retain(|url| {
            !remote.ignores_discovered && !remote.urls.iter().any(|known| known.endpoint == *url)
        });
        urls.truncate(DISCOVERED_MAX);
        if remote.randomizes {
            urls.sort_by_cached_key(|_| random.number());
        }
        // A hub that is cut off from its cluster names no others, just when they are needed.
        if !urls.is_empty() {
            self.hub_urls = urls;
        }
    }
}
