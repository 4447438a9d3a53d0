//! The messages between the nodes of a cluster.
//!
//! Variants may be appended, and may be sent once a [feature](crate::base::features) allows it.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use serde_bytes::Bytes;

use super::clocks::ClockReport;
use crate::api::requests::Call;
use crate::base::error::Result;
use crate::base::features::Release;
use crate::base::frame;
use crate::base::health::Problems;
use crate::base::members::{GroupId, METADATA, Members, Point, ReplicaId};
use crate::base::node::{Lane, NodeId, NodeLoad};
use crate::base::task_relay::{Relay, ScrubPoll};
use crate::config::metadata_records::{Profile, StreamRecord};
use crate::context::input::Input;
use crate::context::tiers::StoredByTier;
use crate::context::turn::Turn;
use crate::machine::command::Birth;
use crate::shard_message::{ClusterMessage, Fetch, Fetched, ShardMessage, Survey};

/// The state of a replica, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Health {
    Fit,
    /// The replica's disk or memory is full, so it drops entries that add messages.
    Full,
    /// The replica should not lead, for example because its disk is stalled or its node is stopping.
    Unfit,
    /// The replica's log is intact, but it cannot read some message or is not on disk. It will be copied
    /// again.
    Damaged,
    /// The replica's catch-up is unfinished.
    Partial,
    /// The replica has lost data or is read-only, and takes no part in Raft.
    Lossy,
    /// The node does not have the replica.
    Missing,
}

/// The fields of a message of the `raft` crate that are in use.
#[derive(Debug, Serialize, Deserialize)]
pub struct RaftMessage<'a> {
    /// The message type, as an index into the table in `consensus.rs`.
    pub kind: u8,
    pub from: ReplicaId,
    pub to: ReplicaId,
    /// The sender's health.
    pub health: Health,
    pub term: u64,
    pub log: Point,
    pub commit: Point,
    /// Set if the message is a rejection: Raft's `reject_hint`.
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
    /// Identifies the step. It is random for the first step, and increases by one with each further step.
    pub ticket: u64,
    /// A committed entry. The commands reflect no later one.
    pub point: Point,
    pub members: Members,
    #[serde(borrow)]
    pub step: CatchUpStep<'a>,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum CatchUpStep<'a> {
    /// Starts a catch-up. It carries the configuration, in case the node has no replica yet.
    Begin(Birth, &'a str),
    Commands {
        commands: &'a Bytes,
        is_last: bool,
    },
    /// Sent outside of a catch-up session: the stream has no message below this sequence.
    Trim(u64),
    /// Sent outside of a catch-up session: the stream has no messages in these ranges.
    Removed(Vec<Range<u64>>),
}

/// The last message that a replica had applied when it began to follow a leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Landmark {
    /// The Raft index that the replica had applied.
    pub index: u64,
    pub sequence: u64,
    /// The message's timestamp.
    pub time: u64,
}

/// Confirms that a step of a catch-up is durable and applied.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Receipt {
    pub ticket: u64,
    pub replica: ReplicaId,
    pub point: Point,
    /// The first sequence whose message the replica lacks, and the first whose message id it lacks. `None` if
    /// the replica has everything up to `point`.
    pub lacks: Option<[u64; 2]>,
}

/// A node's heartbeat.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Beat {
    pub profile: Profile,
    /// Changes when the sender restarts.
    pub boot: u64,
    /// The sender's monotonic clock, in nanoseconds.
    pub time: u64,
    /// The `time` of the receiver's last heartbeat plus the time since it arrived, for measuring the round
    /// trip. `None` if no heartbeat has arrived recently.
    pub echo: Option<u64>,
    /// The node that should form the cluster, once all of the sender's routes have answered.
    pub founder: Option<NodeId>,
    /// The last sequence of the sender's copy of the metadata.
    pub stored: u64,
    /// The last sequence of the metadata that all of the sender's shards have applied.
    pub applied: u64,
    pub load: NodeLoad,
    pub has_disk_fault: bool,
    pub is_leaving: bool,
    /// The sender's storage limits, indexed by storage type (memory, file).
    pub stored_bytes_max: [Option<u64>; 2],
    /// How many streams the sender leads.
    pub leaders: u64,
    /// How many replicas the sender has.
    pub replicas: u64,
}

/// Follows a [`Beat`] in its item. A decoder ignores the bytes after the value that it knows, so later
/// versions can append to it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Advertisement {
    pub release: Release,
    pub clock: ClockReport,
    pub problems: Problems,
    /// The receiver's link probes reach the sender late or not at all.
    pub misses_probes: bool,
    /// See [`super::reach`]. It is encoded behind the advertisement, because version 0.6.0 sends none. That
    /// counts as 0.
    #[serde(skip)]
    pub reach: u16,
}

