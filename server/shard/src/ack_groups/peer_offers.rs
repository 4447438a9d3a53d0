//! The offers that other servers have not answered yet.
//!
//! A stopping server *recalls* an offer whose answer is late: the message may go to another server, but the
//! offer stays open, so that a late answer still counts and the same server does not get the message twice.

use crate::base::ids::Nanos;
use crate::cluster::link::LinkId;
use crate::event::turn::Turn;
use crate::message::retained::TaskId;
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug)]
pub struct PeerOffer {
    since: Nanos,
    pub is_recalled: bool,
}

#[derive(Debug)]
struct Peer {
    offers: BTreeMap<TaskId, PeerOffer>,
    /// No offer is older than this.
    oldest: Nanos,
    recalled: usize,
}

/// A link has an entry from its first offer until it closes.
#[derive(Debug, Default)]
pub struct PeerOffers {
    peers: BTreeMap<LinkId, Peer>,
}

impl PeerOffers {
    pub fn insert(&mut self, link: LinkId, task: TaskId, now: Nanos) {
        let peer =
            self.peers.entry(link).or_insert(Peer { offers: BTreeMap::new(), oldest: now, recalled: 0 });
        let earlier = peer.offers.insert(task, PeerOffer { since: now, is_recalled: false });
        debug_assert!(earlier.is_none(), "a server has one offer of a message at a time");
    }

    pub fn remove(&mut self, link: LinkId, task: TaskId) -> Option<PeerOffer> {
        let peer = self.peers.get_mut(&link)?;
        let offer = peer.offers.remove(&task)?;
        peer.recalled -= usize::from(offer.is_recalled);
        Some(offer)
    }

    /// Returns false if the offer is recalled already.
    pub fn recall(&mut self, link: LinkId, task: TaskId) -> bool {
        let peer = self.peers.get_mut(&link).expect("the offer is open");
        let offer = peer.offers.get_mut(&task).expect("the offer is open");
        let is_new = !std::mem::replace(&mut offer.is_recalled, true);
        peer.recalled += usize::from(is_new);
        is_new
    }

    /// The messages that have been on offer over a link for at least this long.
    pub fn open_for(&mut self, link: LinkId, nanos: u64, turn: &mut Turn<'_>) -> Vec<TaskId> {
        let Some(peer) = self.peers.get_mut(&link).filter(|peer| turn.now.since(peer.oldest) >= nanos) else {
            return Vec::new();
        };
        turn.charge(peer.offers.len());
        peer.oldest = peer.offers.values().map(|offer| offer.since).min().unwrap_or(turn.now);
        let old = peer.offers.iter().filter(|(_, offer)| turn.now.since(offer.since) >= nanos);
        old.map(|(&task, _)| task).collect()
    }

    pub fn forget(&mut self, link: LinkId) {
        let peer = self.peers.remove(&link);
        debug_assert!(peer.is_none_or(|peer| peer.offers.is_empty()), "its offers are closed");
    }

    pub fn links(&self) -> Vec<LinkId> {
        self.peers.keys().copied().collect()
    }

    pub fn contains(&self, link: LinkId, task: TaskId) -> bool {
        self.peers.get(&link).is_some_and(|peer| peer.offers.contains_key(&task))
    }

    /// Whether a server has yet to answer an offer that was recalled.
    pub fn is_overdue(&self, link: LinkId) -> bool {
        self.peers.get(&link).is_some_and(|peer| peer.recalled > 0)
    }

    pub fn is_empty(&self) -> bool {
        self.peers.values().all(|peer| peer.offers.is_empty())
    }

    pub fn check(&self) {
        for peer in self.peers.values() {
            let recalled = peer.offers.values().filter(|offer| offer.is_recalled).count();
            assert_eq!(peer.recalled, recalled, "recalled offers");
            assert!(peer.offers.values().all(|offer| offer.since >= peer.oldest), "the oldest offer");
        }
    }
}
