//! What nodes send each other. Variants may be appended, and sent once a [feature](crate::base::features) allows it.

use super::clocks::ClockReport;
use crate::api::requests::Call;
use crate::base::error::Result;
use crate::base::features::Release;
use crate::base::frame;
use crate::base::members::{GroupId, METADATA, Members, Point, ReplicaId};
use crate::base::node::{Lane, NodeId, NodeLoad};
use crate::config::metadata_records::{Profile, StreamRecord};
use crate::context::input::Input;
use crate::context::tiers::StoredByTier;
use crate::context::turn::Turn;
use crate::machine::command::Birth;
use crate::shard_message::{ClusterMessage, Fetch, Fetched, ShardMessage, Survey};
use serde::{Deserialize, Serialize};
use serde_bytes::Bytes;

/// The state of a replica, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Health {
    Fit,
    /// Its disk or memory is full, so it drops entries that add messages.
    Full,
    /// It should not lead: its disk is stalled, or its node is stopping.
    Unfit,
    /// Its log is sound, but it cannot read some message or is not on disk. It is copied again.
    Damaged,
    Partial,
    /// It takes no part in Raft.
    Lossy,
    Missing,
}

/// The fields of a message of the `raft` crate that are in use.
#[derive(Debug, Serialize, Deserialize)]
pub struct RaftMessage<'a> {
    pub kind: u8,
    pub from: ReplicaId,
    pub to: ReplicaId,
    pub health: Health,
    pub term: u64,
    pub log: Point,
    pub commit: Point,
    pub rejection: Option<u64>,
    pub context: &'a Bytes,
    /// The terms and commands of the entries after `log`.
    #[serde(borrow)]
    pub entries: Vec<(u64, &'a Bytes)>,
}

/// One step of a catch-up, from the leader.
#[derive(Debug, Serialize, Deserialize)]
pub struct CatchUp<'a> {
    pub term: u64,
    pub leader: ReplicaId,
    /// Random at the first step, and one higher at each next.
    pub ticket: u64,
    /// A committed entry. The commands reflect no later one.
    pub point: Point,
    pub members: Members,
    #[serde(borrow)]
    pub step: CatchUpStep<'a>,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum CatchUpStep<'a> {
    /// With the configuration, in case the node has no replica yet.
    Begin(Birth, &'a str),
    Commands {
        commands: &'a Bytes,
        is_last: bool,
    },
    /// Outside of a session: the stream has no message below this sequence.
    Trim(u64),
}

/// Confirms that a step of a catch-up is durable and applied.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Receipt {
    pub ticket: u64,
    pub replica: ReplicaId,
    pub point: Point,
    /// The first sequences whose message, and whose id, the replica lacks. `None`: it has all up to `point`.
    pub lacks: Option<[u64; 2]>,
}

/// A node's heartbeat.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Beat {
    pub profile: Profile,
    pub boot: u64,
    /// The sender's clock, and the receiver's as of its last heartbeat, if that was recent.
    pub time: u64,
    pub echo: Option<u64>,
    /// The node that should form the cluster, once all of the sender's routes have answered.
    pub founder: Option<NodeId>,
    /// The last sequence of the sender's metadata, and the last that all its shards know.
    pub stored: u64,
    pub applied: u64,
    pub load: NodeLoad,
    pub has_disk_fault: bool,
    pub is_leaving: bool,
    pub stored_bytes_max: [Option<u64>; 2],
    pub leaders: u64,
    pub replicas: u64,
}

/// Follows a [`Beat`] in its item. A decoder ignores the bytes after the value that it knows, so version
/// 0.2.0 ignores this, and later versions can append to it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Advertisement {
    pub release: Release,
    pub clock: ClockReport,
}

