//! What a shard tracks for `sharing`: announced capacity, scheduled reviews and open offers.

use super::directory::{Directory, GroupId, SiteId};
use crate::collections::slot_map::Key;
use crate::message::retained::TaskId;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// An unanswered offer to a site with a free slot.
#[derive(Debug)]
pub struct OpenOffer {
    pub group: GroupId,
    pub site: SiteId,
    /// The site's number of announcements at the time.
    pub serial: u32,
}

#[derive(Debug, Default)]
pub struct Sharing {
    pub directory: Directory,
    /// The hash of this server's zone, fixed by its first use.
    pub zone: Option<u32>,
    /// Groups to review before this event ends, or in the next turn if there are many.
    pub(super) due: VecDeque<Key>,
    /// Groups to review at a tick, because their announcement may become wrong without an event.
    pub(super) watched: BTreeSet<Key>,
    pub(super) watched_last: Option<Key>,
    pub offers: BTreeMap<TaskId, OpenOffer>,
}

impl Sharing {
    #[inline]
    pub fn has_due(&self) -> bool {
        !self.due.is_empty()
    }
}
