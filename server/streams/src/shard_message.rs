//! Messages between the stream engines of different shards.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::api::requests::Call;
use crate::api::restore::Marker;
use crate::base::error::Result;
use crate::base::frame;
use crate::base::health::Problems;
use crate::base::members::GroupId;
use crate::base::node::NodeId;
use crate::base::task_relay::{Relay, ScrubPoll};
use crate::config::metadata_records::StreamRecord;
use crate::config::source::Source;
use crate::config::stream::{REPLACED_KEY, Storage, StreamConfig};
use crate::context::host::StreamId;
use crate::context::network::View;
use crate::context::tiers::{StoredByTier, TIERS, Tier};
use crate::context::turn::Turn;
use crate::machine::command::Position;

/// The summary of a stream that every shard keeps in its directory.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Listing {
    pub(crate) id: StreamId,
    /// Like `id`, but the same on all nodes of a cluster.
    pub(crate) key: StreamId,
    pub(crate) account: String,
    pub(crate) name: String,
    pub(crate) subjects: Vec<String>,
    /// The name of each origin in the same account and domain, with a pattern that covers all the subjects
    /// copied from it.
    pub(crate) origins: Vec<(String, String)>,
    /// The exact patterns that the stream copies, by origin name and source key.
    pub(crate) sources: BTreeMap<String, BTreeMap<String, Vec<String>>>,
    pub(crate) allows_direct: bool,
    /// The name of the mirrored stream, in any account or domain.
    pub(crate) mirror_of: Option<String>,
    /// The name of the origin, if this stream is a mirror that serves direct gets for it.
    pub(crate) stands_in_for: Option<String>,
    pub(crate) no_ack: bool,
    pub(crate) message_bytes_max: i64,
    pub(crate) storage: Storage,
    /// The stream's `max_bytes` times its number of replicas, or 0 if it has no limit.
    pub(crate) reserved: u64,
    pub(crate) tier: Tier,
    /// The length of the configuration as JSON.
    pub(crate) config_bytes: usize,
    /// The id of the `STREAM.RESTORE` that is filling the stream.
    pub(crate) restore: Option<String>,
    /// A restore is about to delete the stream and create it again.
    pub(crate) is_replaced: bool,
    pub(crate) holds_tasks: bool,
}

impl Listing {
    pub(crate) fn new(id: StreamId, account: &str, config: &StreamConfig) -> Listing {
        let pattern_of = |origin: &Source| {
            if origin.filter_subject.is_empty() { ">".to_owned() } else { origin.filter_subject.clone() }
        };
        let mut sources = BTreeMap::<String, BTreeMap<_, _>>::new();
        for origin in config.origins().filter(|origin| !origin.uses_consumer()) {
            let patterns = origin.mappings().into_iter().map(|mapping| mapping.src).collect();
            sources.entry(origin.name.clone()).or_default().insert(origin.key(), patterns);
        }
        Listing {
            id,
            key: id,
            sources,
            account: account.to_owned(),
            name: config.name.clone(),
            subjects: config.subjects.clone(),
            origins: config.local_origins().map(|origin| (origin.name.clone(), pattern_of(origin))).collect(),
            allows_direct: config.allow_direct,
            mirror_of: config.mirror.as_ref().map(|origin| origin.name.clone()),
            stands_in_for: config.stands_in_for().map(str::to_owned),
            no_ack: config.no_ack,
            message_bytes_max: config.max_msg_size,
            storage: config.storage,
            reserved: (config.max_bytes.max(0) as u64).saturating_mul(config.num_replicas.max(1) as u64),
            tier: Tier::of(config.num_replicas),
            restore: Marker::of(config).map(|marker| marker.id),
            is_replaced: config.metadata.contains_key(REPLACED_KEY),
            holds_tasks: config.holds_tasks(),
            config_bytes: config.to_json().to_string().len(),
        }
    }

    /// The stream's subjects, and the patterns that it copies from its origins.
    pub(crate) fn patterns(&self) -> impl Iterator<Item = &String> {
        self.subjects.iter().chain(self.origins.iter().map(|(_, pattern)| pattern))
    }

