//! Reads the state files frame by frame, taking each frame from a copy in which it is intact.

use super::context::{Recovery, undecodable};
use crate::base::disk::{BLOCK_BYTES, FileKind, FileName};
use crate::base::frame::{self, HEAD_BYTES};
use crate::base::members::Replication;
use crate::consumer::progress::{Progress, Saved};
use crate::consumer::state::Definition;
use crate::index::chunk::Chunk;
use crate::index::duplicates::Duplicates;
use crate::index::subjects::{Subject, Subjects};
use crate::machine::command::Command;
use crate::machine::state::Machine;
use crate::store::checkpoint::STATE_KINDS;
use crate::store::state::{Header, Item};
use std::collections::{BTreeMap, BTreeSet};

/// A stream's state according to the items read so far.
#[derive(Default)]
struct PartialStream {
    header: Option<Box<Header>>,
    replication: Replication,
    erasing: BTreeSet<u64>,
    subjects: Subjects,
    has_named_rows: bool,
    chunks: BTreeMap<u64, Box<Chunk>>,
    duplicates: Duplicates,
    consumers: BTreeMap<String, (Definition, Saved)>,
}

#[derive(Default)]
struct Loader {
    streams: BTreeMap<u64, PartialStream>,
    /// The number and length of each segment.
    segments: Vec<(u64, u64)>,
    /// The stream that the next items belong to.
    stream: u64,
    /// The name in the last subject item.
    subject: String,
    /// The erased sequences that belong to the next header.
    erasing: BTreeSet<u64>,
}

impl Loader {
    /// Returns whether the frame ends a checkpoint, or `None` if it does not decode.
    fn load_frame(&mut self, mut content: &[u8]) -> Option<bool> {
        while !content.is_empty() {
            let (item, rest) = postcard::take_from_bytes(content).ok()?;
            content = rest;
            let partial = self.streams.entry(self.stream).or_default();
            match item {
                Item::Stream(stream) => self.stream = stream,
                Item::Deleted => *partial = PartialStream::default(),
                Item::ClearSubjects => partial.subjects = Subjects::default(),
                Item::Subject { number, shared, suffix, occurrences } => {
                    self.subject.truncate(self.subject.get(..shared)?.len());
                    self.subject.push_str(suffix);
                    let name = self.subject.as_str().into();
                    let occurrences = occurrences.into_owned();
                    partial.subjects.set(number, Subject { name, occurrences });
                }
                Item::Chunk(key, None) => {
                    partial.chunks.remove(&key);
                }
                Item::Chunk(key, Some(summary)) => {
                    if summary.bodies_at.is_none() || summary.page_at.is_none() {
                        return None;
                    }
                    partial
                        .chunks
                        .insert(key, Box::new(Chunk { summary, is_sealed: true, ..Chunk::default() }));
                }
                Item::Replication(replication) => partial.replication = replication.into_owned(),
                Item::Erasing(sequences) => self.erasing = sequences.into_owned(),
                Item::NamedRows => partial.has_named_rows = true,
                Item::Ids(records) => partial.duplicates.restore(records),
                Item::Consumer(name, definition, saved) => {
                    partial.consumers.insert(name.to_owned(), (definition, saved));
                }
                Item::Header(header) => {
                    for _ in header.ids..partial.duplicates.count {
                        partial.duplicates.forget_oldest();
                    }
                    partial.header = Some(header);
                    partial.erasing = std::mem::take(&mut self.erasing);
                }
                Item::End(segments) => {
                    self.segments.extend(segments);
                    return Some(true);
                }
            }
        }
        Some(false)
    }
}

