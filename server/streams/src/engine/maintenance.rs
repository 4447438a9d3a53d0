//! Background work for a volume: checkpoints, compaction, and freeing space on a full disk.

use super::state::Engine;
use super::usage::Amount;
use crate::base::disk::{Action, BLOCK_BYTES, Failure, FileKind};
use crate::context::host::{Incident, StreamId};
use crate::context::turn::Turn;
use crate::index::chunks::Retired;
use crate::store::checkpoint::{Cursor, Written};
use crate::store::headroom::{Demand, Shortage};
use crate::stream::conditions::LOG_MARGIN_BYTES;

/// The unused space in the log for each unfinished task: a block for each flush of a task that runs alone.
const TASK_LOG_BYTES: u64 = 4 * BLOCK_BYTES as u64;

impl Engine {
    /// Starts the next flush, checkpoint or other disk operation of a volume. `is_last` means that the server
    /// is stopping and the streams have finished their work.
    pub fn run_maintenance(&mut self, number: u16, is_last: bool, turn: &mut Turn<'_>) {
        let now = turn.clock.now;
        let sizes = turn.common.settings.sizes;
        let volume = self.volume(number);
        if volume.has_failed {
            return;
        }
        volume.retry_at.take_if(|due| *due <= now);
        if is_last {
            volume.scrub.stop(now);
        }
        if (!volume.scrub.blocks_flushes() || volume.wal.is_stuck)
            && let Some(operation) = self.flush(number, is_last, turn)
        {
            let volume = self.volume(number);
            if let Some((file, bytes)) = volume.wal.in_flight() {
                volume.scrub.log_written(file, bytes);
            }
            turn.host.disk(operation);
        }
        self.punch_holes(number);
        self.review_headroom(number, turn);
        self.volume(number).shrink_log(now);
        let is_urgent = is_last || self.needs_checkpoint(turn);
        if self.volume(number).wants_checkpoint(sizes, is_urgent, now) {
            let ids = self.wake_volume(number);
            let streams = || ids.iter().map(|id| &self.streams[id].0);
            let cursors =
                streams().map(|stream| (stream.id.number, Cursor::new(stream.log.commit_index()))).collect();
            let live_bytes = streams().map(|stream| stream.machine.resident_bytes() as u64).sum();
            self.volume(number).begin_checkpoint(cursors, live_bytes, sizes, now);
        }
        if let Some(operation) = self.volume(number).next(sizes, now) {
            turn.host.disk(operation);
            for stream in std::mem::take(&mut self.volume(number).throttled) {
                self.scheduler.wake(StreamId { volume: number, number: stream });
            }
        }
    }

    /// Keeps space for the unfinished tasks, on the disk and in a volume's log. The queues of sessions need
    /// the same measurement.
    fn review_headroom(&mut self, number: u16, turn: &mut Turn<'_>) {
        let here = &self.usage.all.here;
        let has_task_streams = here[Amount::TaskStreams] > 0;
        let has_sessions = here[Amount::SessionStreams] > 0;
        let tasks = here[Amount::OpenTasks].max(here[Amount::TaskJobs] + self.usage.others.task_jobs);
        let pending_bytes = (here.pending() + self.usage.others.pending) as u64;
        let volume = self.volume(number);
        let before = volume.headroom.shortage;
        if (has_task_streams || tasks > 0) && !turn.common.is_stopping {
            let demand = Demand {
                tasks,
                pending_bytes,
                state_bytes: volume.root.state_bytes,
                shards: turn.common.shards,
            };
            volume.headroom.review(demand, turn.common.settings.sizes);
            volume.measure_space(turn.clock.now);
        } else {
            volume.headroom.shortage = Shortage::None;
        }
        if has_sessions && !turn.common.is_stopping {
            volume.measure_space(turn.clock.now);
        }
        let shortage = volume.headroom.shortage;
        volume.wal.avoids_growth = shortage > Shortage::None;
        volume.wal.unused_bytes_min =
            if has_task_streams && tasks > 0 { tasks * TASK_LOG_BYTES + LOG_MARGIN_BYTES as u64 } else { 0 };
        if shortage != before {
            self.wake_volume(number);
        }
        if shortage > before {
            let refused = if shortage == Shortage::RefusesTasks { "tasks" } else { "tasks and messages" };
            turn.host.report(
                Incident::Refused,
                format_args!(
                    "the disk is nearly full: volume {number} refuses new {refused}, so that {tasks} \
                     unfinished tasks can end"
                ),
            );
        }
    }

