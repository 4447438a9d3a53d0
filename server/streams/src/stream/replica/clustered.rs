//! The state that a stream has only in a cluster, with or without Raft. Times are monotonic, in nanoseconds,
//! unless noted.

use super::gauges::ReplicaGauges;
use super::state::Group;
use crate::api::requests::Call;
use crate::base::members::GroupId;
use crate::base::node::NodeId;
use crate::base::time::Time;
use crate::config::metadata_records::StreamRecord;
use std::collections::VecDeque;
use std::sync::Arc;

/// An event for which the stream and each of its consumers publish an advisory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    Elected,
    QuorumLost,
}

/// The requests of an ended tenure that have had no effect.
#[derive(Debug)]
pub struct Handback {
    pub tenure: u64,
    /// The monotonic time at which the requests are returned in any case.
    pub until: u64,
    /// The encoded requests in their order, each with the node that forwarded it.
    pub requests: Vec<(Option<NodeId>, Vec<u8>)>,
}

/// An API call that has arrived before the stream has logged the assignment that the call needs.
#[derive(Debug)]
pub struct EarlyCall {
    pub call: Call,
    /// The revision of that assignment.
    pub revision: u64,
    /// When the call is dropped, if the revision is still not logged.
    pub deadline: u64,
}

/// A metadata record that this node has proposed, and that is either committed or never will be.
#[derive(Clone, Copy, Debug)]
pub struct DecidedRecord {
    pub tenure: u64,
    pub sequence: u64,
    pub is_committed: bool,
}

#[derive(Debug, Default)]
pub struct Clustered {
    /// The stream's id in the cluster.
    pub id: GroupId,
    /// The stream's record in this node's copy of the metadata.
    pub record: Option<Arc<StreamRecord>>,
    /// `None` while the stream has one replica and has never had more.
    pub group: Option<Box<Group>>,
    /// `Some` while this node serves the stream: a random number that identifies this period.
    pub tenure: Option<u64>,
    /// The requests that the last tenure has yet to return.
    pub handback: Option<Handback>,
    /// For the metadata stream: the records that were decided since the controller's last turn.
    pub decided_records: Vec<DecidedRecord>,
    /// When the tenure began, in Unix time.
    pub serving_since: Time,
    /// The names of the streams that mirror this one, as of the last request for its info.
    pub mirrors: Vec<String>,
    /// The revision of the last assignment that this node has proposed, or found logged when it began to
    /// serve.
    pub proposed_revision: u64,
    /// Encoded requests, each with the ReadIndex round in which a quorum must confirm this leader first.
    pub reads: VecDeque<(u64, Vec<u8>)>,
    /// The total length of the requests in `reads`.
    pub reads_bytes: usize,
    /// API calls that wait for a revision of the assignment.
    pub early_calls: Vec<EarlyCall>,
    /// When the next request for adoption may be sent to the metadata leader. 0 if nothing, including the
    /// stream's creation, has been reported in this tenure.
    pub report_at: u64,
    /// The group has had a leader since the last advisory about a lost quorum.
    pub had_quorum: bool,
    /// The change whose advisories are being published, and the key of the next consumer.
    pub announcing: Option<(Change, usize)>,
    /// The metadata leader has refused to adopt the stream, and this node has logged that.
    pub has_conflict: bool,
    /// This node's replica is being deleted.
    pub is_discarded: bool,
    /// This node served the stream when it was deleted, so it publishes the advisory.
    pub announces_deletion: bool,
    /// This version cannot decode the stream's record.
    pub has_unsupported_record: bool,
    /// The stream is not served until this time, because another node has sent input that it cannot decode.
    pub unsupported_until: u64,
    /// Whether the replica was current in the last report to shard 0.
    pub is_reported_current: bool,
    /// When the last whole turn wanted the next, apart from the replica's pace.
    pub work_due: Option<u64>,
    /// This stream's contribution to the shard's gauges.
    pub counted: ReplicaGauges,
}

impl Clustered {
    /// Whether this node leads the stream, though it may not serve it yet.
    pub fn leads(&self) -> bool {
        !self.is_discarded && self.group.as_ref().is_none_or(|group| group.is_leader())
    }

    /// Whether the stream needs a later version of the server.
    pub fn is_unsupported(&self, now: u64) -> bool {
        self.has_unsupported_record || now < self.unsupported_until
    }

    pub fn is_handing_back(&self, tenure: u64) -> bool {
        self.handback.as_ref().is_some_and(|handback| handback.tenure == tenure)
    }

    /// The Raft term, or 0 without Raft.
    pub fn term(&self) -> u64 {
        self.group.as_ref().map_or(0, |group| group.consensus.term())
    }
}
