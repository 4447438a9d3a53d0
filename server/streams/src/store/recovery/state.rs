//! Reads the state files frame by frame, taking each frame from a copy in which it is intact.

use super::context::{Recovery, unintelligible};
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

/// A stream as far as its items were read.
#[derive(Default)]
struct Image {
    header: Option<Box<Header>>,
    replication: Replication,
    erasing: BTreeSet<u64>,
    subjects: Subjects,
    chunks: BTreeMap<u64, Box<Chunk>>,
    duplicates: Duplicates,
    consumers: BTreeMap<String, (Definition, Saved)>,
}

#[derive(Default)]
struct Loader {
    images: BTreeMap<u64, Image>,
    segments: Vec<(u64, u64)>,
    stream: u64,
    subject: String,
    /// For the next header.
    erasing: BTreeSet<u64>,
}

impl Loader {
    /// Returns whether the frame ends a checkpoint, or `None` if it does not decode.
    fn load_frame(&mut self, mut content: &[u8]) -> Option<bool> {
        while !content.is_empty() {
            let item;
            (item, content) = postcard::take_from_bytes(content).ok()?;
            let image = self.images.entry(self.stream).or_default();
            match item {
                Item::Stream(stream) => self.stream = stream,
                Item::Deleted => *image = Image::default(),
                Item::ClearSubjects => image.subjects = Subjects::default(),
                Item::Subject { number, shared, suffix, occurrences } => {
                    self.subject.truncate(self.subject.get(..shared)?.len());
                    self.subject.push_str(suffix);
                    let (name, occurrences) = (self.subject.as_str().into(), occurrences.into_owned());
                    image.subjects.set(number, Subject { name, occurrences });
                }
                Item::Chunk(key, None) => drop(image.chunks.remove(&key)),
                Item::Chunk(key, Some(summary)) => {
                    summary.bodies_at.and(summary.page_at)?;
                    image
                        .chunks
                        .insert(key, Box::new(Chunk { summary, is_sealed: true, ..Chunk::default() }));
                }
                Item::Replication(replication) => image.replication = replication.into_owned(),
                Item::Erasing(sequences) => self.erasing = sequences.into_owned(),
                Item::Ids(records) => image.duplicates.restore(records),
                Item::Consumer(name, definition, saved) => {
                    drop(image.consumers.insert(name.to_owned(), (definition, saved)));
                }
                Item::Header(header) => {
                    (header.ids..image.duplicates.count).for_each(|_| image.duplicates.forget_oldest());
                    image.header = Some(header);
                    image.erasing = std::mem::take(&mut self.erasing);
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
        let segments = &mut self.made.store.segments;
        for machine in self.made.machines.values_mut() {
            segments.apply(std::mem::take(&mut machine.messages.chunks.usage_changes));
        }
        segments.remove_unused();
        Ok(())
    }

    pub(super) fn state_files(&self) -> [FileName; 2] {
        STATE_KINDS.map(|kind| self.name(kind, self.root.state))
    }

    /// Returns the content of the frame at `offset`, and moves that past it.
    pub(super) fn read_state_frame(&mut self, offset: &mut u64) -> Result<Vec<u8>, String> {
        let (seed, [first, second]) =
            (frame::seed(self.root.salt(FileKind::State), self.root.state, *offset), self.state_files());
        let [one, other] = [first, second].map(|file| {
            let length = frame::length(seed, &self.read(file, *offset, HEAD_BYTES))?;
            let bytes = (length as u64 <= self.length(file)).then(|| self.read(file, *offset, length))?;
            Some((self.root.decrypt(file.number, seed, frame::read(seed, &bytes)?)?.into_owned(), length))
        });
        if one != other {
            self.find(format!("{first} and {second} differ: using the intact parts of each"));
            self.made.store.changed_since = Some(0);
        }
        let (content, length) = one
            .or(other)
            .ok_or_else(|| format!("neither {first} nor {second} can be read at byte {offset}"))?;
        *offset += length as u64;
        Ok(content)
    }

    fn read_items(&mut self) -> Result<(), String> {
        let (mut loader, mut offset, mut first_end, files) = (Loader::default(), 0, None, self.state_files());
        while offset < self.root.state_bytes {
            let (start, content) = (offset, self.read_state_frame(&mut offset)?);
            if loader.load_frame(&content).ok_or_else(|| unintelligible(files[0], start))? {
                offset = offset.next_multiple_of(BLOCK_BYTES as u64);
                first_end.get_or_insert(offset);
            }
        }
        // Checkpoints append only to two intact copies that hold no part of an interrupted checkpoint.
        if self.made.store.changed_since.is_none() && files.iter().all(|&file| self.length(file) == offset) {
            self.made.store.full_state_bytes = first_end.unwrap_or(0);
        }
        loader.segments.into_iter().for_each(|(number, bytes)| self.made.store.segments.add(number, bytes));
        for (stream, mut image) in loader.images {
            if let Some(header) = image.header.take() {
                self.restore(stream, *header, image).ok_or_else(|| unintelligible(files[0], 0))?;
            }
        }
        Ok(())
    }

    fn restore(&mut self, stream: u64, header: Header, mut image: Image) -> Option<()> {
        let (seed, is_valid) = (header.birth.seed, Command::Configure(&header.config).is_well_formed());
        let mut machine =
            is_valid.then(|| Machine::new(header.birth, &header.config, self.sizes.chunk_bytes).on_disk())?;
        machine.set_counters(header.counters);
        (machine.handover, machine.replication) = (header.handover, image.replication);
        (image.duplicates.seed, image.duplicates.unsaved) = (seed, 0);
        image.subjects.reindex(seed);
        machine.messages.erasing = image.erasing;
        (machine.duplicates, machine.messages.subjects) = (image.duplicates, image.subjects);
        (machine.saved_index, machine.messages.bytes) = (machine.counters.index, header.bytes);
        for (key, chunk) in image.chunks {
            machine.messages.count += u64::from(chunk.summary.live_rows);
            machine.messages.insert_chunk(key, chunk);
        }
        for (name, tally) in header.consumers {
            let (definition, saved) = image.consumers.remove(&name)?;
            let is_valid = Command::Define(definition.clone()).is_well_formed();
            let key = is_valid.then(|| machine.consumers.define(definition, true))?;
            machine.consumers.change(key, |consumer| {
                *consumer.committed_mut() = Progress::restore(saved);
                (consumer.backlog.tally, consumer.is_unsaved) = (tally, false);
            });
        }
        self.made.machines.insert(stream, machine);
        self.made.replicas.extend(header.replica.map(|replica| (stream, replica)));
        Some(())
    }
}
