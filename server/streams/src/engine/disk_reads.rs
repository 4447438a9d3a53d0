//! Reads the index pages and message bodies that streams request into the cache, and retries failed reads.

use super::read_queue::Read;
use super::state::Engine;
use crate::base::disk::{Action, Failure, Operation, Tag};
use crate::base::time::{MILLISECOND, SECOND};
use crate::context::host::{Incident, StreamId};
use crate::context::turn::Turn;
use crate::index::pager::{Load, Location, Part};
use crate::store::{bodies, pages};

/// The work budget of cache eviction per turn.
const EVICTION_STEPS: i64 = 2048;
const IN_FLIGHT_MAX: usize = 32;
/// A read is attempted this often without delay. Further attempts are a second apart, and gets fail instead
/// of waiting for them.
const QUICK_ATTEMPTS: u32 = 4;
/// After this many failed reads, an index page counts as lost.
const PAGE_ATTEMPTS_MAX: u32 = QUICK_ATTEMPTS + 30;

impl Engine {
    /// Makes a part that is both in memory and on disk evictable.
    pub fn add_to_cache(&mut self, stream: StreamId, load: Load, now: u64) {
        if let Some(bytes) = self.streams[&stream].0.machine.messages.cached_bytes(load) {
            self.cache.add(stream, load, bytes, now);
        }
    }

    /// Shrinks the cache to its limit. Returns when to continue, or `None` if the cache fits.
    pub fn evict(&mut self, turn: &mut Turn<'_>) -> Option<u64> {
        let bytes_max = self.cache_bytes_max(turn);
        let now = turn.clock.now;
        if self.cache.bytes() <= bytes_max {
            return None;
        }
        let mut cache = std::mem::take(&mut self.cache);
        let stays = |id, load, is_recent| {
            self.change(id, |stream| stream.machine.messages.evict(load, is_recent)) == Some(true)
        };
        let due = turn.background(EVICTION_STEPS, |budget| cache.shrink(bytes_max, now, budget, stays));
        self.cache = cache;
        due
    }

    /// Starts queued reads and the retries that are due. Returns when the next retry is due.
    pub fn start_reads(&mut self, turn: &mut Turn<'_>) -> Option<u64> {
        while self.reads.retries.first().is_some_and(|&(due, _)| due <= turn.clock.now) {
            if let Some((_, read)) = self.reads.retries.pop_first() {
                self.reads.queued.push_back(read);
            }
        }
        while self.may_start_read(turn)
            && let Some(read) = self.reads.queued.pop_front()
        {
            let Some(location) = self.locate(read) else { continue };
            let (file, offset, bytes) = pages::extent(read.stream.volume, location, read.attempt);
            let tag = Tag::Read(self.reads.in_flight.insert((read, bytes)));
            turn.host.disk(Operation { tag, file, action: Action::Read { offset, bytes } });
            self.reads.in_flight_bytes += bytes;
            self.reads.started += 1;
        }
        self.reads.retries.first().map(|&(due, _)| due)
    }

    /// Only one read runs at a time while the cache is well over its limit, because readers have not yet used
    /// what was loaded for them.
    fn may_start_read(&self, turn: &Turn<'_>) -> bool {
        self.reads.in_flight.is_empty()
            || self.reads.in_flight.len() < IN_FLIGHT_MAX
                && self.cache.bytes() + self.reads.in_flight_bytes <= self.cache_bytes_max(turn) / 4 * 5
    }

    /// Finds the position of a read on disk. Ends the read and returns `None` if its chunk no longer exists.
    fn locate(&mut self, read: Read) -> Option<Location> {
        let location = self.streams.get(&read.stream)?.0.machine.messages.locate(read.load);
        if location.is_none() {
            self.update_and_wake(read.stream, |stream| {
                stream.machine.messages.pager.finish(read.load);
                stream.resume_after_read();
            });
        }
        location
    }

    pub fn on_read_complete(&mut self, tag: usize, result: Result<Vec<u8>, Failure>, turn: &mut Turn<'_>) {
        let (read @ Read { stream: id, load, .. }, bytes) = self.reads.in_flight.remove(tag);
        self.reads.in_flight_bytes -= bytes;
        let Some(location) = self.locate(read) else { return };
        match (result, location) {
            (Err(Failure::Busy), _) => {
                self.reads.retries.insert((turn.clock.now + 10 * MILLISECOND, read));
                return;
            }
            (Err(failure), _) => return self.on_read_failure(read, location, &failure.to_string(), turn),
            (Ok(bytes), Location::Page(place)) => {
                turn.budget.charge_bytes(bytes.len());
                let Some(page) = pages::decode(&self.volumes[&id.volume].root, place, &bytes) else {
                    let read = Read { damaged: read.damaged + 1, ..read };
                    return self.on_read_failure(read, location, "an index page is damaged", turn);
                };
                self.change(id, |stream| stream.machine.messages.install_page(load, page, read.attempt > 0));
            }
            (Ok(bytes), Location::Bodies { .. }) => {
                let wanted = self.streams[&id].0.machine.messages.bodies_of(load);
                if !wanted.page.block_ends.is_empty() {
                    turn.budget.charge_bytes(2 * wanted.span.len());
                }
                let bytes = bodies::decode(&self.volumes[&id.volume].root, wanted, bytes);
                self.change(id, |stream| {
                    stream.machine.messages.install_bodies(load, bytes, &mut turn.budget);
                });
            }
        }
        self.update_and_wake(id, |stream| stream.resume_after_read());
        self.add_to_cache(id, load, turn.clock.now);
    }

    fn on_read_failure(&mut self, mut read: Read, location: Location, reason: &str, turn: &mut Turn<'_>) {
        let id = read.stream;
        let load = read.load;
        let now = turn.clock.now;
        let name = &self.streams[&id].0.machine.config.name;
        let (file, ..) = pages::extent(id.volume, location, read.attempt);
        read.attempt = read.attempt.saturating_add(1);
        if load.part == Part::Page && (read.damaged >= QUICK_ATTEMPTS || read.attempt >= PAGE_ATTEMPTS_MAX) {
            return self.lose_page(read, location, turn);
        }
        turn.host.report(Incident::Disk, format_args!("stream {name:?} cannot read {file}: {reason}"));
        if read.attempt < QUICK_ATTEMPTS {
            return self.reads.queued.push_back(read);
        }
        // Compaction leaves the chunk where it is. Readers never skip a message because of an error.
        let gives_up = load.part == Part::Bodies;
        if !gives_up {
            self.reads.retries.insert((now + SECOND, read));
        }
        self.update_and_wake(id, |stream| {
            stream.machine.messages.pager.set_failing(load);
            if gives_up {
                stream.machine.messages.pager.finish(load);
            }
            stream.resume_after_read();
        });
    }

    /// Records an index page as lost, and makes its volume read-only.
    fn lose_page(&mut self, Read { stream: id, load, .. }: Read, location: Location, turn: &mut Turn<'_>) {
        let damage = self.update_and_wake(id, |stream| {
            stream.resume_after_read();
            stream.machine.lose(load, pages::extent(id.volume, location, 0).0)
        });
        self.volume(id.volume).has_failed = true;
        let advice = "is read-only: check the disk, stop the server and run `ringbolt-server streams check`";
        self.report_disk_failure(
            id.volume,
            &format!("{}; volume {} {advice}", damage.unwrap_or_default(), id.volume),
            turn,
        );
    }
}
