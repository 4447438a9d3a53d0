//! From the files of a volume to its streams: the last checkpoint, then the log. No body is read.

use super::checkpoint::{Checkpoint, Extent, Part, Picture, SEGMENT_KINDS, STATE_KINDS};
use super::disk::{Action, BLOCK_BYTES, FileKind, FileName, Files};
use super::flush::{self, Entry, Header, Mark};
use super::frame::{self, HEAD_BYTES};
use super::root::{Root, list, run};
use super::volume::Volume;
use crate::budget::Budget;
use crate::host::StreamId;
use crate::machine::command::{self, Command};
use crate::machine::state::Machine;
use crate::peer_message::Listing;
use crate::settings::Sizes;
use std::collections::BTreeMap;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    /// What is believed is made durable. A damaged volume is not touched, and is read-only.
    Serve,
    /// Nothing is written, and the bodies are read too.
    Check,
    /// What is damaged is given up and recorded as lost.
    Repair,
}

#[derive(Debug)]
pub struct Recovered {
    pub(crate) store: Volume,
    pub(crate) machines: BTreeMap<u64, Machine>,
    /// What is wrong, for the operator.
    pub findings: Vec<String>,
}

impl Recovered {
    pub fn volume(&self) -> u16 {
        self.store.root.volume
    }

    pub fn is_damaged(&self) -> bool {
        self.store.has_failed
    }

    pub fn listings(&self) -> Vec<Listing> {
        let listing = |(&number, machine): (&u64, &Machine)| {
            Listing::new(StreamId { volume: self.volume(), number }, &machine.birth.account, &machine.config)
        };
        self.machines.iter().map(listing).collect()
    }
}

/// A whole flush that the checkpoint does not have.
struct Found {
    header: Header,
    file: usize,
    offset: u64,
    bytes: usize,
}

struct Recovery<'a> {
    files: &'a mut dyn Files,
    lengths: BTreeMap<FileName, u64>,
    sizes: Sizes,
    mode: Mode,
    root: Root,
    made: Recovered,
}

/// The error says why the volume cannot be served at all.
pub fn recover(files: &mut dyn Files, mut root: Root, sizes: Sizes, mode: Mode) -> Result<Recovered, String> {
    let lengths = list(files)?.into_iter().filter(|(name, _)| name.volume == root.volume).collect();
    let findings = std::mem::take(&mut root.findings);
    let made = Recovered { store: Volume::new(root.clone()), machines: BTreeMap::new(), findings };
    let mut recovery = Recovery { files, lengths, sizes, mode, root, made };
    recovery.read_state()?;
    let (found, durable) = recovery.scan()?;
    let unsynced = recovery.replay(&found, durable)?;
    recovery.look_at_bodies();
    match (mode, recovery.made.is_damaged()) {
        (Mode::Check, _) | (Mode::Serve, true) => {}
        (Mode::Repair, true) => {
            recovery.begin_anew(found.keys().next_back().map_or(0, |mark| mark.number).max(durable))?;
        }
        (Mode::Serve | Mode::Repair, false) => recovery.resume(unsynced)?,
    }
    Ok(recovery.made)
}

