//! Converts the state of a format 1 volume.
//!
//! Indexes are converted in memory, and the next checkpoint writes them in the current format. Bodies stay
//! where they are. Until that checkpoint is durable every start converts again, so an upgrade can be
//! interrupted anywhere and needs no free space to start.

use super::context::{Recovery, undecodable};
use super::format1::{Counters, Extent, Part, Row, StreamState};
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

/// Adds a chunk from its format 1 index. Returns `None` if the index does not decode or has no live row.
fn convert_chunk(extent: &Extent, mut index: &[u8], messages: &mut Messages) -> Option<()> {
    let mut chunk = Box::<Chunk>::default();
    let mut entry = page::Entry::default();
    let mut subject = String::new();
    while !index.is_empty() {
        let (Row { sequence, time, flags, bytes, ttl_seconds, shared, suffix }, rest) =
            postcard::take_from_bytes(index).ok()?;
        subject.truncate(subject.get(..shared)?.len());
        subject.push_str(suffix);
        let sequence = entry.sequence + sequence;
        let time = entry.time.wrapping_add(time);
        let row = chunk.summary.rows;
        entry = page::Entry { sequence, time, subject: 0, flags, bytes, ttl_seconds };
        let is_live = extent.removed.get(row as usize / 64)? & bit(row.into()) == 0;
        if is_live {
            entry.subject = messages.subjects.intern(&subject);
            messages.add_to_totals(entry);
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
    if chunk.summary.live_rows == 0 {
        return None;
    }
    messages.insert_chunk(extent.sequences.start, chunk);
    Some(())
}

impl Recovery<'_> {
    pub(super) fn read_format1_state(&mut self) -> Result<(), String> {
        let [file, _] = self.state_files();
        let mut offset = 0;
        // Request the checkpoint that completes the upgrade.
        self.recovered.store.changed_since = Some(0);
        self.recovered.store.wal.bytes = self.sizes.checkpoint_bytes;
        loop {
            let start = offset;
            let content = self.read_state_frame(&mut offset)?;
            match postcard::from_bytes(&content).map_err(|_| undecodable(file, start))? {
                Part::Stream(saved) => {
                    let mut machine =
                        Machine::new(saved.birth.clone(), &saved.config, self.sizes.chunk_bytes);
                    for _ in 0..saved.id_frames {
                        machine.duplicates.restore(&self.read_state_frame(&mut offset)?);
                    }
                    self.convert(*saved, machine).ok_or_else(|| undecodable(file, start))?;
                }
                Part::End(segments) => {
                    for (number, (bytes, _live)) in segments {
                        self.recovered.store.segments.add(number, bytes);
                    }
                    return Ok(());
                }
            }
        }
    }

    /// Converts one stream. Returns `None` if one of its indexes is invalid.
    fn convert(&mut self, saved: StreamState, mut machine: Machine) -> Option<()> {
        let Counters { index, last, last_time, last_id, stepped, positions, mut lost, releasing } =
            saved.counters;
        for extent in saved.chunks {
            match self.read_format1_index(&extent, &machine.config.name) {
                Some(rows) => convert_chunk(&extent, &rows, &mut machine.messages)?,
                None => lost.push(extent.sequences),
            }
        }
        let stream = saved.stream;
        machine.set_counters(state::Counters {
            index,
            last,
            last_time,
            last_id,
            stepped,
            positions,
            lost,
            copied: Vec::new(),
        });
        // An interest stream finds its acknowledged messages itself after each start.
        if machine.config.retention == Retention::WorkQueue {
            self.format1.releasing.insert(stream, releasing);
        }
        self.recovered.machines.insert(stream, machine);
        for (definition, update) in saved.consumers {
            let name = definition.config().name;
            self.format1.versions.entry(stream).or_default().insert(name.clone(), update.version);
            self.apply(stream, last_time, &Command::Define(definition));
            self.apply(stream, last_time, &Command::Progress(&name, update.into()));
        }
        Some(())
    }

    /// Reads a chunk's index from the index file, or else from the segment. Returns `None` if both are
    /// damaged.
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
            Some(_) => self.report(format!("{index} is damaged: the copy in {segment} is used")),
            None => self.report_damage(format!(
                "stream {stream:?} has lost messages: neither {index} nor its segment can be read"
            )),
        }
        copy
    }

    /// Removes the acknowledged messages that work queues still hold. Call this after the last format 1
    /// flush.
    pub(super) fn leave_format1(&mut self) {
        for (stream, sequences) in std::mem::take(&mut self.format1.releasing) {
            let time = self.recovered.machines[&stream].counters.last_time;
            self.apply(stream, time, &Command::Release(sequences.iter().collect()));
        }
    }
}
