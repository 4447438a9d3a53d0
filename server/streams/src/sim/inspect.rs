//! Lets tests read a stream's log and state.

use super::disk::Disk;
use crate::base::disk::{Action, FileKind, FileName, Operation};
use crate::base::frame;
use crate::context::host::StreamId;
use crate::engine::Streams;
use crate::index::chunk::{BodiesSpan, Chunk, PagePlace};
use crate::index::page::{Entry, Page};
use crate::index::pager::Location;
use crate::machine::state::Counters;
use crate::store::flush::{self, Record};
use crate::store::root::Root;
use crate::store::{bodies, pages};
use crate::stream::state::Stream;
use std::collections::BTreeMap;
use twox_hash::XxHash3_64;

/// The checksum seed of the flush at an offset of a write-ahead log file.
fn seed(root: &Root, file: FileName, offset: u64) -> u64 {
    frame::seed(root.salt(FileKind::Wal), file.number, offset)
}

/// The records that an operation adds to the write-ahead log, each with the number of its stream.
pub fn records<'a>(streams: &Streams, operation: &'a Operation) -> Vec<(u64, Record<'a>)> {
    let Operation { file, action, .. } = operation;
    let Action::Write { offset, bytes, .. } = action else { return Vec::new() };
    let flush = flush::read(seed(&streams.engine.volumes[&file.volume].root, *file, *offset), bytes);
    flush.and_then(|(_, content, _)| flush::records(content)).unwrap_or_default()
}

/// Gives a flush whose bytes were changed a valid checksum.
pub fn reseal_flush(disk: &mut Disk, root: &Root, file: FileName, offset: usize) {
    let seed = seed(root, file, offset as u64);
    disk.spoil(file, |bytes| {
        let length = frame::length(seed, &bytes[offset..]).expect("a flush starts there");
        frame::seal(&mut bytes[offset..][..length], seed);
    });
}

/// A stream's applied index and, for a follower, its hard state and the terms of its unapplied entries.
pub fn log_bounds(streams: &Streams, id: StreamId) -> Option<(u64, super::HardState, Vec<u64>)> {
    let (stream, _) = streams.engine.streams.get(&id)?;
    let replica = stream.log.replica(flush::Mark::default()).unwrap_or_default();
    let terms = replica.tail.iter().map(|&(term, _)| term).collect();
    Some((stream.machine.counters.index, replica.hard_state, terms))
}

/// Whether a stream has sorted its subjects. `None` if no search has asked for that.
pub fn has_sorted_subjects(streams: &Streams, id: StreamId) -> Option<bool> {
    let subjects = &streams.engine.streams.get(&id)?.0.machine.messages.subjects;
    (subjects.is_sorted() || subjects.wants_sorting()).then(|| subjects.is_sorted())
}

/// Returns the first intact one of a page's two copies.
fn read_page(root: &Root, place: PagePlace, disk: &Disk) -> Option<Page> {
    (0..2).find_map(|copy| {
        let (file, offset, _) = pages::extent(root.volume, Location::Page(place), copy);
        pages::decode(root, place, disk.files.get(&file)?.seen.get(offset as usize..)?)
    })
}

/// All bodies of a chunk: from disk if they were written, otherwise from memory.
fn read_bodies(root: &Root, id: StreamId, chunk: &Chunk, page: &Page, disk: &Disk) -> Vec<u8> {
    let Some(place) = chunk.summary.bodies_at else {
        let blocks = chunk.loaded().blocks.iter().flatten();
        return blocks.flat_map(|block| block.bytes.parts()).collect::<Vec<_>>().concat();
    };
    let segment = &disk.files[&FileKind::Segment.named(id.volume, place.segment)];
    let rest = &segment.seen[place.offset as usize..];
    let stored = rest[..rest.len().min(chunk.summary.stored_bytes() as usize)].to_vec();
    bodies::decode(root, BodiesSpan { place, page, span: 0..chunk.summary.bytes as usize }, stored)
}

