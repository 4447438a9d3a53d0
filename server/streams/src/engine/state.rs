//! All that a shard has of streams, and what follows from each change of one.

use super::cache::Cache;
use super::catalogue::Catalogue;
use super::cluster::state::ClusterState;
use super::directory::Directory;
use super::read_queue::ReadQueue;
use super::usage::{Usage, Weight};
use crate::base::scheduler::Scheduler;
use crate::context::host::{Incident, StreamId};
use crate::context::turn::Turn;
use crate::shard_message::{Listing, ShardMessage};
use crate::store::volume::Volume;
use crate::stream::persistence::serve_volume;
use crate::stream::state::Stream;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

#[derive(Debug, Default)]
pub struct Engine {
    /// Each with what it was last counted as.
    pub streams: BTreeMap<StreamId, (Box<Stream>, Weight)>,
    pub volumes: BTreeMap<u16, Volume>,
    pub scheduler: Scheduler<StreamId>,
    pub directory: Directory,
    pub catalogue: Catalogue,
    pub usage: Usage,
    /// When the other shards were last told of it, and whether a volume had failed then.
    pub told: (u64, bool),
    /// Fetched messages that wait until their mirror or sourcing stream has caught up with the disk.
    pub postponed: VecDeque<ShardMessage>,
    /// Push consumers by account and deliver subject.
    pub bindings: BTreeSet<(String, String, StreamId, usize)>,
    /// See [`crate::Streams::set_blocked`].
    pub blocked: BTreeMap<StreamId, u8>,
    pub reads: ReadQueue,
    pub cache: Cache,
    pub cluster: ClusterState,
    /// The stream that was last published to, and bytes that it may take before it is counted again.
    pub credit: Option<(StreamId, usize)>,
}

impl Engine {
    pub fn add(&mut self, mut stream: Box<Stream>) {
        let id = stream.id;
        stream.is_read_only = stream.is_on_disk() && self.volumes[&id.volume].has_failed;
        self.streams.insert(id, (stream, Weight::default()));
        self.update_and_wake(id, |_| ());
    }

    /// Changes a stream, which has its turn soon after.
    pub fn update_and_wake<R>(&mut self, id: StreamId, change: impl FnOnce(&mut Stream) -> R) -> Option<R> {
        self.change(id, change).inspect(|_| self.scheduler.wake(id))
    }

    pub fn change<R>(&mut self, id: StreamId, change: impl FnOnce(&mut Stream) -> R) -> Option<R> {
        let (stream, weight) = self.streams.get_mut(&id)?;
        let result = change(stream);
        let now = if stream.is_gone { Weight::default() } else { Weight::of(stream) };
        self.usage.replace(stream.account(), std::mem::replace(weight, now), now);
        Some(result)
    }

    /// Gives a stream its turn, and takes over what it leaves.
    pub fn work(&mut self, id: StreamId, turn: &mut Turn<'_>) {
        let Some((stream, _)) = self.streams.get(&id) else { return };
        turn.common.is_tight = self.memory_for(stream.account(), turn).1;
        let conditions = self.conditions(id, turn);
        let is_clustered = turn.common.network.is_enabled;
        let has_memory = !turn.common.is_leaving && self.may_compact(turn);
        let (Some((stream, _)), Some(volume)) = (self.streams.get_mut(&id), self.volumes.get_mut(&id.volume))
        else {
            return;
        };
        let due = if is_clustered {
            stream.work_in_cluster(conditions, turn)
        } else {
            stream.work(conditions, turn)
        };
        let has_more = stream.is_on_disk() && serve_volume(stream, volume, has_memory, turn);
        self.scheduler.wake_at(id, if has_more { Some(0) } else { due }, turn.clock.now);
        let (name, pager) = (&stream.machine.config.name, &mut stream.machine.messages.pager);
        pager.take_requests().into_iter().for_each(|load| self.reads.push(id, load));
        if let Some(sequence) = pager.damaged.take() {
            let words =
                format_args!("stream {name:?} cannot read message {sequence}: its segment is damaged");
            turn.host.report(Incident::Disk, words);
        }
        for (subject, key, is_there) in std::mem::take(&mut stream.machine.consumers.bindings) {
            let binding = (stream.account().to_owned(), subject, id, key);
            if is_there {
                self.bindings.insert(binding);
            } else {
                self.bindings.remove(&binding);
            }
        }
        if stream.machine.is_restoring || stream.restore.is_some() || !stream.snapshots.is_empty() {
            self.work_transfers(id, turn);
        }
        if is_clustered {
            self.after_turn(id, turn);
        }
        if self.change(id, |stream| stream.is_gone) == Some(true) {
            self.streams.remove(&id);
            self.scheduler.forget(id);
        }
    }

    /// Tells the origins on this shard about a stream that copies them, or did `before`.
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

    /// Tells a stream of this shard about the streams that copy it.
    pub fn find_copiers(&mut self, id: StreamId) {
        let Some((stream, _)) = self.streams.get_mut(&id) else { return };
        for other in self.directory.of(stream.account()) {
            if let Some(sources) = other.sources.get(&stream.machine.config.name) {
                stream.releases.set_copiers(other.key, sources.clone());
            }
        }
    }

    pub fn of_volume(&self, volume: u16) -> Vec<StreamId> {
        let all = self.streams.range(StreamId { volume, number: 0 }..=StreamId { volume, number: u64::MAX });
        all.filter(|(_, (stream, _))| stream.is_on_disk()).map(|(&id, _)| id).collect()
    }

    pub fn volume(&mut self, volume: u16) -> &mut Volume {
        self.volumes.get_mut(&volume).expect("it is of this shard")
    }
}