impl Recovery<'_> {
    pub(super) fn read_state(&mut self) -> Result<(), String> {
        if self.root.has_format1_state() {
            self.read_format1_state()?;
        } else {
            self.read_items()?;
        }
        let segments = &mut self.recovered.store.segments;
        for machine in self.recovered.machines.values_mut() {
            segments.apply(std::mem::take(&mut machine.messages.chunks.usage_changes));
        }
        segments.remove_unused();
        Ok(())
    }

    pub(super) fn state_files(&self) -> [FileName; 2] {
        STATE_KINDS.map(|kind| self.name(kind, self.root.state))
    }

    /// Returns the content of the frame at `offset`, and advances `offset` past the frame.
    pub(super) fn read_state_frame(&mut self, offset: &mut u64) -> Result<Vec<u8>, String> {
        let seed = frame::seed(self.root.salt(FileKind::State), self.root.state, *offset);
        let [first, second] = self.state_files();
        let [one, other] = [first, second].map(|file| {
            let length = frame::length(seed, &self.read(file, *offset, HEAD_BYTES))?;
            if length as u64 > self.length(file) {
                return None;
            }
            let bytes = self.read(file, *offset, length);
            let content = self.root.decrypt(file.number, seed, frame::read(seed, &bytes)?)?;
            Some((content.into_owned(), length))
        });
        if one != other {
            self.report(format!("{first} and {second} differ: using the intact parts of each"));
            self.recovered.store.changed_since = Some(0);
        }
        let (content, length) = one
            .or(other)
            .ok_or_else(|| format!("neither {first} nor {second} can be read at byte {offset}"))?;
        *offset += length as u64;
        Ok(content)
    }

    fn read_items(&mut self) -> Result<(), String> {
        let files = self.state_files();
        let mut loader = Loader::default();
        let mut offset = 0;
        // The end of the first checkpoint, which is the full one.
        let mut first_end = None;
        while offset < self.root.state_bytes {
            let start = offset;
            let content = self.read_state_frame(&mut offset)?;
            let ends_checkpoint = loader.load_frame(&content).ok_or_else(|| undecodable(files[0], start))?;
            if ends_checkpoint {
                offset = offset.next_multiple_of(BLOCK_BYTES as u64);
                first_end.get_or_insert(offset);
            }
        }
        // Checkpoints append only to two intact copies that hold no part of an interrupted checkpoint.
        if self.recovered.store.changed_since.is_none()
            && files.iter().all(|&file| self.length(file) == offset)
        {
            self.recovered.store.full_state_bytes = first_end.unwrap_or(0);
        }
        for (number, bytes) in loader.segments {
            self.recovered.store.segments.add(number, bytes);
        }
        for (stream, mut partial) in loader.streams {
            if let Some(header) = partial.header.take() {
                self.restore(stream, *header, partial).ok_or_else(|| undecodable(files[0], 0))?;
            }
        }
        Ok(())
    }

    /// Builds a stream's state machine. Returns `None` if its items are invalid.
    fn restore(&mut self, stream: u64, header: Header, mut partial: PartialStream) -> Option<()> {
        let seed = header.birth.seed;
        if !Command::Configure(&header.config).is_well_formed() {
            return None;
        }
        let mut machine = Machine::new(header.birth, &header.config, self.sizes.chunk_bytes).on_disk();
        machine.set_counters(header.counters);
        machine.handover = header.handover;
        machine.replication = partial.replication;
        partial.duplicates.seed = seed;
        partial.duplicates.unsaved = 0;
        partial.subjects.reindex(seed);
        machine.messages.erasing = partial.erasing;
        machine.duplicates = partial.duplicates;
        machine.messages.subjects = partial.subjects;
        if partial.has_named_rows {
            machine.messages.use_named_rows(seed, None);
        }
        machine.saved_index = machine.counters.index;
        machine.messages.bytes = header.bytes;
        for (key, chunk) in partial.chunks {
            machine.messages.count += u64::from(chunk.summary.live_rows);
            machine.messages.insert_chunk(key, chunk);
        }
        for (name, tally) in header.consumers {
            let (definition, saved) = partial.consumers.remove(&name)?;
            if !Command::Define(definition.clone()).is_well_formed() {
                return None;
            }
            let key = machine.consumers.define(definition, true);
            machine.consumers.change(key, |consumer| {
                *consumer.committed_mut() = Progress::restore(saved);
                consumer.backlog.tally = tally;
                consumer.is_unsaved = false;
            });
        }
        self.recovered.machines.insert(stream, machine);
        if let Some(replica) = header.replica {
            self.recovered.replicas.insert(stream, replica);
        }
        Some(())
    }
}
