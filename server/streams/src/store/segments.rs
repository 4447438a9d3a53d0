//! How much of each segment is live, and which segments to compact.

use crate::base::disk::FileKind;
use crate::index::chunks::UsageChanges;
use std::collections::{BTreeMap, BTreeSet};

pub const SEGMENT_KINDS: [FileKind; 2] = [FileKind::Segment, FileKind::Index];
/// Small segments are merged when there are more than this.
const SMALL_SEGMENTS_MAX: usize = 16;

#[derive(Clone, Copy, Debug, Default)]
pub struct Segment {
    pub bytes: u64,
    /// As of the time each stream was last saved.
    live: u64,
    /// The dead bytes that scrubs have overwritten since the start.
    pub scrubbed: u64,
}

#[derive(Debug, Default)]
pub struct Segments(pub BTreeMap<u64, Segment>);

impl Segments {
    pub fn add(&mut self, number: u64, bytes: u64) {
        self.0.entry(number).or_default().bytes = bytes;
    }

    pub fn apply(&mut self, changes: UsageChanges) {
        for (number, change) in changes {
            let segment = self.0.entry(number).or_default();
            segment.live = segment.live.strict_add_signed(change);
        }
    }

    pub fn remove_unused(&mut self) -> Vec<u64> {
        self.0.extract_if(.., |_, segment| segment.live == 0).map(|(number, _)| number).collect()
    }

    /// Mostly dead or small segments, the emptiest first, with up to about `bytes_max` live bytes.
    /// Segments up to the number `plain` are chosen too, so that their chunks get encrypted.
    pub fn to_compact(&self, bytes_max: u64, plain: u64) -> BTreeSet<u64> {
        let is_small = |segment: &Segment| segment.bytes < bytes_max / 32;
        let merges = self.0.values().filter(|segment| is_small(segment)).count() > SMALL_SEGMENTS_MAX;
        // While little is wasted, waiting is cheaper: the oldest segment of a stream at its limit empties
        // itself.
        let (bytes, live) =
            self.0.values().fold((0, 0), |sum, segment| (sum.0 + segment.bytes, sum.1 + segment.live));
        let reclaims = 4 * bytes > 5 * live;
        let is_candidate =
            |segment: &Segment| reclaims && 2 * segment.live < segment.bytes || merges && is_small(segment);
        let mut candidates: Vec<_> =
            self.0.iter().filter(|&(&number, segment)| number <= plain || is_candidate(segment)).collect();
        candidates.sort_by_key(|(_, segment)| segment.live * 1024 / segment.bytes.max(1));
        let mut total = 0;
        let fits = |(_, segment): &(&u64, &Segment)| {
            total += segment.live;
            total - segment.live < bytes_max
        };
        candidates.into_iter().take_while(fits).map(|(&number, _)| number).collect()
    }
}
