//! Interest that a shard announces for the registry, without a subscription. It reaches every shard and
//! server that a subscription would.
//!
//! A *presence marker* shows that a connection which has subscribed to an inbox is still open. It outlasts
//! the subscription, because an agent that stops taking calls may still answer those it has. Interest in a
//! reply subject brings the answer to the shard that follows the call.

use crate::base::ids::{AccountId, ConnectionId};
use crate::registry::api::INBOXES;
use std::collections::{BTreeMap, BTreeSet};

/// The end of a marker's subject. It lies within the inbox, so that the agent's permissions cover it.
const MARKER_END: &str = ".$connected";
/// The most memory that a marker takes on its own shard.
pub(super) const MARKER_BYTES: usize = 384;

#[derive(Default, Debug)]
pub struct HeldInterest {
    /// The number of holders of each subject.
    pub(super) subjects: BTreeMap<AccountId, BTreeMap<Box<str>, u32>>,
    /// Each connection's markers, by account and inbox.
    pub(super) markers: BTreeMap<ConnectionId, BTreeSet<(AccountId, Box<str>)>>,
    pub(super) marker_count: usize,
}

impl HeldInterest {
    pub fn holds(&self, account: AccountId, subject: &str) -> bool {
        self.subjects.get(&account).is_some_and(|subjects| subjects.contains_key(subject))
    }

    pub fn has_markers_of(&self, id: ConnectionId) -> bool {
        self.markers.contains_key(&id)
    }

    /// The memory of reply subjects counts with their calls.
    pub fn bytes(&self) -> usize {
        self.marker_count * MARKER_BYTES
    }

    pub fn check(&self) {
        assert_eq!(self.marker_count, self.markers.values().map(BTreeSet::len).sum::<usize>(), "markers");
        let mut markers = self.markers.values().flatten();
        assert!(markers.all(|(account, inbox)| self.holds(*account, &marker_of(inbox))), "markers are held");
    }
}

pub(super) fn marker_of(inbox: &str) -> String {
    format!("{INBOXES}{inbox}{MARKER_END}")
}

pub(super) fn inbox_of_marker(subject: &str) -> Option<&str> {
    subject.strip_prefix(INBOXES)?.strip_suffix(MARKER_END)
}
