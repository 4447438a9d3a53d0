//! Messages between the stream engines of different shards.

use crate::api::requests::Call;
use crate::api::restore::Marker;
use crate::base::error::Result;
use crate::base::frame;
use crate::base::members::GroupId;
use crate::base::node::NodeId;
use crate::config::metadata_records::StreamRecord;
use crate::config::source::Source;
use crate::config::stream::{Storage, StreamConfig};
use crate::context::host::StreamId;
use crate::context::network::View;
use crate::context::tiers::{StoredByTier, TIERS, Tier};
use crate::context::turn::Turn;
use crate::machine::command::Position;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What every shard knows of a stream.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Listing {
    pub(crate) id: StreamId,
    /// Like `id`, but the same on all nodes of a cluster.
    pub(crate) key: StreamId,
    pub(crate) account: String,
    pub(crate) name: String,
    pub(crate) subjects: Vec<String>,
    /// The streams that it copies, each with a pattern that has all that it takes.
    pub(crate) origins: Vec<(String, String)>,
    /// By origin and source key: the exact patterns that it copies.
    pub(crate) sources: BTreeMap<String, BTreeMap<String, Vec<String>>>,
    pub(crate) allows_direct: bool,
    /// The stream that it mirrors, in whatever account or domain.
    pub(crate) mirror_of: Option<String>,
    /// The origin whose direct gets it answers as a mirror.
    pub(crate) stands_in_for: Option<String>,
    pub(crate) no_ack: bool,
    pub(crate) message_bytes_max: i64,
    pub(crate) storage: Storage,
    pub(crate) reserved: u64,
    pub(crate) tier: Tier,
    pub(crate) config_bytes: usize,
    /// The id of the `STREAM.RESTORE` that is filling it.
    pub(crate) restore: Option<String>,
}

impl Listing {
    pub(crate) fn new(id: StreamId, account: &str, config: &StreamConfig) -> Listing {
        let taken = |origin: &Source| {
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
            origins: config.local_origins().map(|origin| (origin.name.clone(), taken(origin))).collect(),
            allows_direct: config.allow_direct,
            mirror_of: config.mirror.as_ref().map(|origin| origin.name.clone()),
            stands_in_for: config.stands_in_for().map(str::to_owned),
            no_ack: config.no_ack,
            message_bytes_max: config.max_msg_size,
            storage: config.storage,
            reserved: (config.max_bytes.max(0) as u64).saturating_mul(config.num_replicas.max(1) as u64),
            tier: Tier::of(config.num_replicas),
            restore: Marker::of(config).map(|marker| marker.id),
            config_bytes: config.to_json().to_string().len(),
        }
    }

    pub(crate) fn patterns(&self) -> impl Iterator<Item = &String> {
        self.subjects.iter().chain(self.origins.iter().map(|(_, pattern)| pattern))
    }

    /// With what routing its subjects takes.
    pub(crate) fn bytes(&self) -> usize {
        let keys = self.sources.values().flat_map(BTreeMap::keys).map(|key| 4 * key.len());
        512 + keys.sum::<usize>()
            + self
                .patterns()
                .map(|subject| 512 + 128 * subject.split('.').count() + 2 * subject.len())
                .sum::<usize>()
    }
}

/// Bytes of stream memory, by what frees them: clients, the disk or eviction.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Footprint {
    pub retained: usize,
    pub pending: usize,
    pub cached: usize,
}

impl Footprint {
    pub fn total(self) -> usize {
        self.retained + self.pending + self.cached
    }

    pub fn distance(self, other: Footprint) -> usize {
        self.retained.abs_diff(other.retained)
            + self.pending.abs_diff(other.pending)
            + self.cached.abs_diff(other.cached)
    }
}

/// What a shard tells the others about an account.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct AccountUsage {
    /// The bytes in memory streams and in file streams, and the retained memory.
    pub totals: [u64; 3],
    pub by_tier: StoredByTier,
}