    /// Schedules a turn for each stream on a volume, and returns their ids.
    pub fn wake_volume(&mut self, number: u16) -> Vec<StreamId> {
        let ids = self.of_volume(number);
        for &id in &ids {
            self.scheduler.wake(id);
        }
        ids
    }

    /// Makes the streams move their chunks out of the segments that the volume has chosen for compaction.
    pub fn begin_compaction(&mut self, number: u16) {
        let volume = self.volume(number);
        if volume.relocating.is_empty() && !volume.compacting.is_empty() {
            self.volume(number).relocating =
                self.wake_volume(number).iter().map(|id| (id.number, 0)).collect();
        }
    }

    /// Frees the disk space of removed message bodies without a checkpoint, which needs space before it frees
    /// any. A replay of the log reads no bodies, so they can be freed as soon as their removal is synced.
    fn punch_holes(&mut self, number: u16) {
        let Some(volume) = self.volumes.get_mut(&number).filter(|volume| volume.wal.unsynced_since.is_none())
        else {
            return;
        };
        if !std::mem::take(&mut volume.should_punch_holes) {
            return;
        }
        let is_dead = |(stream, Retired { sequences, .. }): &mut (u64, Retired)| {
            let stream = self.streams.get(&StreamId { volume: number, number: *stream });
            let next =
                stream.and_then(|(stream, _)| stream.machine.messages.chunks.at_least(sequences.start));
            next.is_none_or(|(_, chunk)| chunk.summary.first_sequence() >= sequences.end)
                && stream.is_none_or(|(stream, _)| stream.log.is_commit_written())
        };
        for (&segment, retired) in &mut volume.retired {
            let dead = retired.extract_if(.., is_dead);
            let mut holes: Vec<_> = dead.map(|(_, dead)| (dead.place.offset, dead.bytes)).collect();
            holes.sort_unstable();
            // Adjacent holes are joined, because btrfs frees an extent only when none of it is in use.
            for run in holes.chunk_by(|(offset, bytes), (next, _)| offset + bytes == *next) {
                let punch =
                    Action::Punch { offset: run[0].0, bytes: run.iter().map(|(_, bytes)| bytes).sum() };
                volume.cleanup_queue.push_back((FileKind::Segment.named(number, segment), punch));
            }
        }
    }

    pub fn on_maintenance_complete(
        &mut self,
        number: u16,
        result: Result<Vec<u8>, Failure>,
        turn: &mut Turn<'_>,
    ) {
        match self.volume(number).on_write_complete(result, turn.common.settings.sizes, turn.clock.now) {
            Err(text) => self.report_disk_failure(number, &text, turn),
            Ok(None) => {}
            Ok(Some(chunks)) => {
                for Written { stream, page, bodies_at, page_at } in chunks {
                    let id = StreamId { volume: number, number: stream };
                    for part in self
                        .change(id, |stream| stream.machine.messages.written(page, bodies_at, page_at))
                        .unwrap_or_default()
                    {
                        turn.budget.charge(2);
                        self.add_to_cache(id, part, turn.clock.now);
                    }
                }
                self.begin_compaction(number);
            }
        }
        if self.volume(number).finish_conversion() {
            turn.host.log(false, format_args!("volume {number} is now fully encrypted"));
        }
    }
}
