//! Passes requests for the streams of other clusters to their gateways, and finds streams that exist twice.
//!
//! Messages need none of this: a stream's subjects are a queue group, which prefers the publisher's cluster.

use super::host::ShardHost;
use crate::base::ids::{AccountId, Nanos};
use crate::base::task_requests::RECORD_PATTERN;
use crate::budget::steps::{MEMBER_STEPS, steps_of_text};
use crate::bus::Bus;
use crate::bus::links::gateway_replies::prefix_of;
use crate::bus::links::remote_streams::Location;
use crate::cluster::link::{LinkId, STREAMS_GROUP};
use crate::cluster::remote_streams::{
    API_PATTERN, RemotePattern, is_per_cluster, pattern_of_stream, stream_in,
};
use crate::event::turn::Turn;
use crate::message::{HeaderOptions, Message, Publication};
use crate::monitoring::incidents::{Incident, Severity, quoted};
use ringbolt_protocol::subject::overlap;
use ringbolt_streams::task_protocol;
use ringbolt_streams::{Incoming, Refusal, Streams, Unresolved};
use std::collections::BTreeSet;

/// The comparisons that the search for conflicts makes per tick, and the pause between two searches.
const COMPARISONS_PER_TICK: usize = 2048;
const SEARCH_NANOS: u64 = 1_000_000_000;
/// Limit on the conflicts that are logged and counted.
const CONFLICTS_MAX: usize = 256;

/// Who answers a request.
pub enum Responder {
    ThisCluster,
    OtherCluster,
    Refusal(Refusal),
}