    /// Estimates the listing's memory, including the routing entries for its subjects.
    pub(crate) fn bytes(&self) -> usize {
        let keys = self.sources.values().flat_map(BTreeMap::keys).map(|key| 4 * key.len());
        512 + keys.sum::<usize>()
            + self
                .patterns()
                .map(|subject| 512 + 128 * subject.split('.').count() + 2 * subject.len())
                .sum::<usize>()
    }
}

/// Bytes of stream memory, divided by what frees them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Footprint {
    /// Freed when clients remove data.
    pub retained: usize,
    /// Freed when disk writes complete.
    pub pending: usize,
    /// Freed by eviction.
    pub cached: usize,
    /// The number of jobs of tasks, for which the disk must keep space.
    pub task_jobs: u64,
}

impl Footprint {
    pub fn total(self) -> usize {
        self.retained + self.pending + self.cached
    }

    /// The sum of the absolute differences of the three amounts of memory.
    pub fn distance(self, other: Footprint) -> usize {
        self.retained.abs_diff(other.retained)
            + self.pending.abs_diff(other.pending)
            + self.cached.abs_diff(other.cached)
    }
}

/// An account's usage on one shard, which that shard sends to the others.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct AccountUsage {
    /// The bytes in memory streams and in file streams, and the retained memory.
    pub totals: [u64; 3],
    pub by_tier: StoredByTier,
}

/// An account info or stream list request that visits every shard. Each shard adds its part of the response.
#[derive(Debug, Serialize, Deserialize)]
pub struct Survey {
    pub call: Call,
    /// The response so far, as JSON.
    pub answer: String,
    /// For a stream list, each stream's name, with its info as JSON once its shard has been visited.
    pub infos: Vec<(String, Option<String>)>,
    /// For each tier, the account's bytes in memory streams, bytes in file streams and number of consumers.
    pub usage: Box<[[u64; 3]; TIERS]>,
    /// The number of the account's API requests, and how many of them failed.
    pub calls: [u64; 2],
    /// The nodes that the survey has yet to visit.
    pub nodes: Vec<NodeId>,
    /// The node that sends the response.
    pub origin: NodeId,
}

/// The request of a mirror or source for messages from its origin.
#[derive(Debug, Serialize, Deserialize)]
pub struct Fetch {
    pub account: String,
    /// The name of the stream to copy from.
    pub origin: String,
    /// The stream that stores the copies.
    pub target: StreamId,
    /// The key of the mirror or source in the target's configuration.
    pub source: String,
    /// Matches the reply to this request.
    pub ticket: u64,
    pub is_mirror: bool,
    /// The position in the origin of the last message that the target has copied.
    pub position: Position,
    /// The lowest sequence to copy.
    pub from: u64,
    /// The earliest Unix time to copy, in nanoseconds.
    pub since: u64,
    pub patterns: Vec<String>,
}

/// A message of the origin.
#[derive(Debug, Serialize, Deserialize)]
pub struct Copied {
    /// The message's position in the origin.
    pub at: Position,
    pub subject: String,
    pub header_bytes: usize,
    /// The header block, of length `header_bytes`, followed by the payload.
    pub whole: serde_bytes::ByteBuf,
}

/// The reply to a [`Fetch`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Fetched {
    pub messages: Vec<Copied>,
    /// The number of sequences in the origin after these messages.
    pub lag: u64,
    /// The origin may remove these messages when the next fetch arrives, so they must be synced before it.
    pub needs_sync: bool,
}

/// Makes every shard start or stop listening on the inboxes of a mirror or source. Shard 0, which is visited
/// last, then sends the request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Inboxes {
    pub stream: StreamId,
    pub account: String,
    /// The request's reply subject, and the consumer's deliver subject.
    pub subjects: [String; 2],
    pub listens: bool,
    /// The request's subject, header block and payload.
    pub request: Option<[String; 3]>,
}

