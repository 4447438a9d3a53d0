//! All interest on a server, by who holds it. Each shard derives from its copy what its links announce, so a
//! link needs no record of what it has sent.

use super::link::Link;
use super::remote_streams::TASK_STREAM_PATTERN;
use super::reports::Role;
use crate::base::ids::{AccountId, ShardId, StreamTarget};
use crate::base::reserved::LOOP_PREFIX;
use crate::base::task_requests::is_task_request;
use ringbolt_protocol::nats::link::Framing;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::rc::Rc;

/// Memory of an entry at two-thirds occupancy, excluding its text and holders.
const ENTRY_BYTES: usize = size_of::<(Topic, Entry)>() * 3 / 2;

/// The same with one holder.
pub const SINGLE_ENTRY_BYTES: usize = ENTRY_BYTES + size_of::<Share>();

/// Added to the count of a holder that has members of an in-memory ack group, so that sums show them too.
pub const ACK_COUNT: u64 = 1 << 40;

/// A pattern with its queue group, in one account.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Topic {
    pub account: AccountId,
    pub pattern: Box<str>,
    pub group: Option<Box<str>>,
}

impl Topic {
    pub fn new(account: AccountId, pattern: &str, group: Option<&str>) -> Topic {
        Topic { account, pattern: pattern.into(), group: group.map(Into::into) }
    }

    /// A cursor that precedes all topics of an account.
    pub fn before(account: AccountId) -> Topic {
        Topic::new(account, "", None)
    }