/// A request that every shard adds to.
#[derive(Debug, Serialize, Deserialize)]
pub struct Survey {
    pub call: Call,
    /// The answer so far, as JSON.
    pub answer: String,
    /// The streams of a list, with their infos once those are known.
    pub infos: Vec<(String, Option<String>)>,
    /// Of an account: the memory, storage and consumers of each tier, and its calls and errors.
    pub usage: Box<[[u64; 3]; TIERS]>,
    pub calls: [u64; 2],
    /// The nodes that it has yet to visit, and the one that answers.
    pub nodes: Vec<NodeId>,
    pub origin: NodeId,
}

/// A stream asks for messages of one that it copies.
#[derive(Debug, Serialize, Deserialize)]
pub struct Fetch {
    pub account: String,
    pub origin: String,
    pub target: StreamId,
    /// The key of the mirror or source in the target's configuration.
    pub source: String,
    pub ticket: u64,
    pub is_mirror: bool,
    /// The last that it has.
    pub position: Position,
    /// Nothing before that sequence or time is wanted.
    pub from: u64,
    pub since: u64,
    pub patterns: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Copied {
    pub at: Position,
    pub subject: String,
    pub header_bytes: usize,
    pub whole: serde_bytes::ByteBuf,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Fetched {
    pub messages: Vec<Copied>,
    /// Sequences of the origin behind these.
    pub lag: u64,
    /// The origin may remove these messages when the next fetch arrives, so they must be synced before it.
    pub needs_sync: bool,
}

/// For every shard: a mirror or source starts or stops listening. The last shard then sends the request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Inboxes {
    pub stream: StreamId,
    pub account: String,
    /// The first is the request's reply subject.
    pub subjects: [String; 2],
    pub listens: bool,
    /// A subject, headers and a payload.
    pub request: Option<[String; 3]>,
}

impl Inboxes {
    pub fn visit(self, turn: &mut Turn<'_>) {
        for subject in &self.subjects {
            turn.host.listen_inbox(&self.account, subject, self.stream, self.listens);
        }
        if let Some(next) = turn.common.shard.checked_sub(1) {
            ShardMessage::Inboxes(self).send(next, turn);
        } else if let Some([subject, headers, payload]) = &self.request {
            turn.request(
                &self.account,
                (subject, &self.subjects[0]),
                headers.len(),
                format!("{headers}{payload}").as_bytes(),
            );
        }
    }
}

/// Those that every shard is to see go from the last shard down to shard 0.
#[derive(Debug, Serialize, Deserialize)]
pub enum ShardMessage {
    /// From the catalogue to a stream's shard. With `true` the stream is new.
    Call(StreamId, Call, bool),
    /// A stream was made, changed or deleted, or not. It is answered when every shard knows.
    Settled(Call, Option<Listing>, Result<String>),
    Survey(Survey),
    /// From a stream to the catalogue.
    Submit(Call),
    /// Of a shard: whether one of its volumes has failed, its memory, and the accounts whose use has changed.
    Usage(u16, bool, Footprint, Vec<(String, AccountUsage)>),
    Fetch(Fetch),
    Fetched(StreamId, u64, Result<Fetched>),
    Cluster(ClusterMessage),
    Inboxes(Inboxes),
}

#[derive(Debug, Serialize, Deserialize)]
pub enum ClusterMessage {
    /// Items of a frame from that node and cluster, for this shard.
    Items(NodeId, u64, serde_bytes::ByteBuf),
    /// An encoded request for the leader of a group.
    Forward(GroupId, serde_bytes::ByteBuf),
    View(View),
    /// For every shard: a record of the metadata, with its listing if the stream is active.
    Record(GroupId, Box<StreamRecord>, Option<Box<Listing>>),
    /// For every shard: the records up to this sequence were sent. 0: forget them all.
    Applied(u64),
    /// The stored bytes of accounts on all other nodes.
    Usage(BTreeMap<String, StoredByTier>),
    /// How many streams a shard serves, and how many it stores.
    Counts(u16, [u64; 2]),
    Balance,
    Recover(GroupId, Call),
    Conflict(GroupId, String),
    /// For every shard: the metadata's record with this key cannot be decoded, and concerns this group.
    UnknownRecord(GroupId, String),
    /// For shard 0: the replicas of these groups have become current, or ceased to be.
    Current(Vec<(GroupId, bool)>),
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
