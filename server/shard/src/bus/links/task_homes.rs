//! Keeps the task requests of a server without streams with the cluster that has had them. Another cluster
//! knows none of its tasks, and would run a repeated submission again.

use super::choice::Chosen;
use super::state::Links;
use crate::base::ids::AccountId;
use crate::budget::steps::{MEMBER_STEPS, steps_of_text};
use crate::bus::Bus;
use crate::bus::fan_out::{Deliverable, FanOut};
use crate::bus::sinks::Sinks;
use crate::cluster::link::{Link, Place, STREAMS_GROUP};
use crate::cluster::notes::Note;
use crate::cluster::task_homes::{TaskHome, TaskHomes, has_cluster_name, is_same_cluster};
use crate::cluster::{LeafRemote, Role};
use crate::event::follow_up::{FollowUp, TaskRefusal};
use crate::event::turn::Turn;
use crate::message::origin::{Requester, private_reply};
use crate::message::{HeaderOptions, Message, Payload, Publication};
use crate::metrics::Counter;
use crate::monitoring::incidents::{Incident, Severity, quoted};
use crate::router::{MatchSet, PeerInterest};
use ringbolt_streams::task_protocol::refusal;
use smallvec::SmallVec;

type Peers<'p> = SmallVec<[&'p PeerInterest; 8]>;

fn describe(link: &Link) -> String {
    match link.role {
        Role::Route => "its own cluster".to_owned(),
        Role::Outbound => format!("region {}", quoted(link.gateway.cluster.as_bytes())),
        _ if has_cluster_name(link) => format!("hub cluster {}", quoted(link.origin.as_bytes())),
        _ => format!("hub {}", quoted(link.server_name.as_bytes())),
    }
}

impl Links {
    fn hubs_of(&self, account: AccountId) -> impl Iterator<Item = &LeafRemote> {
        self.remotes_of(account).filter(|remote| !remote.is_hub)
    }

    /// The place of a link's remote in the settings. Any other link comes after those.
    fn rank_of(&self, account: AccountId, link: &Link) -> usize {
        self.hubs_of(account).take_while(|remote| remote.identity() != link.leaf.remote).count()
    }

    /// Gives up the homes whose region, or an address of whose remote, a reload has removed. A reload cannot
    /// do that itself, because the link serves requests until it has closed.
    fn drop_removed_homes(&mut self, account: AccountId) {
        let Some(mut homes) = self.task_homes.by_account.remove(&account) else { return };
        homes.retain(|TaskHome { link, .. }| match link.role {
            Role::Outbound => {
                self.settings.gateways.iter().all(|own| !own.removed.contains(&link.gateway.cluster))
            }
            _ if link.leaf.remote.is_empty() => true,
            _ => self.hubs_of(account).any(|remote| {
                remote.identity() == link.leaf.remote
                    && link.leaf.urls.iter().all(|known| remote.urls.iter().any(|url| url.endpoint == *known))
            }),
        });
        self.task_homes.by_account.insert(account, homes);
    }

    /// Names a configured hub or region that might be chosen before this link, if it had one of its own.
    fn missing_rival(&self, account: AccountId, link: &Link, turn: &mut Turn<'_>) -> Option<String> {
        let is_settled = self.task_homes.settled_at <= turn.now;
        let rank = if link.is_route() { 0 } else { self.rank_of(account, link) };
        turn.charge(rank * self.directory.len() / 4);
        let hubs = self.directory.values().filter(|it| it.is_up.get() && it.place == Place::Leaf(account));
        let mut earlier = self.hubs_of(account).take(rank).map(LeafRemote::identity);
        if let Some(remote) = earlier.find(|own| !is_settled || hubs.clone().all(|it| it.leaf.remote != *own))
        {
            return Some(format!("the hub at {}", remote.rsplit('@').next().unwrap_or_default()));
        }
        let regions =
            self.settings.gateways.iter().filter(|_| link.is_gateway()).flat_map(|own| &own.remotes);
        let mut others = regions
            .map(|region| &region.name)
            .filter(|name| ![&self.settings.cluster_name, &link.gateway.cluster].contains(name));
        let region = others.find(|name| !is_settled || self.outbound_to(name).is_none())?;
        Some(format!("region {}", quoted(region.as_bytes())))
    }
}

impl Sinks {
    /// Makes a chosen peer's cluster a subject's home, unless it is. Returns why it cannot be that yet.
    fn adopt_task_home(
        &mut self,
        (account, subject): (AccountId, &str),
        (link, has_streams): (&Link, bool),
        servers: &[PeerInterest],
        turn: &mut Turn<'_>,
    ) -> Result<(), String> {
        let is_known = |home: &TaskHome| {
            home.has_streams == has_streams && is_same_cluster(&home.link, link) && home.covers(subject)
        };
        if self.links.task_homes.of(account).iter().any(is_known) {
            return Ok(());
        }
        if has_streams {
            if let Some(rival) = self.links.missing_rival(account, link, turn) {
                return Err(format!(
                    "{rival} may have this server's tasks, and is not connected yet. If it is gone for good, \
                     remove it from the server's settings and reload"
                ));
            }
            let name = quoted(self.links.name_of(account).as_bytes());
            let words = format!("The task requests of account {name} go to {}", describe(link));
            turn.effects.incidents.push(Incident { connection: None, severity: Severity::Notice, words });
        }
        let rules = servers.iter().map(|peer| &peer.link.outgoing);
        let passed_over = rules.filter(|rules| !rules.allows(subject)).cloned().collect();
        let home = TaskHome { link: link.clone(), has_streams, passed_over, since: turn.now.0 };
        self.tell_other_shards(&Note::TaskHome(account, Box::new(home.clone())), turn);
        self.links.task_homes.add(account, home);
        Ok(())
    }
}