    fn text_bytes(&self) -> usize {
        self.pattern.len() + self.group.as_ref().map_or(0, |group| group.len())
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Holder {
    Clients(ShardId),
    Stream(StreamTarget),
    /// An ordinary stream with the name `TASKS`. Gateways are told of no other stream of that name.
    Namesake,
    /// The server's own services and reply subjects.
    Server,
    /// A service import or a subject mapping. A route's peer applies its own.
    Import,
    /// A peer, and the leaf cluster that has the subscribers if there is one.
    Peer(Rc<Link>, Option<Rc<str>>),
    /// The same for a requester beyond a gateway, whose peer may not have announced it yet.
    Requester(Rc<Link>, Option<Rc<str>>),
}

impl Holder {
    /// Whether this interest also counts in the accounts that it imports streams from. The peer of a route
    /// or a gateway announces that itself.
    pub fn follows_imports(&self) -> bool {
        match self {
            Holder::Clients(_) | Holder::Stream(_) => true,
            Holder::Server | Holder::Namesake | Holder::Import => false,
            Holder::Peer(link, _) | Holder::Requester(link, _) => link.is_leaf(),
        }
    }

    /// The origin cluster under which a link announces this interest, or `None` if it does not.
    pub fn origin_on(&self, to: &Link, topic: &Topic) -> Option<&str> {
        let (from, origin) = match self {
            Holder::Clients(_) | Holder::Server => return Some(""),
            // Only the node that leads the stream listens there.
            Holder::Stream(StreamTarget::Inbox(_)) => return topic.group.is_none().then_some(""),
            Holder::Stream(_) if to.shares_streams => return None,
            // As a queue group on every kind of link, so that the peer chooses one server.
            Holder::Stream(StreamTarget::Api) if is_task_request(&topic.pattern) => {
                return (topic.group.is_some() && to.may_send_task_requests()).then_some("");
            }
            Holder::Stream(_) if to.is_gateway() && *topic.pattern == *TASK_STREAM_PATTERN => {
                return None;
            }
            Holder::Namesake => return to.is_gateway().then_some(""),
            Holder::Stream(_) => return (to.streams_group.is_some() == topic.group.is_some()).then_some(""),
            Holder::Import if topic.group.is_some() && to.streams_group.is_none() => return None,
            Holder::Import => return to.is_leaf().then_some(""),
            Holder::Requester(..) if to.is_gateway() => return None,
            // A message crosses one gateway, and then at most one route.
            Holder::Peer(from, _) if to.is_gateway() => {
                return matches!(from.role, Role::Route | Role::Hub).then_some("");
            }
            Holder::Peer(from, origin) | Holder::Requester(from, origin) => (from, origin.as_deref()),
        };
        let detects_loops = topic.pattern.starts_with(LOOP_PREFIX);
        if let Framing::Route { unsubscribes_by_origin, .. } = to.framing {
            // An older peer would take one origin's `LS-` for that of all.
            let names_origin = to.takes_origins && (unsubscribes_by_origin || detects_loops);
            return (from.role == Role::Hub).then(|| origin.filter(|_| names_origin).unwrap_or_default());
        }
        // Two servers that are each other's hub form a loop.
        let is_mutual = detects_loops && from.is_leaf() && from.role != to.role;
        let is_imported = from.is_leaf() && from.place != to.place;
        let is_echo = !is_mutual && (from.has_same_end(to) || origin == Some(&to.origin) && !is_imported);
        let is_hidden = to.is_isolated && (from.is_leaf() || origin.is_some());
        // Each server of a spoke cluster has its own link to the hub.
        let is_passed_on = to.role == Role::Hub || from.role == Role::Hub;
        (!is_echo && (detects_loops || is_passed_on && !is_hidden)).then_some("")
    }
}

#[derive(Debug)]
pub struct Share {
    pub holder: Holder,
    /// Subscriptions to this topic, and to topics of importing accounts.
    pub own: u64,
    pub imported: u64,
}

#[derive(Debug, Default)]
pub struct Entry {
    pub shares: Vec<Share>,
    /// The topics of exporting accounts in which `own` counts as `imported`.
    pub exporters: Box<[Topic]>,
}

impl Entry {
    /// The weight that a link announces for an origin, leaving out one holder.
    pub fn weight(&self, topic: &Topic, (to, origin): (&Link, &str), except: Option<&Holder>) -> u64 {
        let counts = |share: &&Share| {
            Some(&share.holder) != except && share.holder.origin_on(to, topic) == Some(origin)
        };
        let mut weights = self.shares.iter().filter(counts).map(|share| share.own + share.imported);
        if topic.group.is_some() { weights.sum() } else { weights.next().is_some().into() }
    }

    fn bytes(&self, topic: &Topic) -> usize {
        let exporters = self.exporters.iter().map(|topic| size_of::<Topic>() + topic.text_bytes());
        ENTRY_BYTES
            + topic.text_bytes()
            + self.shares.capacity() * size_of::<Share>()
            + exporters.sum::<usize>()
    }
}

#[derive(Debug, Default)]
pub struct Ledger {
    entries: BTreeMap<Topic, Entry>,
    bytes: usize,
}

impl Ledger {
    pub fn get(&self, topic: &Topic) -> Option<&Entry> {
        self.entries.get(topic)
    }

    /// The first entry that does not precede this topic.
    pub fn first_from(&self, topic: &Topic) -> Option<(&Topic, &Entry)> {
        self.entries.range(topic..).next()
    }

    pub fn after(&self, topic: &Topic) -> Option<(&Topic, &Entry)> {
        self.entries.range((Bound::Excluded(topic), Bound::Unbounded)).next()
    }

    /// Edits an entry, which exists only while it has holders.
    pub fn edit<R>(&mut self, topic: &Topic, edit: impl FnOnce(&mut Entry) -> R) -> R {
        let known = self.entries.remove_entry(topic);
        self.bytes -= known.as_ref().map_or(0, |(topic, entry)| entry.bytes(topic));
        let (topic, mut entry) = known.unwrap_or_else(|| (topic.clone(), Entry::default()));
        let result = edit(&mut entry);
        entry.shares.retain(|share| share.own + share.imported > 0);
        if !entry.shares.is_empty() {
            entry.shares.shrink_to(2 * entry.shares.len() - 1);
            self.bytes += entry.bytes(&topic);
            self.entries.insert(topic, entry);
        }
        result
    }

    /// Approximate memory use.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn check(&self) {
        let bytes: usize = self.entries.iter().map(|(topic, entry)| entry.bytes(topic)).sum();
        assert_eq!(self.bytes, bytes, "memory of the ledger");
    }
}
