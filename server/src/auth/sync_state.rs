//! What a full resolver knows of its peers and of deletions, and whether its directory is complete.

use super::copy_pass::{Contents, CopyPass, PATIENCE_NANOS};
use super::jwt::token::SECOND;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The time that peers get to connect after the start, and the pause between passes while incomplete.
pub const SETTLE_NANOS: u64 = 2 * SECOND;

/// The last deletion of an account, or the push that undid it. Between nodes, the later record wins.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Record {
    /// Unix time in nanoseconds.
    pub at: u64,
    pub is_deleted: bool,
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
