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
/// The delay before the next address of another cluster is tried.
const NEXT_ADDRESS_NANOS: u64 = RETRY_NANOS / 10;
/// Limit on addresses and clusters that peers announce.
const DISCOVERED_MAX: usize = 1024;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Kind {
    Route(Url),
    Discovered(Endpoint, Gossip),
    Leaf(LeafRemote),
    /// Any server of another cluster.
    Gateway {
        cluster: String,
        is_configured: bool,
    },
}

#[derive(Debug)]
pub struct Target {
    pub kind: Kind,
    /// The server that last answered at a route's address.
    pub peer: Option<String>,
    /// That server was this one.
    pub is_own: bool,
    /// The name in the certificate of a discovered peer.
    certified_name: Option<String>,
    /// An attempt is under way, or a leaf link or a gateway is up.
    pub is_busy: bool,
    pub due: Nanos,
    pub failures: u32,
    /// The addresses that a hub or another cluster announced.
    pub hub_urls: Vec<Endpoint>,
    /// Counts through the addresses of a leaf remote or a cluster.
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
        let is_kept = |target: &Target| target.is_discovered() || target.cluster().is_some();
        self.targets.retain(|_, target| is_kept(target) || wanted.contains(&target.kind));
        self.configure_gateways(settings, random);
        for kind in wanted {
            if !self.targets.values().any(|target| target.kind == kind) {
                let randomizes = matches!(&kind, Kind::Leaf(remote) if remote.randomizes);
                self.add(kind).turn = if randomizes { random.below(1 << 16) as usize } else { 0 };
            }
        }
    }

    /// A gateway stays up when its addresses change, since its cluster is the same.
    fn configure_gateways(&mut self, settings: &LinkSettings, random: &mut Random) {
        let gateways = settings.gateways.as_ref();
        self.targets.retain(|_, target| {
            let Kind::Gateway { cluster, is_configured } = &mut target.kind else { return true };
            let Some(gateways) = gateways else { return false };
            let was_configured = std::mem::replace(is_configured, gateways.position(cluster).is_some());
            *is_configured || !was_configured && gateways.allows(cluster)
        });
        for remote in gateways.iter().flat_map(|gateways| &gateways.remotes) {
            if self.target_in(&remote.name).is_none() && !remote.urls.is_empty() {
                self.add_gateway(&remote.name, true, random);
            }
        }
    }

    /// Takes the addresses of a cluster that a peer has named. The cluster's own word counts for more.
    pub fn discover_cluster(&mut self, name: &str, urls: Vec<Endpoint>, now: Nanos, random: &mut Random) {
        let has_room = self.targets.len() < DISCOVERED_MAX;
        match self.target_in(name) {
            _ if urls.is_empty() => {}
            Some(target) if target.is_busy && target.failures == 0 => {}
            Some(target) => {
                target.hub_urls.retain(|known| !urls.contains(known));
                target.hub_urls.splice(..0, urls);
                target.hub_urls.truncate(DISCOVERED_MAX);
                target.due = target.due.min(Nanos(now.0 + RETRY_NANOS));
            }
            None if has_room => self.add_gateway(name, false, random).hub_urls = urls,
            None => {}
        }
    }

    /// The servers of a cluster start at different addresses, which spreads their gateways.
    fn add_gateway(&mut self, cluster: &str, is_configured: bool, random: &mut Random) -> &mut Target {
        let target = self.add(Kind::Gateway { cluster: cluster.to_owned(), is_configured });
        target.turn = random.below(1 << 16) as usize;
        target
    }

    fn target_in(&mut self, cluster: &str) -> Option<&mut Target> {
        self.targets.values_mut().find(|target| target.cluster() == Some(cluster))
    }

    pub fn discover(&mut self, peer: Peer) {
        let Some(endpoint) = peer.endpoint else { return };
        let is_known = |target: &Target| match &target.kind {
            Kind::Route(Url { endpoint: known, .. }) | Kind::Discovered(known, _) => *known == endpoint,
            Kind::Leaf(_) | Kind::Gateway { .. } => false,
        };
        if let Some(known) = self.targets.values_mut().find(|target| is_known(target)) {
            // DNS and nats-server name no certificate, and an address may pass to another node.
            if known.is_discovered() && peer.certified_name.is_some() {
                known.certified_name = peer.certified_name;
            }
        } else if self.targets.len() < DISCOVERED_MAX {
            let target = self.add(Kind::Discovered(endpoint, peer.gossip));
            (target.peer, target.certified_name) = (Some(peer.id), peer.certified_name);
        }
    }

    fn add(&mut self, kind: Kind) -> &mut Target {
        self.tickets += 1;
        let (hub_urls, url) = Default::default();
        let target = Target {
            kind,
            peer: None,
            is_own: false,
            certified_name: None,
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

    /// The cluster of a gateway.
    pub fn cluster(&self) -> Option<&str> {
        let Kind::Gateway { cluster, .. } = &self.kind else { return None };
        Some(cluster)
    }

    /// The configured addresses of a gateway, and then the announced ones, each with its credentials.
    fn gateway_urls(&self, settings: &LinkSettings) -> Vec<(Url, bool)> {
        let Some((cluster, gateways)) = self.cluster().zip(settings.gateways.as_ref()) else {
            return Vec::new();
        };
        let configured = gateways.position(cluster).map_or(&[][..], |index| &gateways.remotes[index].urls);
        let login = configured.iter().find(|url| !url.user.is_empty()).unwrap_or(&gateways.login);
        let at = |endpoint: &Endpoint| Url { endpoint: endpoint.clone(), ..login.clone() };
        let own =
            configured.iter().map(|url| if url.user.is_empty() { at(&url.endpoint) } else { url.clone() });
        let announced =
            self.hub_urls.iter().filter(|known| configured.iter().all(|url| url.endpoint != **known));
        own.map(|url| (url, false)).chain(announced.map(|endpoint| (at(endpoint), true))).collect()
    }

    /// Whether this target was discovered, and has failed too often to be tried again.
    pub fn is_exhausted(&self, settings: &LinkSettings) -> bool {
        match &self.kind {
            Kind::Discovered(..) => {
                self.failures > settings.routes.as_ref().map_or(0, |own| own.connect_retries)
            }
            Kind::Gateway { is_configured: false, .. } => {
                let retries = settings.gateways.as_ref().map_or(0, |own| own.connect_retries);
                self.failures / self.hub_urls.len().max(1) as u32 > retries
            }
            Kind::Route(_) | Kind::Leaf(_) | Kind::Gateway { .. } => false,
        }
    }

    /// Records that a link is up. A gateway that ends is dialled again at once, but only once a second.
    pub fn succeed(&mut self, now: Nanos) {
        (self.failures, self.due) = (0, Nanos(now.0 + RETRY_NANOS));
    }

    /// Schedules the next attempt. Jitter keeps two servers from colliding again.
    pub fn postpone(&mut self, now: Nanos, is_fatal: bool, settings: &LinkSettings, random: &mut Random) {
        let after = |rounds: u32, backs_off: bool| match backs_off {
            true => (RETRY_NANOS << rounds.saturating_sub(1).min(5)).min(RETRY_NANOS_MAX),
            false => RETRY_NANOS,
        };
        let addresses = self.gateway_urls(settings).len().max(1) as u32;
        let delay = match &self.kind {
            _ if is_fatal => RETRY_NANOS_MAX,
            Kind::Leaf(remote) => remote.reconnect_nanos,
            Kind::Gateway { .. } if self.failures == 0 => self.due.since(now),
            Kind::Gateway { .. } if !self.failures.is_multiple_of(addresses) => NEXT_ADDRESS_NANOS,
            Kind::Gateway { .. } => after(
                self.failures / addresses,
                settings.gateways.as_ref().is_some_and(|own| own.connect_backoff),
            ),
            _ => after(self.failures, settings.routes.as_ref().is_some_and(|routes| routes.connect_backoff)),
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
            Kind::Gateway { cluster, .. } => {
                target =
                    DialTarget::Gateway(settings.gateways.as_ref().and_then(|own| own.position(cluster)));
                let mut urls = self.gateway_urls(settings);
                let (url, is_announced) = urls.swap_remove(self.turn % urls.len());
                (self.turn, is_discovered) = (self.turn + 1, is_announced);
                url
            }
        };
        self.is_busy = true;
        let (endpoint, certified_name) = (self.url.endpoint.clone(), self.certified_name.clone());
        let dial = Dial { ticket, target, endpoint, is_discovered, certified_name };
        let cluster = self.cluster().map(str::to_owned);
        Attempt { dial, login: self.url.clone(), gossip, remote: leaf, channel: None, cluster }
    }

    pub fn learn_hub_urls(&mut self, mut urls: Vec<Endpoint>, random: &mut Random) {
        urls.truncate(DISCOVERED_MAX);
        if let Kind::Leaf(remote) = &self.kind {
            urls.retain(|url| {
                !remote.ignores_discovered && !remote.urls.iter().any(|known| known.endpoint == *url)
            });
            if remote.randomizes {
                urls.sort_by_cached_key(|_| random.number());
            }
        }
        // A hub that is cut off from its cluster names no others, just when they are needed.
        if !urls.is_empty() {
            self.hub_urls = urls;
        }
    }
}
