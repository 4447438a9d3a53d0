//! A picture of each stream of a volume, taken between two of its entries, and the files that hold them.

use super::background_io::{Content, Script};
use super::disk::{FileKind, FileName};
use super::flush::Mark;
use super::frame::{self, HEAD_BYTES, Place};
use super::root::Root;
use crate::budget::Budget;
use crate::consumer::progress::Update;
use crate::consumer::state::Definition;
use crate::index::chunk::{Chunk, Removed};
use crate::machine::command::Birth;
use crate::machine::state::{Counters, Machine};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// With more segments than this that are small, those are merged.
const SMALL_SEGMENTS_MAX: usize = 16;

/// A chunk on disk.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Extent {
    pub stream: u64,
    pub key: u64,
    pub sequences: Range<u64>,
    pub place: Place,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Picture {
    pub stream: u64,
    pub birth: Birth,
    pub config: String,
    pub counters: Counters,
    pub chunks: Vec<(Extent, Removed)>,
    pub consumers: Vec<(Definition, Update)>,
    /// Frames of message ids that follow it.
    pub pages: usize,
}

/// The frames of a state file.
#[derive(Debug, Serialize, Deserialize)]
pub enum Part {
    Stream(Box<Picture>),
    End(BTreeMap<u64, Segment>),
}

/// Its length, and how much of that is messages that are still there.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Segment {
    bytes: u64,
    live: u64,
}

/// What a state names.
#[derive(Debug, Default)]
pub struct Layout {
    pub extents: Vec<Extent>,
    pub segments: BTreeMap<u64, Segment>,
    pub state_bytes: u64,
}

#[derive(Debug, Default)]
pub struct Checkpoint {
    pub number: u64,
    /// Every picture has all flushes up to this one.
    pub mark: Mark,
    root: Root,
    segment: Content,
    index: Content,
    state: Content,
    pub layout: Layout,

    /// The chunks that it writes, and their versions.
    pub fresh: Vec<(Extent, u64)>,
}

pub const SEGMENT_KINDS: [FileKind; 2] = [FileKind::Segment, FileKind::Index];
pub const STATE_KINDS: [FileKind; 2] = [FileKind::State, FileKind::StateCopy];

impl Checkpoint {
    pub fn new(root: &Root, number: u64, mark: Mark) -> Checkpoint {
        Checkpoint { number, mark, root: root.clone(), ..Checkpoint::default() }
    }

    pub fn add(&mut self, stream: u64, machine: &mut Machine, budget: &mut Budget) {
        let chunks = machine
            .messages
            .chunks
            .all()
            .iter()
            .map(|(&key, chunk)| (self.add_chunk(stream, key, chunk), chunk.removed()))
            .collect();
        let logged = machine.consumers.all.iter_mut().filter(|(_, consumer)| consumer.is_logged);
        let consumers =
            logged.map(|(_, consumer)| (consumer.definition.clone(), consumer.progress.save())).collect();
        let (birth, config, counters, pages) = (
            machine.birth.clone(),
            machine.config_text.clone(),
            machine.counters.clone(),
            machine.duplicates.save(),
        );
        let picture = frame::encode(&Part::Stream(Box::new(Picture {
            stream,
            birth,
            config,
            counters,
            chunks,
            consumers,
            pages: pages.len(),
        })));
        budget.charge(picture.len() / 8);
        [Arc::new(picture)].into_iter().chain(pages).for_each(|piece| self.add_to_state(piece));
    }

    fn add_to_state(&mut self, piece: Arc<Vec<u8>>) {
        self.state
            .push(piece, Some(frame::seed(self.root.salt(FileKind::State), self.number, self.state.bytes)));
    }

    fn add_chunk(&mut self, stream: u64, key: u64, chunk: &Chunk) -> Extent {
        let place = chunk.place.unwrap_or(Place {
            segment: self.number,
            offset: self.segment.bytes,
            bytes: chunk.bytes(),
            index_offset: self.index.bytes,
            index_bytes: HEAD_BYTES + chunk.index.len(),
        });
        let extent = Extent {
            stream,
            key,
            sequences: chunk.entry(0).sequence..chunk.entry(chunk.slots() - 1).sequence + 1,
            place,
        };
        if chunk.place.is_none() {
            let seed = Some(frame::seed(self.root.salt(FileKind::Index), place.segment, place.index_offset));
            self.segment.push(chunk.bodies.clone().expect("what is not on disk is in memory"), None);
            self.segment.push(Arc::clone(&chunk.index), seed);
            self.index.push(Arc::clone(&chunk.index), seed);
            self.fresh.push((extent.clone(), chunk.version));
        }
        self.layout.segments.entry(place.segment).or_default().live +=
            (chunk.live_bytes + place.index_bytes * chunk.count / chunk.slots()) as u64;
        self.layout.extents.push(extent.clone());
        extent
    }

    pub fn files(&self) -> impl Iterator<Item = FileName> {
        SEGMENT_KINDS.into_iter().chain(STATE_KINDS).map(|kind| kind.named(self.root.volume, self.number))
    }

    /// All pictures are there: what writes them.
    pub fn script(&mut self, before: &Layout) -> Script {
        for (number, segment) in &mut self.layout.segments {
            segment.bytes = before.segments.get(number).map_or(self.segment.bytes, |old| old.bytes);
        }
        self.add_to_state(Arc::new(frame::encode(&Part::End(self.layout.segments.clone()))));
        self.layout.state_bytes = self.state.bytes;
        let [segment, index, state] =
            [&mut self.segment, &mut self.index, &mut self.state].map(std::mem::take);
        Script::making(self.files().zip([segment, index, state.clone(), state]))
    }
}

impl Layout {
    /// The chunks of segments that are mostly dead, or small, the emptiest first, up to about so many bytes.
    pub fn to_relocate(&self, bytes_max: u64) -> Vec<Extent> {
        let is_small = |segment: &&Segment| segment.bytes < bytes_max / 32;
        let merges = self.segments.values().filter(is_small).count() > SMALL_SEGMENTS_MAX;
        let is_wasteful =
            |(_, segment): &(&u64, &Segment)| 2 * segment.live < segment.bytes || merges && is_small(segment);
        let mut wasteful: Vec<(&u64, &Segment)> = self.segments.iter().filter(is_wasteful).collect();
        wasteful.sort_by_key(|(_, segment)| segment.live * 1024 / segment.bytes);
        let (mut chosen, mut bytes) = (std::collections::BTreeSet::new(), 0);
        for (number, segment) in wasteful {
            if bytes < bytes_max {
                chosen.insert(number);
            }
            bytes += segment.live;
        }
        self.extents.iter().filter(|extent| chosen.contains(&extent.place.segment)).cloned().collect()
    }
}
