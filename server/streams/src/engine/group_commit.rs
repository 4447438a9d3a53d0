//! Group commit: all entries that a volume's streams propose during one flush form the next flush.

use super::state::Engine;
use crate::config::stream::PersistMode;
use crate::error::DISK_FULL;
use crate::host::{Incident, StreamId};
use crate::settings::SyncPolicy;
use crate::store::disk::{BLOCK_BYTES, Failure, Operation};
use crate::store::flush::{Entry, OVERHEAD_BYTES};
use crate::store::frame;
use crate::stream::log::Need;
use crate::stream::state::Stream;
use crate::turn::Turn;

fn entry<'a>(stream: &Stream, commands: &'a [u8]) -> Entry<'a> {
    let counters = &stream.machine.counters;
    Entry { stream: stream.id.number, index: counters.index + 1, anchor: counters.last, commands }
}

/// A flush of so many bytes with a further entry.
fn length_with(bytes: usize, commands: &[u8]) -> u64 {
    (bytes + OVERHEAD_BYTES + commands.len()).next_multiple_of(BLOCK_BYTES) as u64
}

impl Engine {
    /// The next operation of a log. `is_last`: the server ends.
    pub fn flush(&mut self, number: u16, is_last: bool, turn: &mut Turn<'_>) -> Option<Operation> {
        let (volume, now, settings) = (self.volumes.get_mut(&number)?, turn.clock.now, &turn.common.settings);
        if !volume.wal.is_idle() {
            return if volume.retry_at.is_none() { volume.wal.repeat() } else { None };
        }
        if volume.sync_due(settings.sync).is_some_and(|due| due <= now)
            || is_last && volume.wal.unsynced_since.is_some()
        {
            return Some(volume.wal.sync(&volume.root, now));
        }
        volume.wal.starving = None;
        while let Some(&first) = volume.waiting.front() {
            let stream =
                self.streams.get_mut(&StreamId { volume: number, number: first }).map(|(stream, _)| stream);
            let Some(batch) = stream.as_ref().and_then(|stream| stream.log.offered()) else {
                stream.into_iter().for_each(|stream| stream.is_lined_up = false);
                volume.waiting.pop_front();
                continue;
            };
            let needed = length_with(OVERHEAD_BYTES, &batch.commands);

            if volume.wal.room(&volume.root, settings.sizes, batch.has_messages) < needed {
                let sync = volume.wal.move_on(&volume.root, settings.sizes, needed, now);
                if sync.is_some() || volume.wal.starving.is_some() {
                    volume.wal.vouch_due = None;
                    return sync;
                }
            }
            return self.gather(number, turn);
        }
        // A full disk leaves the log to what frees room.
        volume.wal.vouch_due.take_if(|due| *due <= now).filter(|_| !volume.is_full)?;
        if volume.wal.room(&volume.root, settings.sizes, false) == 0 {
            let sync = volume.wal.move_on(&volume.root, settings.sizes, BLOCK_BYTES as u64, now);
            if sync.is_some() || volume.wal.starving.is_some() {
                volume.wal.vouch_later(now);
                return sync;
            }
        }
        self.gather(number, turn)
    }

    fn gather(&mut self, number: u16, turn: &mut Turn<'_>) -> Option<Operation> {
        let (volume, settings) = (self.volumes.get_mut(&number)?, &turn.common.settings);
        let room =
            [false, true].map(|has_messages| volume.wal.room(&volume.root, settings.sizes, has_messages));
        let (mut bytes, mut taken, mut sync) = (volume.wal.begin(&volume.root), Vec::new(), false);
        while (bytes.len() as u64) < settings.sizes.wal_bytes
            && let Some(&next) = volume.waiting.front()
        {
            if let Some((stream, _)) = self.streams.get_mut(&StreamId { volume: number, number: next }) {
                if let Some(batch) = stream.log.offered() {
                    if length_with(bytes.len(), &batch.commands) > room[usize::from(batch.has_messages)] {
                        break;
                    }
                    let is_lazy = settings.sync != SyncPolicy::Always
                        || stream.machine.config.persist_mode == PersistMode::Async;
                    sync |= batch.need >= if is_lazy { Need::Sync } else { Need::Policy };
                    bytes.reserve(batch.commands.len() + BLOCK_BYTES);
                    frame::append(&entry(stream, &batch.commands), &mut bytes);
                    stream.log.hand_over();
                    volume.unwitnessed.remove(&next);
                    taken.push(next);
                }
                stream.is_lined_up = false;
            }
            volume.waiting.pop_front();
        }
        // If the flush before is ever damaged, these say which streams it had, and how far it took them.
        volume.unwitnessed.retain(|&other| {
            let Some((stream, _)) = self.streams.get(&StreamId { volume: number, number: other }) else {
                return false;
            };
            let is_put_off = stream.log.is_applying() || length_with(bytes.len(), &[]) > room[0];
            if !is_put_off {
                frame::append(&entry(stream, &[]), &mut bytes);
            }
            is_put_off
        });
        volume.unwitnessed.extend(&taken);
        turn.budget.charge_bytes(bytes.len());
        Some(volume.wal.write(&volume.root, bytes, (taken, sync), turn.clock.now))
    }

    pub fn flushed(&mut self, number: u16, result: Result<(), Failure>, turn: &mut Turn<'_>) {
        let (volume, now) = (self.volume(number), turn.clock.now);
        match volume.wal.landed(&volume.root, result, now) {
            _ if volume.has_failed => {}
            Ok(streams) => {
                for stream in streams {
                    self.volume(number).changed_since.get_or_insert(now);
                    self.rouse(StreamId { volume: number, number: stream }, |stream| stream.log.commit());
                }
            }
            Err(failure) => {
                let words = format!("writing the log: {}", volume.suffer(&failure, now));
                self.troubled(number, &words, turn);
            }
        }
    }

    /// Tells the operator, and those whose commands will not come to the disk.
    pub fn troubled(&mut self, number: u16, words: &str, turn: &mut Turn<'_>) {
        turn.host.report(Incident::Disk, format_args!("{words}"));
        let Err(error) = self.volume(number).takes_messages() else { return };
        for id in self.of_volume(number) {
            self.rouse(id, |stream| {
                stream.is_read_only = error != DISK_FULL;
                stream.refuse(stream.is_read_only || stream.machine.counters.index == 0, &error, turn);
            });
        }
    }
}
