//! Tracks the live bytes of each segment, and chooses the segments to compact.

use crate::base::disk::FileKind;
use crate::index::chunks::UsageChanges;
use std::collections::{BTreeMap, BTreeSet};

pub const SEGMENT_KINDS: [FileKind; 2] = [FileKind::Segment, FileKind::Index];
/// Small segments are merged when there are more than this.
const SMALL_SEGMENTS_MAX: usize = 16;

#[derive(Clone, Copy, Debug, Default)]
pub struct Segment {
    /// The length of the segment file.
    pub bytes: u64,
    /// The bytes in use, as of the time each stream was last saved.
    live: u64,
    /// The dead bytes that scrubs have overwritten since the server started.
    pub scrubbed: u64,
}

/// A volume's segments, by number.
#[derive(Debug, Default)]
pub struct Segments(pub BTreeMap<u64, Segment>);

impl Segments {
    pub fn add(&mut self, number: u64, bytes: u64) {
        self.0.entry(number).or_default().bytes = bytes;
    }

    pub fn bytes(&self) -> u64 {
        self.0.values().map(|segment| segment.bytes).sum()
    }

    pub fn apply(&mut self, changes: UsageChanges) {
        for (number, change) in changes {
            let segment = self.0.entry(number).or_default();
            segment.live = segment.live.strict_add_signed(change);
        }
    }

    /// Forgets the segments without live bytes, and returns their numbers.
    pub fn remove_unused(&mut self) -> Vec<u64> {
        self.0.extract_if(.., |_, segment| segment.live == 0).map(|(number, _)| number).collect()
    }

    /// Chooses mostly dead or small segments, the emptiest first, with up to about `bytes_max` live bytes.
    /// Segments up to the number `plain_checkpoint` are candidates too, so that their chunks get encrypted.
    pub fn to_compact(&self, bytes_max: u64, plain_checkpoint: u64) -> BTreeSet<u64> {
        let is_small = |segment: &Segment| segment.bytes < bytes_max / 32;
        let should_merge = self.0.values().filter(|segment| is_small(segment)).count() > SMALL_SEGMENTS_MAX;
        // While little is wasted, waiting is cheaper: the oldest segment of a stream at its limit empties
        // itself.
        let bytes = self.bytes();
        let live: u64 = self.0.values().map(|segment| segment.live).sum();
        let should_reclaim = 4 * bytes > 5 * live;
        let is_candidate = |segment: &Segment| {
            let is_mostly_dead = 2 * segment.live < segment.bytes;
            (should_reclaim && is_mostly_dead) || (should_merge && is_small(segment))
        };
        let mut candidates: Vec<_> = self
            .0
            .iter()
            .filter(|&(&number, segment)| number <= plain_checkpoint || is_candidate(segment))
            .collect();
        candidates.sort_by_key(|(_, segment)| segment.live * 1024 / segment.bytes.max(1));
        let mut chosen = BTreeSet::new();
        let mut chosen_bytes = 0;
        for (&number, segment) in candidates {
            if chosen_bytes >= bytes_max {
                break;
            }
            chosen.insert(number);
            chosen_bytes += segment.live;
        }
        chosen
    }
}
