//! All that a shard has of streams, and what follows from each change of one.

use super::usage::{Usage, Weight};
use crate::catalogue::{Catalogue, Directory};
use crate::host::StreamId;
use crate::peer_message::Note;
use crate::scheduler::Agenda;
use crate::store::frame::Place;
use crate::store::volume::Volume;
use crate::stream::state::Stream;
use crate::turn::Turn;
use slab::Slab;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A chunk of some stream at a place on disk.
pub type Located = (StreamId, u64, Place);

#[derive(Debug, Default)]
pub struct Engine {
    /// Each with what it was last counted as.
    pub streams: BTreeMap<StreamId, (Box<Stream>, Weight)>,
    pub volumes: BTreeMap<u16, Volume>,
    pub agenda: Agenda<StreamId>,
    pub directory: Directory,
    pub catalogue: Catalogue,
    pub usage: Usage,
    /// When the other shards were last told of it, and whether a volume had failed then.
    pub told: (u64, bool),
    /// Fetched messages that wait until their mirror or sourcing stream has caught up with the disk.
    pub postponed: VecDeque<Note>,
    /// Push consumers by account and deliver subject.
    pub bindings: BTreeSet<(String, String, StreamId, usize)>,
    /// Chunks to be read, not before that time; being read; and in the cache, oldest first.
    pub wanted: VecDeque<Located>,
    pub reads_rest_until: u64,
    pub reading: Slab<Located>,
    pub cached: VecDeque<Located>,
    pub cached_bytes: usize,
    pub cold_reads: u64,
    /// The stream that was last published to, and bytes that it may take before it is counted again.
    pub credit: Option<(StreamId, usize)>,
}

impl Engine {
    pub fn add(&mut self, mut stream: Box<Stream>) {
        let id = stream.id;
        stream.is_read_only = stream.is_on_disk() && self.volumes[&id.volume].has_failed;
        self.streams.insert(id, (stream, Weight::default()));
        self.rouse(id, |_| ());
    }

    /// Changes a stream, which has its turn soon after.
    pub fn rouse<R>(&mut self, id: StreamId, change: impl FnOnce(&mut Stream) -> R) -> Option<R> {
        self.change(id, change).inspect(|_| self.agenda.wake(id))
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
        turn.common.is_tight =
            self.streams.get(&id).is_some_and(|(stream, _)| self.memory_for(stream.account(), turn).1);
        let volume = &self.volumes[&id.volume];
        let room = (volume.is_full, volume.is_cramped(turn.common.settings.sizes));
        let due = self.change(id, |stream| {
            (stream.is_full, stream.is_cramped) = if stream.is_on_disk() { room } else { (false, false) };
            stream.work(turn)
        });
        let (Some((stream, _)), Some(volume)) = (self.streams.get_mut(&id), self.volumes.get_mut(&id.volume))
        else {
            return;
        };
        self.agenda.wake_at(id, due.flatten(), turn.clock.now);
        self.wanted.extend(stream.machine.messages.wanted.drain(..).map(|(key, place)| (id, key, place)));
        for (subject, key, is_there) in std::mem::take(&mut stream.machine.consumers.bindings) {
            let binding = (stream.account().to_owned(), subject, id, key);
            if is_there {
                self.bindings.insert(binding);
            } else {
                self.bindings.remove(&binding);
            }
        }
        let machine = &mut stream.machine;
        if !stream.log.is_applying()
            && volume.unpictured.remove(&id.number)
            && machine.counters.index > 0
            && !machine.is_deleted
        {
            volume.checkpoint.as_mut().expect("one is under way").add(id.number, machine, &mut turn.budget);
        }
        if stream.is_on_disk()
            && stream.log.offered().is_some()
            && !std::mem::replace(&mut stream.is_lined_up, true)
        {
            volume.waiting.push_back(id.number);
        }
        if stream.is_gone {
            self.streams.remove(&id);
            self.agenda.forget(id);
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
