//! Bodies that are on disk: fetched when they are asked for, and dropped by a clock hand when there are too
//! many.

use super::state::{Engine, Located};
use crate::host::Incident;
use crate::store::disk::{Action, Failure, FileKind, Operation, Tag};
use crate::time::MILLISECOND;
use crate::turn::Turn;

const READS_MAX: usize = 32;
/// What the smallest chunk is counted as.
const CHUNK_BYTES_MIN: usize = 256;

impl Engine {
    pub fn fetch(&mut self, turn: &mut Turn<'_>) {
        // What is being read must not push what was just read out before it is used.
        let bytes_max = self.cache_bytes_max(turn) / 4;
        while !self.wanted.is_empty()
            && self.reading.len() < READS_MAX
            && self.reads_rest_until <= turn.clock.now
            && self.reading.iter().map(|(_, (.., place))| place.bytes).sum::<usize>() <= bytes_max
            && let Some(chunk @ (id, _, place)) = self.wanted.pop_front()
        {
            let (file, action) = (
                FileKind::Segment.named(id.volume, place.segment),
                Action::Read { offset: place.offset, bytes: place.bytes },
            );
            turn.host.disk(Operation { tag: Tag::Read(self.reading.insert(chunk)), file, action });
            self.cold_reads += 1;
        }
    }

    pub fn fetched(&mut self, read: usize, result: Result<Vec<u8>, Failure>, turn: &mut Turn<'_>) {
        let chunk @ (id, key, place) = self.reading.remove(read);
        if result == Err(Failure::Busy) {
            self.reads_rest_until = turn.clock.now + 10 * MILLISECOND;
            return self.wanted.push_back(chunk);
        }
        let why = result.as_ref().map_or_else(Failure::to_string, |_| "the file is damaged".to_owned());
        let has_moved = self.rouse(id, |stream| {
            let messages = &mut stream.machine.messages;
            let before = messages.chunks.weight[1];
            let lost = if stream.machine.is_deleted {
                0
            } else {
                messages.loaded(key, place, result.unwrap_or_default(), &mut turn.budget)
            };
            let (has_moved, file) =
                (messages.chunks.weight[1] != before, FileKind::Segment.named(id.volume, place.segment));
            if lost > 0 {
                let name = &stream.machine.config.name;
                turn.host.report(
                    Incident::Disk,
                    format_args!("stream {name:?} cannot read {lost} messages in {file}: {why}"),
                );
            }
            stream.thaw();
            has_moved
        });
        if has_moved == Some(true) {
            self.volume(id.volume).changed_since.get_or_insert(turn.clock.now);
        }
        self.cache(chunk);
    }

    pub fn cache(&mut self, chunk: Located) {
        self.cached_bytes += chunk.2.bytes.max(CHUNK_BYTES_MIN);
        self.cached.push_back(chunk);
    }

    pub fn is_overcached(&self, bytes_max: usize) -> bool {
        self.cached_bytes > bytes_max && self.cached.len() > 1
    }

    pub fn evict(&mut self, turn: &mut Turn<'_>) {
        while self.is_overcached(self.cache_bytes_max(turn))
            && turn.budget.take(8).is_ready()
            && let Some(chunk @ (id, key, place)) = self.cached.pop_front()
        {
            self.cached_bytes -= place.bytes.max(CHUNK_BYTES_MIN);
            if self.change(id, |stream| stream.machine.messages.evict(key, place)) == Some(true) {
                self.cache(chunk);
            }
        }
    }
}