impl Inboxes {
    /// Applies the change on this shard, and passes it on to the next.
    pub fn visit(self, turn: &mut Turn<'_>) {
        for subject in &self.subjects {
            turn.host.listen_inbox(&self.account, subject, self.stream, self.listens);
        }
        if let Some(next) = turn.common.shard.checked_sub(1) {
            ShardMessage::Inboxes(self).send(next, turn);
        } else if let Some([subject, headers, payload]) = &self.request {
            let [reply, _] = &self.subjects;
            let whole = format!("{headers}{payload}");
            turn.request(&self.account, subject, reply, headers.len(), whole.as_bytes());
        }
    }
}

/// A message for every shard is passed from the highest shard down to shard 0.
#[derive(Debug, Serialize, Deserialize)]
pub enum ShardMessage {
    /// An API call, from the catalogue to the stream's shard. The flag is true if the call creates the
    /// stream.
    Call(StreamId, Call, bool),
    /// For every shard: the result of a create, update or delete, with the listing if the stream now exists.
    /// The client gets the response once every shard has updated its directory.
    Settled(Call, Option<Listing>, Result<String>),
    Survey(Survey),
    /// An API call that a stream submits to the catalogue.
    Submit(Call),
    /// A shard's number, whether one of its volumes has failed, its memory, and the accounts whose usage has
    /// changed.
    Usage(u16, bool, Footprint, Vec<(String, AccountUsage)>),
    Fetch(Fetch),
    /// The reply to a fetch, with its target and ticket.
    Fetched(StreamId, u64, Result<Fetched>),
    Cluster(ClusterMessage),
    Inboxes(Inboxes),
    /// For the records or a queue of tasks on the receiving shard.
    Relay(StreamId, Relay),
    /// For every shard. Shard 0 answers it.
    Scrub(ScrubPoll),
}

/// The messages between shards that exist only in a cluster.
#[derive(Debug, Serialize, Deserialize)]
pub enum ClusterMessage {
    /// The items of a received frame that belong to this shard, with the sender's node id and cluster id.
    Items(NodeId, u64, serde_bytes::ByteBuf),
    /// An encoded request for the leader of a group.
    Forward(GroupId, serde_bytes::ByteBuf),
    View(View),
    /// For every shard: a record of the metadata, with its listing if the stream is active.
    Record(GroupId, Box<StreamRecord>, Option<Box<Listing>>),
    /// For every shard: all metadata records up to this sequence have been sent. 0 means that the shard must
    /// discard all records.
    Applied(u64),
    /// The stored bytes of accounts on all other nodes.
    Usage(BTreeMap<String, StoredByTier>),
    /// A shard's number, and how many streams it serves and stores.
    Counts(u16, [u64; 2]),
    /// For every shard: return leaderships to the preferred nodes.
    Balance,
    /// An administrator's request to force the recovery of a group.
    Recover(GroupId, Call),
    /// A conflict that keeps this group's stream offline, with its description.
    Conflict(GroupId, String),
    /// For every shard: the metadata's record with this key cannot be decoded, and concerns this group.
    UnknownRecord(GroupId, String),
    /// For shard 0: the replicas of these groups have become current, or ceased to be.
    Current(Vec<(GroupId, bool)>),
    /// For shard 0: a shard's number and its problems.
    Problems(u16, Problems),
    /// A shard's number, and whether it is receiving catch-ups.
    Receiving(u16, bool),
    /// From shard 0, which checks that the receiver is running. It carries `Network::has_stalled_shard`.
    Ping(bool),
    /// For shard 0: this shard's answer to `Ping`.
    Pong(u16),
    /// For every shard: a node's entry in `Network::monotonic_offsets`.
    MonotonicOffset(NodeId, Option<i64>),
}

impl ShardMessage {
    pub fn send(&self, shard: u16, turn: &mut Turn<'_>) {
        let bytes = frame::encode(self);
        turn.budget.charge_bytes(4 * bytes.len());
        turn.host.tell(shard, &bytes);
    }

    pub fn send_to_all_shards(&self, turn: &mut Turn<'_>) {
        self.send(turn.common.shards - 1, turn);
    }
}

impl Fetch {
    pub fn answer(&self, result: Result<Fetched>, turn: &mut Turn<'_>) {
        ShardMessage::Fetched(self.target, self.ticket, result)
            .send(self.target.shard(turn.common.shards), turn);
    }
}