impl ShardHost<'_, '_> {
    /// Sends a request to the cluster that has its stream, unless that is this one. A request that was
    /// `published` under this cluster's name stays here.
    #[inline(never)]
    pub fn pass_to_other_cluster(
        &mut self,
        (request, published): (&Incoming<'_>, &str),
        publication: &Publication<'_>,
        streams: &Streams,
    ) -> Responder {
        let Incoming { account, subject, payload, .. } = *request;
        self.turn.charge(MEMBER_STEPS);
        let is_addressed = published != subject
            && self.bus.sinks.links.api_prefix().is_some_and(|prefix| published.starts_with(&prefix));
        let concerns_others =
            |what: &Unresolved<'_>| !is_addressed || matches!(what, Unresolved::Change { .. });
        let Some(unresolved) = streams.unresolved(account, subject, payload).filter(concerns_others) else {
            return Responder::ThisCluster;
        };
        self.turn.charge(steps_of_text(payload.len().min(64 << 10)));
        let links = &self.bus.sinks.links;
        let table = &links.remote_streams;
        let by_name = |name: &str| links.locate(table.of_pattern(account, &pattern_of_stream(name)));
        let by_tags = match &unresolved {
            Unresolved::Change { new_stream: Some(_), cluster, nodes, .. }
                if cluster.is_empty() && !is_addressed =>
            {
                links.locate_by_tags(account, nodes, self.turn)
            }
            _ => None,
        };
        let mut by_subjects = |subjects: &[String]| {
            subjects.iter().find_map(|subject| {
                let near = table.near(account, subject).inspect(|_| self.turn.charge(1));
                links.locate(near.filter(|(key, _)| key.is_subject() && overlap(subject, &key.pattern)))
            })
        };
        let location = match &unresolved {
            Unresolved::Stream(name) => by_name(name),
            Unresolved::Subject(subject) => by_subjects(std::slice::from_ref(subject)),
            Unresolved::Change { new_stream, cluster, subjects, .. } => {
                let placed =
                    table.of_pattern(account, API_PATTERN).filter(|(key, _)| key.cluster == *cluster);
                let (named, placed) = (new_stream.and_then(by_name), links.locate(placed));
                if is_addressed && matches!(named, Some(Location::Gateway(_))) {
                    return Responder::Refusal(Refusal::NameInUse);
                } else if new_stream.is_none() && placed.is_some() {
                    return Responder::Refusal(Refusal::Move);
                }
                let location = named.or(placed).or(by_tags);
                if location.is_none() && by_subjects(subjects).is_some() {
                    return Responder::Refusal(Refusal::SubjectsOverlap);
                }
                location
            }
        };
        let sender = links.directory.get(&publication.publisher);
        match location {
            None => Responder::ThisCluster,
            Some(Location::Unreachable(cluster)) => Responder::Refusal(Refusal::Unreachable(cluster)),
            // The sender's cluster has lost the stream, and this server will hear of that soon.
            Some(Location::Gateway(link))
                if sender.is_some_and(|from| from.gateway.cluster == link.gateway.cluster) =>
            {
                Responder::ThisCluster
            }
            Some(Location::Gateway(link)) => {
                self.send_to_gateway(link.id, subject, publication);
                Responder::OtherCluster
            }
        }
    }

    /// The reply subject with the prefix that it had when it came from another cluster. A third cluster may
    /// not know of the interest in it yet.
    fn with_gateway_prefix(&mut self, account: AccountId, reply: &[u8]) -> Option<Vec<u8>> {
        if !self.match_subject(account, str::from_utf8(reply).ok()?) {
            return None;
        }
        let peers = self.state.match_set.peers.all();
        let prefix = peers.iter().filter(|peer| peer.link.gateway.is_in_supercluster).find_map(prefix_of)?;
        Some([prefix.as_bytes(), reply].concat())
    }

    /// Sends a queued request to the streams of another cluster.
    pub fn send_to_gateway(&mut self, gateway: LinkId, subject: &str, publication: &Publication<'_>) {
        let (reply, requester) = self.requester_of(publication);
        let is_relayed = self.bus.sinks.links.directory.contains_key(&publication.publisher);
        let public_reply = reply.filter(|_| is_relayed && !requester.is_private());
        let prefixed = public_reply.and_then(|reply| self.with_gateway_prefix(publication.account, reply));
        let reply = prefixed.as_deref().or(reply);
        let header_options = &HeaderOptions { requester, ..*publication.header_options };
        let publication = &Publication { reply, header_options, ..*publication };
        let message = &Message { subject, publication };
        self.bus.sinks.reply_on_link(gateway, STREAMS_GROUP.as_bytes(), message, self.turn);
    }
}

/// Searches for local streams whose name or subjects another cluster has too. Each cluster then uses its own.
#[derive(Debug, Default)]
pub struct ConflictSearch {
    cursor: RemotePattern,
    due: Nanos,
    /// The accounts and names of the local streams that the last search found, and the current one so far.
    known: BTreeSet<(String, String)>,
    found: BTreeSet<(String, String)>,
}

impl ConflictSearch {
    pub fn advance(&mut self, streams: &Streams, bus: &mut Bus, turn: &mut Turn<'_>) {
        let table = &mut bus.sinks.links.remote_streams;
        let mut comparisons = 0;
        while self.due <= turn.now && comparisons < COMPARISONS_PER_TICK {
            let Some((key, sources)) = table.after(&self.cursor) else {
                self.known = std::mem::take(&mut self.found);
                table.conflicts = self.known.len() as u64;
                self.cursor = RemotePattern::default();
                self.due = Nanos(turn.now.0 + SEARCH_NANOS);
                break;
            };
            comparisons += 1;
            let local = match stream_in(&key.pattern) {
                _ if sources.gateway.is_none() || key.pattern == API_PATTERN => None,
                Some(name) => streams.find(&key.account, name).map(|_| name),
                None => streams.overlapping(&key.account, &key.pattern, &mut comparisons),
            };
            let holds_tasks = |name: &str| {
                name == task_protocol::STREAM && streams.stores(&key.account, name, RECORD_PATTERN)
            };
            if let Some(name) = local.filter(|name| !is_per_cluster(name) && !holds_tasks(name)) {
                self.report(key, name, turn);
            }
            self.cursor.clone_from(key);
        }
        turn.charge(comparisons);
    }

    fn report(&mut self, remote: &RemotePattern, name: &str, turn: &mut Turn<'_>) {
        let stream = (remote.account.clone(), name.to_owned());
        if self.found.len() < CONFLICTS_MAX
            && self.found.insert(stream.clone())
            && !self.known.contains(&stream)
        {
            let [name, account, cluster] =
                [name, &remote.account, &remote.cluster].map(|text| quoted(text.as_bytes()));
            let words = format!(
                "Streams: cluster {cluster} has a stream with the name or a subject of stream {name} of \
                 account {account}. Each cluster uses its own: delete one, or change its subjects"
            );
            turn.effects.incidents.push(Incident { connection: None, severity: Severity::Warning, words });
        }
    }
}