impl FanOut<'_> {
    /// Sends a task request that this server does not answer to one cluster, or refuses it.
    #[inline(never)]
    pub(super) fn send_to_home(
        &mut self,
        match_set: &MatchSet,
        local: &impl Deliverable,
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let publication = message.publication;
        // A client must not make the server send a request for it, by a reply subject or by republishing.
        if publication.publisher.is_server() {
            return false;
        }
        let why = match self.choose_task_home(match_set, message, turn) {
            Ok(mut chosen) => return self.send_to_chosen(&mut chosen, local, message, turn),
            Err(why) => why,
        };
        let Some(reply) = publication.reply else {
            turn.counters.add(Counter::DropsLink, 1);
            return false;
        };
        let own = publication.header_options;
        let requester = if own.requester.is_private() { own.requester } else { Requester::PUBLISHER };
        let header_options = &HeaderOptions { requester, ..*own };
        let origin = self.sinks.origin_of(&Publication { header_options, ..*publication });
        turn.follow_ups.push(FollowUp::TaskRefusal(Box::new(TaskRefusal {
            account: publication.account,
            reply: String::from_utf8_lossy(&private_reply(origin, reply)).into_owned(),
            correlation_id: publication.correlation_id,
            why,
        })));
        true
    }

    fn choose_task_home<'m>(
        &mut self,
        match_set: &'m MatchSet,
        &Message { subject, publication }: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> Result<Chosen<'m>, String> {
        let (account, source, peers) = (publication.account, publication.source(), &match_set.peers);
        turn.charge(MEMBER_STEPS + steps_of_text(source.queues.len()));
        turn.charge(peers.all().iter().map(|peer| 2 + 2 * peer.link.outgoing.steps()).sum());
        let is_served = source.serves(STREAMS_GROUP) && !publication.header_options.is_stored;
        // The streams of another node's leaf node answer no request from here.
        let servers = peers.of(Some(STREAMS_GROUP)).iter();
        let servers = servers.filter(|peer| is_served && (peer.origin.is_none() || !peer.link.is_route()));
        let reached: Peers<'_> =
            servers.chain(peers.of(None)).filter(|peer| source.reaches(peer, subject)).collect();
        let links = &mut self.sinks.links;
        let allowed_by = |homes: &TaskHomes| -> Peers<'m> {
            reached.iter().copied().filter(|peer| homes.allow(account, subject, &peer.link)).collect()
        };
        let mut allowed = allowed_by(&links.task_homes);
        if allowed.is_empty() {
            links.drop_removed_homes(account);
            allowed = allowed_by(&links.task_homes);
        }
        if allowed.is_empty()
            && !reached.is_empty()
            && let Some(home) = links.task_homes.of(account).iter().find(|home| home.covers(subject))
        {
            return Err(format!(
                "this server has its tasks in {}, which is unreachable. Restart the server to use another \
                 cluster's",
                describe(&home.link)
            ));
        }
        let mut servers: Peers<'m> = allowed.iter().copied().filter(|peer| peer.group.is_some()).collect();
        if servers.iter().filter(|peer| peer.link.is_leaf()).count() > 1 {
            // The same hub must be chosen after a restart, and by each node of a cluster.
            let rank = |peer: &PeerInterest| links.rank_of(account, &peer.link);
            let first = servers.iter().map(|peer| rank(peer)).min();
            servers.retain(|peer| !peer.link.is_leaf() || Some(rank(peer)) == first);
        }
        if let Some(link) = self.draw(0, &servers, Some(b""), turn) {
            self.sinks.adopt_task_home(
                (account, subject),
                (link, true),
                peers.of(Some(STREAMS_GROUP)),
                turn,
            )?;
            return Ok(Chosen::from_iter([(link, STREAMS_GROUP)]));
        }
        // A hub's service import looks like a subscriber, so each such hub gets the request.
        let mut chosen = Chosen::new();
        for peer in allowed {
            self.sinks.adopt_task_home((account, subject), (&peer.link, false), &[], turn)?;
            chosen.push((&*peer.link, ""));
        }
        Ok(chosen)
    }
}

impl Bus {
    /// Answers with status 503, which only the requester receives.
    pub fn send_task_refusal(&mut self, refused: &TaskRefusal, turn: &mut Turn<'_>) {
        let TaskRefusal { account, correlation_id, .. } = *refused;
        let (whole, header_bytes) = refusal(503, 0, &refused.why);
        let (header_bytes, payload) = (header_bytes as u32, Payload::Copied(&whole));
        let publication =
            &Publication { account, correlation_id, header_bytes, payload, ..Publication::EMPTY };
        self.publish_as_server(&refused.reply, publication, turn);
    }
}
