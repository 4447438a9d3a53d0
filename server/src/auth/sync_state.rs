//! What a full resolver knows of its peers and of deletions, and whether its directory is complete.

use super::copy_pass::{Contents, CopyPass, PATIENCE_NANOS};
use super::jwt::token::SECOND;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The time that peers get to connect after the start, and the pause between passes while incomplete.
pub const SETTLE_NANOS: u64 = 2 * SECOND;
/// How long logins wait for the peers' deletions after the start. It is well below the timeout of a login.
pub const FIRST_SYNC_NANOS: u64 = SECOND;

/// The last deletion of an account, or the push that undid it.
#[derive(Clone, Copy, PartialEq, Default, Debug, Serialize, Deserialize)]
pub struct Record {
    /// Unix time in nanoseconds, by the clock of a node.
    pub at: u64,
    pub is_deleted: bool,
    /// Orders the records of an account without the nodes' clocks. It is the latest time that the operator
    /// has signed, in the request or in the account's JWT, and grows with each change. So all nodes that see
    /// the same changes give them the same order. Version 0.6.0 has none, which is 0.
    #[serde(default)]
    pub order: u64,
    /// The id of the operator's request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proof: Option<u64>,
    /// The issue time of the latest request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requested: Option<i64>,
    /// The same for the requests that a push has undone. Any user of the system account may have seen them,
    /// so none of them deletes the account again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undone: Option<i64>,
}

/// The [`Record::order`] of an issue time. It leaves room for later changes.
pub fn order_of(issued: i64) -> u64 {
    issued.clamp(1, u32::MAX.into()) as u64 * SECOND
}

impl Record {
    /// The record that follows this one, with at least this order.
    pub fn next(self, is_deleted: bool, order: u64, now: u64) -> Record {
        Record {
            // This record may come from a node whose clock is ahead.
            at: now.max(self.at.saturating_add(1)),
            is_deleted,
            order: order.max(self.order.saturating_add(u64::from(is_deleted != self.is_deleted))),
            proof: None,
            ..self
        }
        .with_requests_of(self)
    }

    fn with_requests_of(self, other: Record) -> Record {
        let requested = self.requested.max(other.requested);
        let undone = if self.is_deleted { self.undone.max(other.undone) } else { requested };
        Record { requested, undone, ..self }
    }

    /// The later of two records. If one has no order, the clocks decide, and the winner inherits the order.
    pub fn merged(self, other: Record) -> Record {
        let has_orders = self.order > 0 && other.order > 0;
        let rank = |own: Record| (has_orders.then_some(own.order), own.at, own.order, own.proof);
        let (earlier, later) = if rank(self) < rank(other) { (self, other) } else { (other, self) };
        let later = later.with_requests_of(earlier);
        if earlier.order < later.order {
            return later;
        }
        let proof = later.proof.or(earlier.proof).filter(|_| later.is_deleted);
        Record { order: earlier.order, proof, ..later }
    }

    /// Whether this deletes an account whose JWT has this issue time.
    pub fn deletes(&self, issued: i64) -> bool {
        self.is_deleted && order_of(issued) <= if self.proof.is_some() { self.order } else { self.at }
    }
}

/// By account key.
pub type Deletions = BTreeMap<String, Record>;

/// The server's links to other servers.
#[derive(Clone, Default, Debug)]
pub struct Peers {
    /// The ids of the servers with a route.
    pub ids: BTreeSet<String>,
    /// All configured routes and expected nodes are connected.
    pub is_whole: bool,
    pub has_leaves: bool,
}

#[derive(Default, Debug)]
pub struct ResolverSync {
    pub peers: Peers,
    /// The most peers that were connected at once.
    pub peers_max: usize,
    pub started: Option<u64>,
    /// Logins wait, because the peers may be about to report deletions.
    pub is_starting: bool,
    pub pass: Option<CopyPass>,
    /// When the next pass starts, if one is needed.
    pub pass_due: Option<u64>,
    pub comparison_due: u64,
    /// A response to the last `PACK` request will start a pass.
    pub is_comparing: bool,
    /// All peers have listed their accounts, and none of them is complete.
    pub found_no_copy: bool,
    /// Why the directory is incomplete, if it is.
    pub problem: Option<String>,
    /// The note [`INCOMPLETE`] was written, so an administrator can remove it.
    pub is_marked: bool,
}

impl ResolverSync {
    fn misses_nodes(&self) -> bool {
        !self.peers.is_whole || self.peers.ids.len() < self.peers_max
    }

    pub fn contents(&self) -> Contents {
        match self.problem {
            None => Contents::Complete,
            Some(_) if self.found_no_copy && !self.misses_nodes() => Contents::Partial,
            Some(_) => Contents::Waiting,
        }
    }

    /// Why the directory cannot count as complete yet. One complete peer suffices. Without one, the cluster
    /// is new only if every node has answered.
    pub fn obstacle(&self, now: u64) -> Option<String> {
        let age = self.started.map_or(0, |started| now.abs_diff(started));
        let Some(pass) = self.pass.as_ref().filter(|pass| pass.is_finished() && age >= SETTLE_NANOS) else {
            return Some(self.problem.clone().unwrap_or_else(|| "the accounts are being copied".to_owned()));
        };
        let has_peer =
            |contents: Contents| self.peers.ids.iter().any(|id| pass.listings.get(id) == Some(&contents));
        if pass.failure.is_some() || has_peer(Contents::Complete) {
            pass.failure.clone()
        } else if let Some(id) = pass.silent(&self.peers.ids) {
            Some(format!("server {id} has not listed its accounts, or its list exceeds its max_payload"))
        } else if self.misses_nodes() || has_peer(Contents::Waiting) || age < PATIENCE_NANOS {
            Some("no peer has a complete copy, and not all nodes have answered".to_owned())
        } else {
            None
        }
    }
}
