//! The state of a shard's stream engine, and the bookkeeping that follows each change or turn of a stream.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::cache::Cache;
use super::catalogue::Catalogue;
use super::cluster::state::ClusterState;
use super::directory::Directory;
use super::read_queue::ReadQueue;
use super::stream_table::StreamTable;
use super::usage::{Amounts, Usage};
use crate::base::scheduler::Scheduler;
use crate::context::host::{Incident, StreamId};
use crate::context::turn::Turn;
use crate::shard_message::{Listing, ShardMessage};
use crate::store::volume::Volume;
use crate::stream::persistence::serve_volume;
use crate::stream::replica::state::Pace;
use crate::stream::state::Stream;

#[derive(Debug)]
pub struct Engine {
    pub streams: StreamTable,
    /// This shard's volumes, by number.
    pub volumes: BTreeMap<u16, Volume>,
    /// Decides which stream has the next turn.
    pub scheduler: Scheduler<StreamId>,
    pub directory: Directory,
    pub catalogue: Catalogue,
    pub usage: Usage,
    /// When `usage` was last sent to the other shards, in monotonic nanoseconds.
    pub usage_sent_at: u64,
    /// Whether that report included a failed volume.
    pub has_reported_failure: bool,
    /// Fetched messages that wait until their mirror or sourcing stream has caught up with the disk.
    pub postponed: VecDeque<ShardMessage>,
    /// The push consumers, each as its account, deliver subject, stream and consumer key.
    pub bindings: BTreeSet<(String, String, StreamId, usize)>,
    /// See [`crate::Streams::set_blocked`].
    pub blocked: BTreeMap<StreamId, u8>,
    /// By account, this shard's part in the last erasure.
    pub erasures: BTreeMap<String, Erasure>,
    pub reads: ReadQueue,
    pub cache: Cache,
    pub cluster: ClusterState,
    /// The stream that last took a message or an ack, and the bytes that it may still take before it is
    /// admitted and counted again. Its usage is out of date until [`Engine::settle_credit`].
    pub credit: Option<(StreamId, usize)>,
}

/// A shard's progress through one erasure.
#[derive(Debug, Default)]
pub struct Erasure {
    pub token: u64,
    /// The streams that may still refer to removed messages, each with whether it has begun to rewrite them.
    /// Streams that are created later are not added, so that they cannot hold the erasure up.
    pub streams: VecDeque<(StreamId, bool)>,
    /// Once there are none: the number of the scrub on each volume.
    pub scrubs: Option<Vec<(u16, u64)>>,
}

impl Engine {
    pub fn new(seed: u64) -> Engine {
        Engine {
            streams: StreamTable::new(seed),
            volumes: BTreeMap::new(),
            scheduler: Scheduler::default(),
            directory: Directory::default(),
            catalogue: Catalogue::default(),
            usage: Usage::default(),
            usage_sent_at: 0,
            has_reported_failure: false,
            postponed: VecDeque::new(),
            bindings: BTreeSet::new(),
            blocked: BTreeMap::new(),
            erasures: BTreeMap::new(),
            reads: ReadQueue::default(),
            cache: Cache::default(),
            cluster: ClusterState::default(),
            credit: None,
        }
    }

    pub fn add(&mut self, mut stream: Box<Stream>) {
        let id = stream.id;
        stream.is_read_only = stream.is_on_disk() && self.volumes[&id.volume].has_failed;
        self.streams.insert(stream);
        self.update_and_wake(id, |_| ());
    }

    /// Like [`Engine::change`], and schedules a turn for the stream.
    pub fn update_and_wake<R>(&mut self, id: StreamId, change: impl FnOnce(&mut Stream) -> R) -> Option<R> {
        self.change(id, change).inspect(|_| self.scheduler.wake(id))
    }

    /// Changes a stream and counts its usage again. Returns `None` if this shard does not have the stream.
    pub fn change<R>(&mut self, id: StreamId, change: impl FnOnce(&mut Stream) -> R) -> Option<R> {
        let (stream, counted) = self.streams.get_mut(&id)?;
        let result = change(stream);
        let current = if stream.is_gone { Amounts::default() } else { Amounts::of(stream) };
        if current != *counted {
            self.usage.replace(stream.account(), std::mem::replace(counted, current), current);
        }
        Some(result)
    }

    /// Runs only Raft for a stream. Returns false if it needs its whole turn.
    pub fn work_briefly(&mut self, id: StreamId, turn: &mut Turn<'_>) -> bool {
        let Some((stream, _)) = self.streams.get_mut(&id) else { return false };
        let Some(due) = stream.work_on_raft(turn) else { return false };
        self.scheduler.reschedule(id, Some(due), turn.clock.now);
        true
    }

