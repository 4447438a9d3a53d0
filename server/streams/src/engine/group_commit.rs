//! Group commit: all entries that a volume's streams propose during one flush form the next flush.

use super::state::Engine;
use crate::base::disk::{BLOCK_BYTES, Failure, Operation};
use crate::base::error::DISK_FULL;
use crate::base::frame;
use crate::base::settings::SyncPolicy;
use crate::config::stream::PersistMode;
use crate::context::host::{Incident, StreamId};
use crate::context::turn::Turn;
use crate::store::flush::{self, OVERHEAD_BYTES};
use crate::stream::log::Need;

/// The length of a flush of `bytes` with one more record, which has this many bytes of `commands`.
fn length_with(bytes: usize, commands: usize) -> u64 {
    (bytes + OVERHEAD_BYTES + commands).next_multiple_of(BLOCK_BYTES) as u64
}

impl Engine {
    /// The next write or sync of a volume's write-ahead log, if one is due. `is_last` means that the server
    /// is stopping.
    pub fn flush(&mut self, number: u16, is_last: bool, turn: &mut Turn<'_>) -> Option<Operation> {
        let volume = self.volumes.get_mut(&number)?;
        let now = turn.clock.now;
        let settings = &turn.common.settings;
        if !volume.wal.is_idle() {
            return if volume.retry_at.is_none() { volume.wal.repeat() } else { None };
        }
        if volume.sync_due(settings.sync).is_some_and(|due| due <= now)
            || is_last && volume.wal.unsynced_since.is_some()
        {
            return Some(volume.wal.sync(&volume.root, now));
        }
        volume.wal.needed_file_bytes = None;
        while let Some(&first) = volume.waiting.front() {
            let stream =
                self.streams.get_mut(&StreamId { volume: number, number: first }).map(|(stream, _)| stream);
            let Some((record, _, has_messages)) = stream.as_ref().and_then(|stream| stream.log.offered())
            else {
                if let Some(stream) = stream {
                    stream.is_queued_for_flush = false;
                }
                volume.waiting.pop_front();
                continue;
            };
            let needed = length_with(OVERHEAD_BYTES, record.command_bytes());
            if volume.wal.room(&volume.root, settings.sizes, has_messages) < needed {
                let sync = volume.wal.switch_file(&volume.root, settings.sizes, needed, now);
                if sync.is_some() || volume.wal.needed_file_bytes.is_some() {
                    volume.wal.sync_marker_due = None;
                    return sync;
                }
            }
            return self.gather(number, turn);
        }
        // No stream has a record. An empty flush may be due, except on a full disk, where the log's space is
        // kept for commands that free space.
        volume.wal.sync_marker_due.take_if(|due| *due <= now).filter(|_| !volume.is_full)?;
        if volume.wal.room(&volume.root, settings.sizes, false) == 0 {
            let sync = volume.wal.switch_file(&volume.root, settings.sizes, BLOCK_BYTES as u64, now);
            if sync.is_some() || volume.wal.needed_file_bytes.is_some() {
                volume.wal.schedule_sync_marker(now);
                return sync;
            }
        }
        self.gather(number, turn)
    }

    /// Builds one flush from the records of the waiting streams.
    fn gather(&mut self, number: u16, turn: &mut Turn<'_>) -> Option<Operation> {
        let volume = self.volumes.get_mut(&number)?;
        let settings = &turn.common.settings;
        let capacity = volume.wal.room(&volume.root, settings.sizes, false);
        let message_capacity = volume.wal.room(&volume.root, settings.sizes, true);
        let mut draft = volume.wal.begin(&volume.root);
        let mut taken = Vec::new();
        let mut sync = false;
        while (draft.bytes.len() as u64) < settings.sizes.wal_bytes
            && let Some(&next) = volume.waiting.front()
        {
            if let Some((stream, _)) = self.streams.get_mut(&StreamId { volume: number, number: next }) {
                if let Some((record, need, has_messages)) = stream.log.offered() {
                    let length = length_with(draft.bytes.len(), record.command_bytes());
                    let limit = if has_messages { message_capacity } else { capacity };
                    if length > limit {
                        break;
                    }
                    let defers_sync = settings.sync != SyncPolicy::Always
                        || stream.machine.config.persist_mode == PersistMode::Async;
                    sync |= need >= if defers_sync { Need::Sync } else { Need::Policy };
                    flush::reserve(&mut draft.bytes, length as usize + BLOCK_BYTES);
                    record.append_to(next, &mut draft);
                    stream.log.hand_over();
                    taken.push(next);
                }
                // Streams take turns, one record each.
                stream.is_queued_for_flush = stream.log.offered().is_some();
                if stream.is_queued_for_flush {
                    volume.waiting.push_back(next);
                }
            }
            volume.waiting.pop_front();
        }
        while let Some(witness) =
            volume.witnesses.front().filter(|_| length_with(draft.bytes.len(), 0) <= capacity)
        {
            debug_assert!(
                !turn.common.network.is_enabled
                    || self.streams.contains_key(&StreamId { volume: number, number: witness.0 }),
                "a witness has outlived its replica"
            );
            frame::append(witness, &mut draft.bytes);
            volume.witnesses.pop_front();
        }
        turn.budget.charge_bytes(draft.bytes.len());
        Some(volume.wal.write(&volume.root, draft, taken, sync, turn.clock.now))
    }

    /// Handles the result of a write or sync of the write-ahead log.
    pub fn on_flush_complete(&mut self, number: u16, result: Result<(), Failure>, turn: &mut Turn<'_>) {
        let volume = self.volume(number);
        let now = turn.clock.now;
        match volume.wal.on_write_complete(&volume.root, result, now) {
            _ if volume.has_failed => {}
            Ok(streams) => {
                for stream in streams {
                    self.volume(number).changed_since.get_or_insert(now);
                    let id = StreamId { volume: number, number: stream };
                    if let Some((stream, _)) = self.streams.get_mut(&id) {
                        stream.log.flushed();
                        self.scheduler.wake_briefly(id);
                    }
                }
            }
            Err(failure) => {
                let text = format!("writing the log: {}", volume.record_failure(&failure, now));
                self.report_disk_failure(number, &text, turn);
            }
        }
    }

    /// Reports a disk failure to the administrator, and refuses the commands that can no longer be written.
    pub fn report_disk_failure(&mut self, number: u16, text: &str, turn: &mut Turn<'_>) {
        turn.host.report(Incident::Disk, format_args!("{text}"));
        // Streams that a failed checkpoint has paused must continue.
        let ids = self.wake_volume(number);
        let volume = self.volume(number);
        if volume.has_failed {
            volume.unsaved.clear();
            volume.relocating.clear();
        }
        let Err(error) = volume.check_accepts_messages() else { return };
        if error == DISK_FULL {
            let fields = serde_json::json!({ "server": turn.common.settings.server_name });
            turn.advise_system_account("SERVER.OUT_OF_STORAGE", "server_out_of_space", fields);
        }
        for id in ids {
            self.update_and_wake(id, |stream| {
                stream.is_read_only = error != DISK_FULL;
                stream.refuse(stream.is_read_only || stream.machine.counters.index == 0, &error, turn);
            });
        }
    }
}
