//! What a stream has only in a cluster.

use super::gauges::ReplicaGauges;
use super::state::Group;
use crate::api::requests::Call;
use crate::base::members::GroupId;
use crate::base::time::Time;
use crate::config::metadata_records::StreamRecord;
use std::collections::VecDeque;
use std::sync::Arc;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    Elected,
    QuorumLost,
}

#[derive(Debug, Default)]
pub struct Clustered {
    pub id: GroupId,
    /// As this node's metadata has it.
    pub record: Option<Arc<StreamRecord>>,
    /// `None` while the stream has one replica and has never had more.
    pub group: Option<Box<Group>>,
    /// Set while this node serves the stream.
    pub tenure: Option<u64>,
    /// When the tenure began.
    pub serving_since: Time,
    /// The streams that mirror this one, as the engine found at the last request for its info.
    pub mirrors: Vec<String>,
    pub proposed_revision: u64,
    /// Encoded requests that wait until a quorum has confirmed this leader in that round.
    pub reads: VecDeque<(u64, Vec<u8>)>,
    pub reads_bytes: usize,
    /// Calls that wait for a revision, with their deadlines.
    pub early_calls: Vec<(Call, u64, u64)>,
    /// When to report to the metadata leader next.
    pub report_at: u64,
    pub had_quorum: bool,
    /// The change whose advisories are being published, and the key of the next consumer.
    pub announcing: Option<(Change, usize)>,
    pub has_conflict: bool,
    pub is_discarded: bool,
    /// This node served the stream when it was deleted.
    pub announces_deletion: bool,
    /// This version cannot decode the stream's record.
    pub has_unsupported_record: bool,
    /// Until then the stream is not served, because another node has sent it input that it cannot decode.
    pub unsupported_until: u64,
    /// What shard 0 was last told: the replica is current.
    pub is_reported_current: bool,
    /// What the gauges last counted of this stream.
    pub counted: ReplicaGauges,
}

impl Clustered {
    /// Whether this node decides for the stream, though it may not serve it yet.
    pub fn leads(&self) -> bool {
        !self.is_discarded && self.group.as_ref().is_none_or(|group| group.is_leader())
    }

    /// Whether the stream needs a later version of the server.
    pub fn is_unsupported(&self, now: u64) -> bool {
        self.has_unsupported_record || now < self.unsupported_until
    }

    pub fn term(&self) -> u64 {
        self.group.as_ref().map_or(0, |group| group.consensus.term())
    }
}