impl Recovery<'_> {
    fn name(&self, kind: FileKind, number: u64) -> FileName {
        kind.named(self.root.volume, number)
    }

    /// What cannot be read is like what is damaged.
    fn read(&mut self, file: FileName, offset: u64, bytes: usize) -> Vec<u8> {
        let bytes =
            bytes.min(self.lengths.get(&file).map_or(0, |length| length.saturating_sub(offset)) as usize);
        if bytes == 0 {
            Vec::new()
        } else {
            self.files.run(file, Action::Read { offset, bytes }).unwrap_or_default()
        }
    }

    fn find(&mut self, words: String) {
        if self.made.findings.last() != Some(&words) {
            self.made.findings.push(words);
        }
    }

    fn damage(&mut self, words: String) {
        self.made.store.has_failed = true;
        self.find(words);
    }

    fn read_state(&mut self) -> Result<(), String> {
        let (number, salt) = (self.root.state, self.root.salt(FileKind::State));
        if number == 0 {
            return Ok(());
        }
        let [first, second] = STATE_KINDS.map(|kind| self.name(kind, number));
        let copies = [first, second].map(|file| self.read(file, 0, usize::MAX));
        if copies[0] != copies[1] {
            self.find(format!("{first} and {second} differ: using the intact parts of each"));
            self.made.store.changed_since = Some(0);
        }
        let mut offset = 0;
        let mut next = || {
            let whole = copies
                .iter()
                .find_map(|copy| frame::read(frame::seed(salt, number, offset as u64), copy.get(offset..)?));
            let content =
                whole.ok_or_else(|| format!("neither {first} nor {second} can be read at byte {offset}"))?;
            offset += HEAD_BYTES + content.len();
            Ok::<&[u8], String>(content)
        };
        self.made.store.layout.segments = loop {
            match postcard::from_bytes(next()?).map_err(|error| format!("{first}: {error}"))? {
                Part::End(segments) => break segments,
                Part::Stream(picture) => {
                    let (stream, pages) = (picture.stream, picture.pages);
                    let mut machine = self.restore(*picture);
                    for _ in 0..pages {
                        machine.duplicates.restore(next()?);
                    }
                    self.made.machines.insert(stream, machine);
                }
            }
        };
        self.made.store.layout.state_bytes = offset as u64;
        Ok(())
    }

    fn restore(&mut self, picture: Picture) -> Machine {
        let mut machine = Machine::new(picture.birth, &picture.config, self.sizes.chunk_bytes);
        machine.counters = picture.counters;
        for (extent, removed) in picture.chunks {
            let index = self.read_index(&extent);
            if index.is_some_and(|index| {
                machine.messages.restore(extent.key, extent.place, &index[HEAD_BYTES..], &removed).is_ok()
            }) {
                self.made.store.layout.extents.push(extent);
            } else {
                let (name, file) = (&machine.config.name, self.name(FileKind::Index, extent.place.segment));
                self.damage(format!(
                    "stream {name:?} has lost messages: neither {file} nor its segment can be read"
                ));
                machine.counters.lost.push(extent.sequences);
            }
        }
        for (definition, update) in picture.consumers {
            let key = machine.consumers.define(definition, true);
            machine.restore_progress(key, &update);
        }
        machine
    }

    fn read_index(&mut self, extent: &Extent) -> Option<Vec<u8>> {
        let (place, [segment, index]) =
            (extent.place, SEGMENT_KINDS.map(|kind| self.name(kind, extent.place.segment)));
        let seed = frame::seed(self.root.salt(FileKind::Index), place.segment, place.index_offset);
        let mut read = |file, offset| {
            Some(self.read(file, offset, place.index_bytes))
                .filter(|bytes| frame::read(seed, bytes).is_some())
        };
        if let Some(bytes) = read(index, place.index_offset) {
            return Some(bytes);
        }
        let copy = read(segment, place.offset + place.bytes as u64)?;
        self.find(format!("{index} is damaged: the copy in {segment} is used"));
        self.made.store.relocating.push(extent.clone());
        Some(copy)
    }

    /// Looks at every block of the log. Returns its flushes, and up to which it is known to have been synced.
    fn scan(&mut self) -> Result<(BTreeMap<Mark, Found>, u64), String> {
        let (mut found, mut durable, salt) =
            (BTreeMap::new(), self.root.durable, self.root.salt(FileKind::Wal));
        // With one that was being made.
        for file in 0..=self.root.wal.len() {
            let (name, length) = (self.name(FileKind::Wal, file as u64), self.root.wal.get(file).copied());
            let content = self.read(name, 0, length.map_or(usize::MAX, |length| length as usize));
            if let Some(length) = length.filter(|&length| length != content.len() as u64) {
                self.damage(format!("{name} has {length} bytes, of which {} can be read", content.len()));
            }
            let mut offset = 0;
            while let Some(rest) = content.get(offset as usize..) {
                let flush = flush::read(frame::seed(salt, file as u64, offset), rest);
                if let Some((header, _, bytes)) =
                    flush.filter(|(header, ..)| header.mark.number > self.root.checkpointed.number)
                {
                    if length.is_none() || header.mark.term > self.root.term {
                        return Err(format!("{name} is newer than both roots of its volume"));
                    }
                    durable = durable.max(header.durable);
                    found.insert(header.mark, Found { header, file, offset, bytes });
                }
                offset += flush.map_or(BLOCK_BYTES, |(.., bytes)| bytes) as u64;
            }
        }
        Ok((found, durable))
    }

    /// Follows the flushes from the checkpoint on. Where they end before `durable`, one is damaged; later, it
    /// was torn, whatever lies beyond. Returns the writes of those that may not be synced.
    fn replay(
        &mut self,
        found: &BTreeMap<Mark, Found>,
        durable: u64,
    ) -> Result<Vec<(FileName, Action)>, String> {
        let (mut last, mut unsynced) = (self.root.checkpointed, Vec::new());
        self.made.store.wal.lasts = vec![0; self.root.wal.len()];
        let numbered = |number| {
            found
                .range(Mark { number, term: 0 }..Mark { number: number + 1, term: 0 })
                .rev()
                .map(|(_, flush)| flush)
        };
        loop {
            let mut next = numbered(last.number + 1).find(|flush| flush.header.previous_term == last.term);
            if next.is_none() && last.number < durable {
                let (volume, number) = (self.root.volume, last.number + 1);
                self.damage(format!(
                    "flush {number} of volume {volume} is damaged: its log was synced up to {durable}"
                ));
                let mut later = found.keys().filter(|mark| {
                    mark.number > last.number && mark.term >= last.term && self.mode == Mode::Repair
                });
                next = later.next().and_then(|mark| numbered(mark.number).next());
            }
            let Some(&Found { header, file, offset, bytes }) = next else { break };
            let name = self.name(FileKind::Wal, file as u64);
            let content = self.read(name, offset, bytes);
            let flush =
                flush::read(frame::seed(self.root.salt(FileKind::Wal), file as u64, offset), &content);
            let (_, entries, _) = flush.ok_or_else(|| format!("{name} changed during recovery"))?;
            flush::entries(entries).for_each(|entry| self.apply(entry));
            let wal = &mut self.made.store.wal;
            (wal.lasts[file], wal.at, wal.bytes) =
                (header.mark.number, Some((file, offset + bytes as u64)), wal.bytes + bytes as u64);
            if header.mark.number > durable {
                unsynced.push((name, Action::Write { offset, bytes: content, sync: false }));
            }
            last = header.mark;
        }
        (self.made.store.wal.written, self.made.store.wal.durable) = (last, last.number);
        Ok(unsynced)
    }

    fn apply(&mut self, entry: Entry<'_>) {
        if entry.index == 1
            && let ((_, Command::Create(birth, config)), _) = command::read(entry.commands)
        {
            self.made
                .machines
                .entry(entry.stream)
                .or_insert_with(|| Machine::new(birth, config, self.sizes.chunk_bytes));
        }
        // The checkpoint is later than the entry: it has it, or its stream was deleted by then.
        let Some(machine) =
            self.made.machines.get_mut(&entry.stream).filter(|machine| entry.index > machine.counters.index)
        else {
            return;
        };
        if (entry.index - 1, entry.anchor) != (machine.counters.index, machine.counters.last) {
            let (name, last, anchor) = (&machine.config.name, machine.counters.last, entry.anchor);
            let words =
                format!("stream {name:?} has lost writes: its last sequence is {last}, expected {anchor}");
            if self.mode != Mode::Repair {
                return if self.made.is_damaged() {
                } else {
                    self.damage(words);
                };
            }
            machine.counters.lost.extend((last < anchor).then_some(last + 1..anchor + 1));
            (machine.counters.index, machine.counters.last) = (entry.index - 1, last.max(anchor));
            self.made.store.has_failed = true;
            self.made.findings.push(words);
        }
        let mut rest = entry.commands;
        while !rest.is_empty() {
            let ((time, command), more) = command::read(rest);
            assert!(
                machine.apply(time, &command, &mut Budget::unbounded()).is_ready(),
                "it has all the time it needs"
            );
            (rest, machine.counters.index, self.made.store.changed_since) = (more, entry.index, Some(0));
        }
        if machine.is_deleted {
            self.made.machines.remove(&entry.stream);
        }
    }

    /// Finds the messages whose segment is too short; a check, all that are damaged.
    fn look_at_bodies(&mut self) {
        for Extent { stream, key, place, .. } in self.made.store.layout.extents.clone() {
            let file = self.name(FileKind::Segment, place.segment);
            if self.mode != Mode::Check
                && self.lengths.get(&file).is_some_and(|&length| length >= place.offset + place.bytes as u64)
            {
                continue;
            }
            let bodies = self.read(file, place.offset, place.bytes);
            let Some(Machine { messages, config, .. }) = self.made.machines.get_mut(&stream) else {
                continue;
            };
            let lost = messages.loaded(key, place, bodies, &mut Budget::unbounded());
            messages.evict(key, place);
            if lost > 0 {
                let words = format!("stream {:?} has messages that cannot be read in {file}", config.name);
                self.find(words);
            }
        }
    }

    /// What a killed process has left in a cache is shown from now on, so it must outlast a loss of power. It
    /// is written again: after a failed sync the kernel may take it for written.
    fn resume(&mut self, unsynced: Vec<(FileName, Action)>) -> Result<(), String> {
        let mut writes = unsynced.into_iter().peekable();
        while let Some((file, write)) = writes.next() {
            run(self.files, file, write)?;
            if writes.peek().is_none_or(|&(next, _)| next != file) {
                run(self.files, file, Action::Sync)?;
            }
        }
        let store = &mut self.made.store;
        (store.root.term, store.root.durable) = (store.root.term + 1, store.wal.durable);
        store.root.commit(self.files)?;
        store.relocating.extend(store.layout.to_relocate(self.sizes.checkpoint_bytes));
        for &file in self.lengths.keys() {
            // One beyond the last may have been begun. Any further one is not ours to judge.
            let (is_named, next) = match file.kind {
                FileKind::Root => (file.number < 2, 0),
                FileKind::Wal => (file.number < store.root.wal.len() as u64, store.root.wal.len() as u64),
                FileKind::State | FileKind::StateCopy => {
                    (file.number == store.root.state, store.root.state + 1)
                }
                FileKind::Segment | FileKind::Index => {
                    (store.layout.segments.contains_key(&file.number), store.root.state + 1)
                }
            };
            match (is_named, file.number <= next) {
                (true, _) => {}
                (false, true) => store.tidying.push_back((file, Action::Remove)),
                (false, false) => {
                    self.made.findings.push(format!("{file} is not part of the store and is ignored"));
                }
            }
        }
        Ok(())
    }

    /// Writes what could be recovered as a checkpoint that is later than every flush, and drops the log.
    fn begin_anew(&mut self, last_flush: u64) -> Result<(), String> {
        let Recovered { store, machines, .. } = &mut self.made;
        let mark = Mark { number: last_flush.max(store.wal.written.number) + 1, term: store.root.term + 1 };
        let mut checkpoint = Checkpoint::new(&store.root, store.root.state + 1, mark);
        machines
            .iter_mut()
            .for_each(|(&stream, machine)| checkpoint.add(stream, machine, &mut Budget::unbounded()));
        checkpoint
            .script(&store.layout)
            .try_for_each(|(file, action)| run(self.files, file, action).map(drop))?;
        (store.root.state, store.root.checkpointed, store.root.term, store.root.wal) =
            (checkpoint.number, mark, mark.term, Vec::new());
        store.root.commit(self.files)?;
        store.has_failed = false;
        let mut log = self.lengths.keys().rev().filter(|file| file.kind == FileKind::Wal);
        log.try_for_each(|&file| run(self.files, file, Action::Remove).map(drop))
    }
}