/// Work for the leader of a stream or of the metadata.
#[derive(Debug, Serialize, Deserialize)]
pub enum Request<'a> {
    Publish(#[serde(borrow)] Input<'a>),
    /// An ack, a pull, a direct get or a backup request.
    Direct(Input<'a>),
    /// An API call. It waits until the leader has this revision of its assignment.
    Call(Box<Call>, u64),
    Fetch(Box<Fetch>),
    /// The result of a fetch, with the fetch's ticket.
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
    /// For the records or a queue of tasks.
    Relay(Box<Relay>),
}

/// Messages between the replicas of a stream.
#[derive(Debug, Serialize, Deserialize)]
pub enum ReplicaMessage<'a> {
    Raft(#[serde(borrow)] RaftMessage<'a>),
    /// The response to a Raft message for a replica that is missing or takes no part in Raft.
    Unable(ReplicaId, Health),
    /// The leader stops its heartbeats. Its log ends with this committed entry of its term.
    Quiesce(Point),
    CatchUp(Box<CatchUp<'a>>),
    Receipt(Receipt),
    /// The node cannot accept the catch-up step with this ticket now.
    Refusal(u64),
    /// A client has requested that the receiver become the leader.
    Chosen,
    /// A replica whose node is not among the targets asks whether it is still needed.
    Stray(ReplicaId),
    /// The response to `Stray`: the replica is not needed as of this Raft index.
    Unneeded(ReplicaId, u64),
    /// The leader of this term lets a damaged replica delete itself.
    Recopy(ReplicaId, u64),
    /// The response to a catch-up from an earlier term. It is needed because a former member receives no Raft
    /// message that it could reject.
    LaterTerm(u64),
    /// A follower asks whether it is a voter and up to date.
    AskCurrent(ReplicaId),
    /// The response to `AskCurrent`: the leader of this term confirms that the replica is up to date.
    Current(ReplicaId, u64),
    /// The replica has been behind the leader for a while.
    Lagging(ReplicaId),
    /// A follower asks whether the leader has the same message.
    Compare(Landmark),
    /// The response to `Compare`: whether the leader's history differs.
    Compared(Landmark, bool),
    /// From a follower with a full disk: whether its log is too full even for accepted tasks.
    LogFull(ReplicaId, bool),
    /// Like `Quiesce`, with the shard that runs the leader. Only version 0.6.0 sends the other form.
    QuiesceOn(Point, u16),
}

/// A message between nodes. A *tenure* is a random number that identifies one period in which a node serves a
/// stream.
#[derive(Debug, Serialize, Deserialize)]
pub enum Message<'a> {
    Beat(Box<Beat>),
    /// A packet of the failure detector.
    Gossip(&'a Bytes),
    /// The stored bytes of the sender's accounts that have limits.
    Usage(Vec<(String, StoredByTier)>),
    Survey(Box<Survey>),
    /// Asks the receiver to transfer the streams that it leads to their preferred leaders.
    Balance,
    Replica(#[serde(borrow)] ReplicaMessage<'a>),
    /// Asks which node serves the stream.
    Locate,
    /// The sender serves the stream.
    Leads {
        term: u64,
        tenure: u64,
    },
    /// A forwarded request, with the tenure that it is meant for.
    Request(u64, Request<'a>),
    /// The request arrived after its tenure had ended, and had no effect.
    Returned(u64, Request<'a>),
    /// Flow control: follows this many bytes of requests. The leader responds with `Credit` when the stream
    /// can accept more.
    Probe {
        tenure: u64,
        bytes: usize,
    },
    Credit {
        tenure: u64,
        bytes: usize,
        has_ended: bool,
    },
    /// The reason why a stream cannot be adopted.
    Conflict(&'a str),
    /// Tests the data lane: the sender's monotonic time, and padding.
    LinkProbe(u64, &'a Bytes),
    /// The receiver passes this on to the stream's leader.
    Detour(Box<Relay>),
    /// Follows each heartbeat while these shards of the sender are stalled.
    StalledShards(Vec<u16>),
    Scrub(ScrubPoll),
}

impl<'a> Message<'a> {
    /// Decodes the value of an item. Only a heartbeat has an advertisement.
    pub fn decode(bytes: &'a [u8]) -> Option<(Message<'a>, Option<Advertisement>)> {
        match postcard::take_from_bytes(bytes).ok()? {
            (message @ Message::Beat(_), rest) => {
                let (advertisement, rest) = postcard::take_from_bytes(rest).ok()?;
                let reach = postcard::from_bytes(rest).unwrap_or(0);
                Some((message, Some(Advertisement { reach, ..advertisement })))
            }
            (message, _) => Some((message, None)),
        }
    }

    /// Queues the message for a node, and returns its encoded length. A message to this node is dropped.
    pub fn send(&self, node: NodeId, group: GroupId, turn: &mut Turn<'_>) -> usize {
        let lane = match self {
            // Kind 0 is an append.
            Message::Replica(
                ReplicaMessage::Raft(RaftMessage { kind: 0, .. }) | ReplicaMessage::CatchUp(_),
            ) => Lane::Data,
            // An account's info is small and visits every node, so it must not wait behind a slow one's data.
            Message::Survey(survey) if survey.infos.is_empty() => Lane::Control,
            Message::Replica(_)
            | Message::Beat(_)
            | Message::StalledShards(_)
            | Message::Gossip(_)
            | Message::Locate
            | Message::Leads { .. } => Lane::Control,
            _ => Lane::Data,
        };
        if node == turn.common.network.node {
            return 0;
        }
        let bytes = turn.common.network.push(node, lane, group, self, turn.host);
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
    pub fn send(self, advertisement: &Advertisement, node: NodeId, turn: &mut Turn<'_>) {
        let network = &mut turn.common.network;
        if node != network.node {
            let item = (Message::Beat(Box::new(self)), advertisement, advertisement.reach);
            turn.budget.charge_bytes(network.push(node, Lane::Control, METADATA, &item, turn.host));
        }
    }
}

impl Request<'_> {
    /// Decodes a request that this node has encoded.
    pub fn decode_own(bytes: &[u8]) -> Request<'_> {
        postcard::from_bytes(bytes).expect("this node has encoded the request")
    }

    /// Passes the request to this shard's engine, which forwards it to the group's leader.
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