/// Work for the leader of a stream or of the metadata.
#[derive(Debug, Serialize, Deserialize)]
pub enum Request<'a> {
    Publish(#[serde(borrow)] Input<'a>),
    /// An ack, a pull, a direct get or a backup request.
    Direct(Input<'a>),
    /// The call waits until the leader has this revision of its assignment.
    Call(Box<Call>, u64),
    Fetch(Box<Fetch>),
    Fetched(u64, Result<Fetched>),
    /// A stream has all its replicas, or has checked an update. The result holds its configuration.
    Prepared {
        group: GroupId,
        leader: NodeId,
        ticket: u64,
        result: Result<String>,
    },
    /// A stream is newer than its record, or has none.
    Adopt(GroupId, NodeId, Box<StreamRecord>),
}

/// Messages between the replicas of a stream.
#[derive(Debug, Serialize, Deserialize)]
pub enum ReplicaMessage<'a> {
    Raft(#[serde(borrow)] RaftMessage<'a>),
    /// Answers a Raft message in place of a replica that cannot.
    Unable(ReplicaId, Health),
    /// The leader stops its heartbeats. Its log ends with this committed entry of its term.
    Quiesce(Point),
    CatchUp(Box<CatchUp<'a>>),
    Receipt(Receipt),
    /// The node cannot take this step of a catch-up now.
    Refusal(u64),
    /// A client has asked that the receiver lead.
    Chosen,
    /// A replica that is no target asks whether it is still needed.
    Stray(ReplicaId),
    /// It was not, as of this index.
    Unneeded(ReplicaId, u64),
    /// The leader of this term lets a damaged replica delete itself.
    Recopy(ReplicaId, u64),
    /// Answers a catch-up of an earlier term. A former member gets no Raft message that it could reject.
    LaterTerm(u64),
    /// A follower asks whether it is a voter that keeps up. Needs `Features::CURRENT_REPLICAS`.
    AskCurrent(ReplicaId),
    /// The leader of this term confirms that.
    Current(ReplicaId, u64),
}

/// A *tenure* is a random number that names one period in which a node serves a stream.
#[derive(Debug, Serialize, Deserialize)]
pub enum Message<'a> {
    Beat(Box<Beat>),
    Gossip(&'a Bytes),
    /// The stored bytes of the sender's accounts that have limits.
    Usage(Vec<(String, StoredByTier)>),
    Survey(Box<Survey>),
    Balance,
    Replica(#[serde(borrow)] ReplicaMessage<'a>),
    Locate,
    Leads {
        term: u64,
        tenure: u64,
    },
    Request(u64, Request<'a>),
    /// The request arrived after its tenure, and had no effect.
    Returned(u64, Request<'a>),
    /// Follows this many bytes of requests, and is answered when the stream can take more.
    Probe {
        tenure: u64,
        bytes: usize,
    },
    Credit {
        tenure: u64,
        bytes: usize,
        has_ended: bool,
    },
    /// A stream cannot be adopted, and why.
    Conflict(&'a str),
}

impl<'a> Message<'a> {
    /// Decodes the value of an item. Only a heartbeat has an advertisement.
    pub fn decode(bytes: &'a [u8]) -> Option<(Message<'a>, Option<Advertisement>)> {
        match postcard::take_from_bytes(bytes).ok()? {
            (message @ Message::Beat(_), rest @ [_, ..]) => {
                Some((message, Some(postcard::from_bytes(rest).ok()?)))
            }
            (message, _) => Some((message, None)),
        }
    }

    /// Returns the encoded length.
    pub fn send(&self, node: NodeId, group: GroupId, turn: &mut Turn<'_>) -> usize {
        let lane = match self {
            Message::Replica(
                ReplicaMessage::Raft(RaftMessage { kind: 0, .. }) | ReplicaMessage::CatchUp(_),
            ) => Lane::Data,
            Message::Replica(_)
            | Message::Beat(_)
            | Message::Gossip(_)
            | Message::Locate
            | Message::Leads { .. } => Lane::Control,
            _ => Lane::Data,
        };
        if node == turn.common.network.node {
            return 0;
        }
        let bytes = turn.common.network.push((node, lane), group, self, turn.host);
        turn.budget.charge_bytes(bytes);
        bytes
    }

    pub fn broadcast(&self, group: GroupId, turn: &mut Turn<'_>) {
        for node in turn.common.network.reachable_peers() {
            self.send(node, group, turn);
        }
    }
}

impl Beat {
    pub fn send(self, advertisement: Option<&Advertisement>, node: NodeId, turn: &mut Turn<'_>) {
        let message = Message::Beat(Box::new(self));
        let (network, to) = (&mut turn.common.network, (node, Lane::Control));
        let bytes = match advertisement {
            _ if node == network.node => 0,
            Some(advertisement) => network.push(to, METADATA, &(message, advertisement), turn.host),
            None => network.push(to, METADATA, &message, turn.host),
        };
        turn.budget.charge_bytes(bytes);
    }
}

impl Request<'_> {
    /// Decodes a request that this node has encoded.
    pub fn decode_own(bytes: &[u8]) -> Request<'_> {
        postcard::from_bytes(bytes).expect("this node has encoded the request")
    }

    /// Has the engine take it to the leader of a group.
    pub fn submit(&self, group: GroupId, turn: &mut Turn<'_>) {
        ShardMessage::Cluster(ClusterMessage::Forward(group, frame::encode(self).into()))
            .send(turn.common.shard, turn);
    }
}

impl ReplicaMessage<'_> {
    pub fn send(self, node: NodeId, group: GroupId, turn: &mut Turn<'_>) {
        Message::Replica(self).send(node, group, turn);
    }
}
