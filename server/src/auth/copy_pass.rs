//! One pass over the accounts of all peers: each peer lists its keys, and then a few JWTs are requested at a
//! time. A `PACK` response has no flow control, so most of a large one would be dropped. The proofs of
//! deletions are requested in the same way. Their keys are numbers, so they come first.

use super::jwt::token::SECOND;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// How long a peer may take to answer.
pub const PATIENCE_NANOS: u64 = 5 * SECOND;
/// Replies in flight. A shard drops those that exceed its queue to the auth service.
const REPLIES_MAX: usize = 32;
/// A server cannot load more accounts than this.
const KEYS_MAX: usize = 1 << 16;

/// The state of a resolver's directory, which it reports with its list.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Contents {
    Complete,
    /// It is a cache, or it started empty and has found no complete peer.
    Partial,
    /// It started empty, and a node that may have accounts has not answered.
    Waiting,
}

#[derive(Debug)]
struct Lookup {
    due: u64,
    /// The peers that listed the account.
    holders: usize,
    /// The replies so far, and those of them with a JWT.
    replies: usize,
    copies: usize,
}

#[derive(Default, Debug)]
pub struct CopyPass {
    began: u64,
    /// The servers that have listed their accounts, by id.
    pub listings: BTreeMap<String, Contents>,
    /// The number of servers that may answer a lookup. `None` while lists are collected.
    responders: Option<usize>,
    /// The accounts that are still to be requested, with the number of their holders.
    wanted: BTreeMap<String, usize>,
    lookups: BTreeMap<String, Lookup>,
    /// Why a listed account is missing.
    pub failure: Option<String>,
}

impl CopyPass {
    pub fn new(now: u64) -> CopyPass {
        CopyPass { began: now, ..CopyPass::default() }
    }

    pub fn is_listing(&self) -> bool {
        self.responders.is_none()
    }

    pub fn is_finished(&self) -> bool {
        !self.is_listing() && self.wanted.is_empty() && self.lookups.is_empty()
    }

    pub fn awaits(&self, key: &str) -> bool {
        self.wanted.contains_key(key) || self.lookups.contains_key(key)
    }

    /// A peer that has not listed its accounts.
    pub fn silent<'p>(&self, peers: &'p BTreeSet<String>) -> Option<&'p String> {
        peers.iter().find(|id| !self.listings.contains_key(*id))
    }

    pub fn add_listing(&mut self, id: String, contents: Contents, keys: BTreeSet<String>) {
        if !self.is_listing() || self.listings.contains_key(&id) || self.listings.len() >= KEYS_MAX {
            return;
        }
        self.listings.insert(id, contents);
        for key in keys {
            if self.wanted.len() < KEYS_MAX || self.wanted.contains_key(&key) {
                *self.wanted.entry(key).or_default() += 1;
            } else {
                self.failure = Some(format!("the peers have more than {KEYS_MAX} accounts"));
            }
        }
    }

    /// Stops waiting for lists and JWTs that are complete or overdue.
    pub fn tick(&mut self, peers: &BTreeSet<String>, now: u64) {
        let has_all = !self.listings.is_empty() && self.silent(peers).is_none();
        if self.is_listing() && (has_all || now.abs_diff(self.began) >= PATIENCE_NANOS) {
            let silent = peers.iter().filter(|id| !self.listings.contains_key(*id));
            self.responders = Some(self.listings.len() + silent.count());
        }
        for (key, lookup) in self.lookups.extract_if(.., |_, lookup| lookup.due <= now) {
            if lookup.copies == 0 {
                self.failure = Some(format!("no peer has sent the JWT of account or deletion {key}"));
            }
        }
    }

    /// The next account to request, unless enough requests are in flight.
    pub fn next_lookup(&mut self, now: u64) -> Option<String> {
        if self.lookups.len() * self.responders? >= REPLIES_MAX {
            return None;
        }
        let (key, holders) = self.wanted.pop_first()?;
        self.lookups
            .insert(key.clone(), Lookup { due: now + PATIENCE_NANOS, holders, replies: 0, copies: 0 });
        Some(key)
    }

    /// A lookup waits for every holder, because the first reply need not have the newest JWT.
    pub fn add_reply(&mut self, key: &str, has_jwt: bool) {
        let Some(lookup) = self.lookups.get_mut(key) else { return };
        lookup.replies += 1;
        lookup.copies += usize::from(has_jwt);
        if lookup.copies >= lookup.holders || lookup.copies > 0 && Some(lookup.replies) >= self.responders {
            self.lookups.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_without_the_jwt_do_not_complete_a_pass() {
        let mut pass = CopyPass::new(0);
        let peers = BTreeSet::from(["holder".to_owned()]);
        pass.add_listing("holder".to_owned(), Contents::Complete, BTreeSet::from(["A".to_owned()]));
        pass.tick(&peers, 0);
        assert_eq!(pass.next_lookup(0).as_deref(), Some("A"));
        pass.add_reply("A", false);
        pass.tick(&peers, PATIENCE_NANOS);
        assert!(pass.is_finished() && pass.failure.is_some());
    }
}