fn entries(streams: &Streams, stream: &Stream, disk: &Disk) -> Vec<Entry> {
    let root = &streams.engine.volumes[&stream.id.volume].root;
    stream.machine.messages.entries(|place| read_page(root, place, disk)).expect("every page is readable")
}

/// Checks the index of a stream whose subjects may be only on disk.
fn check_named(streams: &Streams, stream: &Stream, disk: &Disk) {
    let root = &streams.engine.volumes[&stream.id.volume].root;
    let machine = &stream.machine;
    let mut names = BTreeMap::new();
    for chunk in machine.messages.chunks.all().values() {
        let page = chunk.summary.page_at.and_then(|place| read_page(root, place, disk));
        let page = page.as_ref().unwrap_or_else(|| &chunk.loaded().page);
        for row in chunk.summary.live() {
            names.insert(page.sequence(row), machine.messages.subjects.name_of(page, row).to_owned());
        }
    }
    let name_of = |entry: Entry| names[&entry.sequence].as_str();
    let entries = entries(streams, stream, disk);
    let ages = machine.ages();
    machine.messages.check_with(&entries, name_of, |entry| ages.deadline(entry));
    for (_, consumer) in &machine.consumers.all {
        let matching = entries.iter().copied().filter(|&entry| consumer.filter.matches(name_of(entry)));
        consumer.backlog.check(&machine.messages, matching);
    }
}

/// Runs [`Streams::check`], then checks each stream's index including the pages that are only on disk.
pub fn check(streams: &Streams, disk: &Disk) {
    streams.check();
    for stream in streams.engine.streams.range(..) {
        if stream.machine.is_deleted || stream.machine.is_broken {
            continue;
        }
        if stream.machine.messages.has_named_rows() {
            check_named(streams, stream, disk);
        } else {
            stream.machine.check(Some(&entries(streams, stream, disk)));
        }
    }
}

/// All of a stream's state that its log determines, a line per item.
pub fn describe(streams: &Streams, id: StreamId, disk: &Disk) -> Vec<String> {
    let Some((stream, _)) = streams.engine.streams.get(&id) else { return Vec::new() };
    let machine = &stream.machine;
    let messages = &machine.messages;
    // Local indexes differ between replicas, because they count local entries too. Use the Raft index.
    let index =
        machine.replication.base.map_or(machine.counters.index, |base| base.to_raft(machine.counters.index));
    let counters = Counters { index, ..machine.counters.clone() };
    let mut lines = vec![format!("{:?} {} {:?}", machine.birth, machine.config_text, counters)];
    for chunk in messages.chunks.all().values() {
        let root = &streams.engine.volumes[&id.volume].root;
        let page = chunk.summary.page_at.and_then(|place| read_page(root, place, disk));
        let page = page.as_ref().unwrap_or_else(|| &chunk.loaded().page);
        let bodies = read_bodies(root, id, chunk, page, disk);
        lines.extend(chunk.summary.live().map(|row| {
            let entry = page.entry(row);
            let hash = XxHash3_64::oneshot(&bodies[page.span(row)]);
            format!("{} {:?} {hash}", messages.subjects.name_of(page, row), Entry { subject: 0, ..entry })
        }));
    }
    lines.extend(machine.handover.held.iter().map(|sequence| format!("held {sequence}")));
    lines.extend(machine.duplicates.records().map(|id| format!("{id:?}")));
    let consumers = machine.consumers.names.values().map(|&key| &machine.consumers.all[key]);
    for consumer in consumers.filter(|consumer| consumer.is_logged) {
        lines.push(format!("{:?} {:?}", consumer.definition, consumer.committed().save()));
    }
    lines
}

/// The part of [`Streams::check`] that is fast enough to run after every event.
pub fn check_replication(streams: &Streams) {
    streams.check_replication();
}
