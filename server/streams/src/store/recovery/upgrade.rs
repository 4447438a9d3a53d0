//! Converts the state of a format 1 volume.
//!
//! Indexes are converted in memory, and the next checkpoint writes them in the current format. Bodies stay
//! where they are. Until that checkpoint is durable every start converts again, so an upgrade can be
//! interrupted anywhere and needs no free space to start.

use super::context::{Recovery, unintelligible};
use super::format1::{Counters, Extent, Part, Picture, Row};
use crate::base::frame;
use crate::config::stream::Retention;
use crate::index::chunk::{BodiesPlace, Chunk, Encoding};
use crate::index::messages::Messages;
use crate::index::page;
use crate::index::sequences::bit;
use crate::machine::command::Command;
use crate::machine::state::{self, Machine};
use crate::store::pages;
use crate::store::segments::SEGMENT_KINDS;

fn convert_chunk(extent: &Extent, mut index: &[u8], messages: &mut Messages) -> Option<()> {
    let (mut chunk, mut entry, mut subject) =
        (Box::<Chunk>::default(), page::Entry::default(), String::new());
    while !index.is_empty() {
        let (Row { sequence, time, flags, bytes, ttl_seconds, shared, suffix }, rest) =
            postcard::take_from_bytes(index).ok()?;
        subject.truncate(subject.get(..shared)?.len());
        subject.push_str(suffix);
        let (sequence, time, row) =
            (entry.sequence + sequence, entry.time.wrapping_add(time), chunk.summary.rows);
        entry = page::Entry { sequence, time, subject: 0, flags, bytes, ttl_seconds };
        if extent.removed.get(row as usize / 64)? & bit(row.into()) == 0 {
            entry.subject = messages.subjects.intern(&subject);
            messages.count_in(entry);
            chunk.push_row(entry);
        } else {
            chunk.push_row(entry);
            chunk.remove(row as usize);
        }
        index = rest;
    }
    chunk.summary.bodies_at =
        Some(BodiesPlace { segment: extent.segment, offset: extent.offset, encoding: Encoding::Plain });
    chunk.seal();
    (chunk.summary.live_rows > 0).then(|| messages.insert_chunk(extent.sequences.start, chunk))
}

impl Recovery<'_> {
    pub(super) fn read_format1_state(&mut self) -> Result<(), String> {
        let (mut offset, [file, _]) = (0, self.state_files());
        // Asks for the checkpoint that completes the upgrade.
        (self.made.store.changed_since, self.made.store.wal.bytes) = (Some(0), self.sizes.checkpoint_bytes);
        loop {
            let (start, content) = (offset, self.read_state_frame(&mut offset)?);
            match postcard::from_bytes(&content).map_err(|_| unintelligible(file, start))? {
                Part::Stream(picture) => {
                    let mut machine =
                        Machine::new(picture.birth.clone(), &picture.config, self.sizes.chunk_bytes);
                    for _ in 0..picture.id_frames {
                        machine.duplicates.restore(&self.read_state_frame(&mut offset)?);
                    }
                    self.convert(*picture, machine).ok_or_else(|| unintelligible(file, start))?;
                }
                Part::End(segments) => {
                    segments
                        .into_iter()
                        .for_each(|(number, (bytes, _))| self.made.store.segments.add(number, bytes));
                    return Ok(());
                }
            }
        }
    }

    fn convert(&mut self, picture: Picture, mut machine: Machine) -> Option<()> {
        let Counters { index, last, last_time, last_id, stepped, positions, mut lost, releasing } =
            picture.counters;
        for extent in picture.chunks {
            match self.read_format1_index(&extent, &machine.config.name) {
                Some(rows) => convert_chunk(&extent, &rows, &mut machine.messages)?,
                None => lost.push(extent.sequences),
            }
        }
        let (stream, copied) = (picture.stream, Vec::new());
        machine.set_counters(state::Counters {
            index,
            last,
            last_time,
            last_id,
            stepped,
            positions,
            lost,
            copied,
        });
        // An interest stream finds such messages itself after each start.
        if machine.config.retention == Retention::WorkQueue {
            self.format1.releasing.insert(stream, releasing);
        }
        self.made.machines.insert(stream, machine);
        for (definition, update) in picture.consumers {
            let name = definition.config().name;
            self.format1.versions.entry(stream).or_default().insert(name.clone(), update.version);
            self.apply(stream, last_time, &Command::Define(definition));
            self.apply(stream, last_time, &Command::Progress(&name, update.into()));
        }
        Some(())
    }

    fn read_format1_index(&mut self, extent: &Extent, stream: &str) -> Option<Vec<u8>> {
        let [segment, index] = SEGMENT_KINDS.map(|kind| self.name(kind, extent.segment));
        let seed = pages::seed(&self.root, extent.segment, extent.index_offset);
        let mut read = |file, offset| {
            frame::read(seed, &self.read(file, offset, extent.index_bytes)).map(<[u8]>::to_vec)
        };
        if let Some(rows) = read(index, extent.index_offset) {
            return Some(rows);
        }
        let copy = read(segment, extent.offset + extent.bytes);
        match copy {
            Some(_) => self.find(format!("{index} is damaged: the copy in {segment} is used")),
            None => self.damage(format!(
                "stream {stream:?} has lost messages: neither {index} nor its segment can be read"
            )),
        }
        copy
    }

    /// Call this after the last format 1 flush.
    pub(super) fn leave_format1(&mut self) {
        for (stream, sequences) in std::mem::take(&mut self.format1.releasing) {
            let time = self.made.machines[&stream].counters.last_time;
            self.apply(stream, time, &Command::Release(sequences.iter().collect()));
        }
    }
}