    /// Runs one turn of a stream, then collects its disk reads and consumer bindings and schedules its next
    /// turn.
    pub fn work(&mut self, id: StreamId, turn: &mut Turn<'_>) {
        let Some((stream, _)) = self.streams.get(&id) else { return };
        turn.common.is_out_of_memory = self.memory_for(stream.account(), turn).is_exhausted;
        let mut conditions = self.conditions(id, turn);
        conditions.is_behind_disk |= stream.is_for_tasks && self.is_behind_disk(id, turn.common);
        let is_clustered = turn.common.network.is_enabled;
        let has_memory = !turn.common.is_shutting_down && self.may_compact(turn);
        let Some((stream, _)) = self.streams.get_mut(&id) else { return };
        let Some(volume) = self.volumes.get_mut(&id.volume) else { return };
        if let Some(&sequence) = stream.machine.messages.pager.damaged.last() {
            let machine = &mut stream.machine;
            let name = &machine.config.name;
            let text = format_args!("stream {name:?} cannot read message {sequence}: its segment is damaged");
            turn.host.report(Incident::Disk, text);
            let damaged = std::mem::take(&mut machine.messages.pager.damaged);
            if let Some(removed) = &mut machine.removed_records {
                removed.add_damaged(damaged);
            }
        }
        let due = if is_clustered {
            stream.work_in_cluster(conditions, turn)
        } else {
            stream.work(conditions, turn)
        };
        let has_more = stream.is_on_disk() && serve_volume(stream, volume, has_memory, turn);
        let due = if has_more { Some(0) } else { due };
        if is_clustered && stream.group().is_some_and(|group| group.pace != Pace::Ticking) {
            self.scheduler.reschedule(id, due, turn.clock.now);
        } else {
            self.scheduler.wake_at(id, due, turn.clock.now);
        }
        let pager = &mut stream.machine.messages.pager;
        for load in pager.take_requests() {
            self.reads.push(id, load);
        }
        if !pager.damaged.is_empty() {
            self.scheduler.wake(id);
        }
        for (subject, key, is_bound) in std::mem::take(&mut stream.machine.consumers.bindings) {
            let binding = (stream.account().to_owned(), subject, id, key);
            if is_bound {
                self.bindings.insert(binding);
            } else {
                self.bindings.remove(&binding);
            }
        }
        if stream.machine.is_restoring || stream.restore.is_some() || !stream.snapshots.is_empty() {
            self.work_transfers(id, turn);
        }
        if !turn.common.relays.is_empty() {
            self.send_relays(id, turn);
        }
        if is_clustered {
            self.after_turn(id, turn);
        }
        if self.change(id, |stream| stream.is_gone) == Some(true) {
            self.streams.remove(&id);
            self.scheduler.forget(id);
        }
    }

    /// Updates the origins on this shard after a stream with mirrors or sources has changed from `before` to
    /// `now`. Returns the ids of all its old and new origins.
    pub fn link_copier(&mut self, before: Option<&Listing>, now: Option<&Listing>) -> Vec<StreamId> {
        let mut origins = Vec::new();
        for listing in before.into_iter().chain(now) {
            for name in listing.sources.keys() {
                let Some(origin) = self.directory.get(&listing.account, name).map(|origin| origin.id) else {
                    continue;
                };
                let sources = now.and_then(|now| now.sources.get(name)).cloned().unwrap_or_default();
                self.update_and_wake(origin, |stream| stream.releases.set_copiers(listing.key, sources));
                origins.push(origin);
            }
        }
        origins
    }

    /// Registers with a stream of this shard all the streams that mirror or source it.
    pub fn find_copiers(&mut self, id: StreamId) {
        let Some((stream, _)) = self.streams.get_mut(&id) else { return };
        for other in self.directory.of(stream.account()) {
            if let Some(sources) = other.sources.get(&stream.machine.config.name) {
                stream.releases.set_copiers(other.key, sources.clone());
            }
        }
    }

    /// The streams that are stored on a volume.
    pub fn of_volume(&self, volume: u16) -> Vec<StreamId> {
        let all = self.streams.range(StreamId { volume, number: 0 }..=StreamId { volume, number: u64::MAX });
        all.filter(|stream| stream.is_on_disk()).map(|stream| stream.id).collect()
    }

    pub fn volume(&mut self, volume: u16) -> &mut Volume {
        self.volumes.get_mut(&volume).expect("it is of this shard")
    }
}
