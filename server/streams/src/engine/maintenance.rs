//! Background work for a volume: snapshots, compaction of sparse segments, and freeing a full disk.

use super::state::Engine;
use crate::host::StreamId;
use crate::store::checkpoint::Extent;
use crate::store::disk::{Action, Failure, FileKind};
use crate::turn::Turn;

impl Engine {
    /// `is_last`: the server ends.
    pub fn keep_up(&mut self, number: u16, is_last: bool, turn: &mut Turn<'_>) {
        let (now, sizes) = (turn.clock.now, turn.common.settings.sizes);
        let volume = self.volume(number);
        if volume.has_failed {
            return;
        }
        volume.retry_at.take_if(|due| *due <= now);
        self.flush(number, is_last, turn).into_iter().for_each(|operation| turn.host.disk(operation));
        self.give_room_back(number);
        while turn.budget.take(4).is_ready()
            && let Some(Extent { stream, key, place, .. }) = self.volume(number).relocating.pop()
        {
            if !is_last && self.may_compact(turn) {
                self.volume(number).changed_since.get_or_insert(now);
                self.rouse(StreamId { volume: number, number: stream }, |stream| {
                    if !stream.machine.is_deleted {
                        stream.machine.messages.relocate(key, place, &mut turn.budget);
                    }
                });
            }
        }
        let is_urgent = is_last || self.needs_checkpoint(turn);
        if self.volume(number).wants_checkpoint(sizes, is_urgent, now) {
            let streams = self.of_volume(number);
            streams.iter().for_each(|&id| self.agenda.wake(id));
            self.volume(number).begin_checkpoint(streams.iter().map(|id| id.number).collect());
        }
        self.volume(number).next(sizes).into_iter().for_each(|operation| turn.host.disk(operation));
    }

    /// A checkpoint needs room before it frees any. But no replay reads a body: those whose removal is synced
    /// can go at once.
    fn give_room_back(&mut self, number: u16) {
        let Some(volume) = self.volumes.get_mut(&number).filter(|volume| volume.wal.unsynced_since.is_none())
        else {
            return;
        };
        if !std::mem::take(&mut volume.wants_room) {
            return;
        }
        let is_dead = |extent: &mut Extent| {
            let stream = self.streams.get(&StreamId { volume: number, number: extent.stream });
            let next =
                stream.and_then(|(stream, _)| stream.machine.messages.at_least(extent.sequences.start));
            next.is_none_or(|entry| entry.sequence >= extent.sequences.end)
        };
        for Extent { place, .. } in volume.layout.extents.extract_if(.., is_dead) {
            let punch = Action::Punch { offset: place.offset, bytes: place.bytes as u64 };
            volume.tidying.push_back((FileKind::Segment.named(number, place.segment), punch));
        }
    }

    pub fn kept_up(&mut self, number: u16, result: Result<(), Failure>, turn: &mut Turn<'_>) {
        match self.volume(number).landed(result, turn.common.settings.sizes, turn.clock.now) {
            Err(words) => self.troubled(number, &words, turn),
            Ok(written) => {
                for (Extent { stream, key, place, .. }, version) in written {
                    let id = StreamId { volume: number, number: stream };
                    turn.budget.charge(4);
                    if self.change(id, |stream| stream.machine.messages.written(key, version, place))
                        == Some(true)
                    {
                        self.cache((id, key, place));
                    }
                }
            }
        }
    }
}
