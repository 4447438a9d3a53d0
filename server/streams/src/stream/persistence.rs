//! A file stream's part in the flushes, checkpoints and compaction of its volume.

use super::state::Stream;
use crate::base::budget::Budget;
use crate::base::task_protocol::{RECORDS, STREAM};
use crate::context::turn::Turn;
use crate::index::chunk::{Summary, UNWRITTEN};
use crate::store::flush::Record;
use crate::store::volume::Volume;
use std::task::{Poll, ready};

/// The budget that each kind of background work may add to a stream's turn.
const BACKGROUND_STEPS: i64 = 2048;

/// Does a file stream's share of checkpoints and compaction, and queues its records for the next flush.
/// Returns whether it needs another turn.
pub fn serve_volume(stream: &mut Stream, volume: &mut Volume, has_memory: bool, turn: &mut Turn<'_>) -> bool {
    let number = stream.id.number;
    let is_compacting = stream.run_resumable(|stream| {
        turn.background(BACKGROUND_STEPS, |budget| compact(stream, volume, has_memory, budget))
    });
    let is_erasing = !stream.machine.messages.erasing.is_empty() && erase(stream, volume, has_memory, turn);
    let is_naming = stream.machine.config.name == STREAM && name_rows(stream, volume, has_memory, turn);
    let is_saving = turn.background(BACKGROUND_STEPS, |budget| save(stream, volume, budget));
    let chunks = &mut stream.machine.messages.chunks;
    volume.take_retired(number, chunks);
    if stream.is_gone {
        volume.relocating.remove(&number);
        volume.deleted.push((number, std::mem::take(&mut chunks.usage_changes)));
    }
    if chunks.has_unsaved() && !volume.unsaved.contains_key(&number) {
        volume.changed_since.get_or_insert(turn.clock.now);
    }
    volume
        .witnesses
        .extend(stream.witnesses.drain(..).map(|(index, last)| (number, Record::Witness { index, last })));
    if stream.cluster.as_ref().is_some_and(|cluster| cluster.is_discarded || stream.is_gone) {
        // A later replica has the same number, so no witness may follow the deletion.
        turn.budget.charge(volume.witnesses.len() / 16);
        volume.witnesses.retain(|&(owner, _)| owner != number);
    }
    if stream.log.offered().is_some() && !std::mem::replace(&mut stream.is_queued_for_flush, true) {
        volume.waiting.push_back(number);
    }
    is_compacting || is_erasing || is_naming || is_saving
}

/// Moves the subjects of a task stream to its index pages. Returns whether the stream needs another turn.
#[inline(never)]
fn name_rows(stream: &mut Stream, volume: &mut Volume, has_memory: bool, turn: &mut Turn<'_>) -> bool {
    // The second pass of a checkpoint needs a subject table and pages that agree.
    if stream.pause_at.is_some()
        || stream.machine.is_deleted
        || volume.has_failed
        || turn.common.is_shutting_down
    {
        return false;
    }
    let machine = &mut stream.machine;
    let messages = &mut machine.messages;
    if !messages.has_named_rows() {
        // A stream gets its real configuration only at the end of a restore.
        let restores_tasks =
            machine.is_restoring && messages.subjects.name(0).is_some_and(|name| name.starts_with(RECORDS));
        if !(machine.config.holds_tasks() || restores_tasks) {
            return false;
        }
        messages.use_named_rows(machine.birth.seed, turn.common.task_slot_bits);
        machine.consumers.change_all(|consumer| consumer.backlog.tally.stop_counting_subjects());
        return true;
    }
    if !messages.has_names_to_move() {
        // Without this order, a search for one task's records would have to read all pages.
        return messages.subjects.count() > 0
            && turn.background(BACKGROUND_STEPS, |budget| messages.subjects.sort(budget)).is_pending();
    }
    if !has_memory || volume.is_full {
        // A checkpoint frees the changed pages, and the start of the next one wakes the stream.
        let since = volume.changed_since.get_or_insert(turn.clock.now);
        if messages.chunks.weight[UNWRITTEN] > 0 {
            *since = 0;
        }
        return false;
    }
    stream.run_resumable(|stream| {
        turn.background(BACKGROUND_STEPS, |budget| stream.machine.messages.move_names(budget))
    })
}

/// Removes erased messages from their chunks, and requests a scrub that overwrites the old copies. Returns
/// whether the stream needs another turn.
#[cold]
fn erase(stream: &mut Stream, volume: &mut Volume, has_memory: bool, turn: &mut Turn<'_>) -> bool {
    let now = turn.clock.now;
    let may_load = has_memory || turn.common.is_shutting_down;
    if stream.machine.is_deleted || !may_load {
        // The scrub's checkpoint frees memory and wakes the stream.
        volume.scrub.request(now);
        return false;
    }
    stream.run_resumable(|stream| {
        turn.background(BACKGROUND_STEPS, |budget| {
            while ready!(stream.machine.messages.erase_next(budget)) {
                volume.scrub.request(now);
            }
            Poll::Ready(())
        })
    })
}

/// Continues saving a stream to the checkpoint under way. Returns whether the stream needs another turn.
fn save(stream: &mut Stream, volume: &mut Volume, budget: &mut Budget) -> bool {
    let number = stream.id.number;
    let (Some(checkpoint), Some(cursor)) = (&mut volume.checkpoint, volume.unsaved.get_mut(&number)) else {
        return stream.pause_at.take().is_some();
    };
    let machine = &mut stream.machine;
    let index = machine.counters.index.max(cursor.index);
    let has_changed =
        index != machine.saved_index || stream.is_applying || machine.messages.chunks.has_unsaved();
    if machine.is_deleted {
        checkpoint.put_deletion(number);
    } else if has_changed
        || stream.log.is_unsaved()
        || cursor.has_begun
        || checkpoint.is_full && (index > 0 || stream.log.is_replicated())
    {
        if checkpoint.first_pass(number, machine, cursor, budget).is_pending() {
            if checkpoint.is_backlogged() {
                volume.throttled.insert(number);
            }
            return stream.pause_at.take().is_some() || !checkpoint.is_backlogged();
        }
        stream.pause_at = Some(cursor.index);
        if !stream.is_paused()
            || checkpoint.second_pass(number, &mut stream.machine, cursor, budget).is_pending()
        {
            return stream.is_paused();
        }
        checkpoint.put_header(
            number,
            &stream.machine,
            stream.log.replica(volume.wal.started(&volume.root)),
            budget,
        );
        stream.log.mark_saved();
        stream.machine.saved_index = stream.machine.counters.index;
    }
    volume.segments.apply(std::mem::take(&mut stream.machine.messages.chunks.usage_changes));
    volume.unsaved.remove(&number);
    stream.pause_at.take().is_some()
}

/// Continues moving a stream's chunks out of the segments being compacted. If memory does not allow that, the
/// segments are chosen again after the next checkpoint.
fn compact(stream: &mut Stream, volume: &mut Volume, has_memory: bool, budget: &mut Budget) -> Poll<()> {
    if has_memory {
        ready!(stream.machine.messages.merge(budget));
    }
    let Some(from) = volume.relocating.get_mut(&stream.id.number) else { return Poll::Ready(()) };
    let is_chosen = |summary: &Summary| {
        summary.disk_usage().iter().flatten().any(|(segment, _)| volume.compacting.contains(segment))
    };
    while has_memory
        && !stream.machine.is_deleted
        && ready!(stream.machine.messages.relocate_next(from, is_chosen, budget))
    {}
    volume.relocating.remove(&stream.id.number);
    Poll::Ready(())
}
