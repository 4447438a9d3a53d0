//! Checks the safety properties of Raft after each turn of a shard.

use super::host::Environment;
use super::world::{ACCOUNT, Cluster, Node};
use ringbolt_streams::sim::{self, ReplicaView};
use ringbolt_streams::{StreamId, Streams};
use std::collections::BTreeMap;

/// The name under which tests refer to the metadata stream.
pub const META: &str = "(metadata)";
const WATCHED_STREAMS: usize = 8;
/// Describing a state is slow, and a difference usually lasts, so only some indexes are compared.
const COMPARED_STRIDE: u64 = 4;

impl Node {
    pub fn locate(&self, name: &str) -> Option<(&Streams, StreamId)> {
        let first = self.shards.first()?;
        let id = if name == META { sim::METADATA } else { first.find(ACCOUNT, name)? };
        Some((&self.shards[usize::from(id.shard(self.shards.len() as u16))], id))
    }

    pub fn view(&self, name: &str) -> Option<ReplicaView> {
        self.locate(name).and_then(|(streams, id)| sim::replica(streams, id))
    }

    pub fn describe(&self, name: &str) -> Vec<String> {
        self.locate(name).map(|(streams, id)| sim::describe(streams, id, &self.disk)).unwrap_or_default()
    }

    fn watched(&self) -> impl Iterator<Item = &str> {
        let names = self.shards.iter().take(1).flat_map(|first| first.names(ACCOUNT));
        [META].into_iter().chain(names.take(WATCHED_STREAMS))
    }
}

#[track_caller]
pub fn assert_same_state(one: &[String], other: &[String], place: std::fmt::Arguments<'_>) {
    if let Some(line) = (0..one.len().max(other.len())).find(|&line| one.get(line) != other.get(line)) {
        panic!("replicas differ: {place}\n{:?}\n{:?}", one.get(line), other.get(line));
    }
}

#[derive(Default)]
pub struct Invariants {
    pub is_disabled: bool,
    /// By replica. They outlive restarts.
    views: BTreeMap<u64, ReplicaView>,
    /// By group and term.
    leaders: BTreeMap<(u64, u64), u64>,
    /// By group and index.
    states: BTreeMap<(u64, u64), Vec<String>>,
}

impl Invariants {
    pub fn observe(&mut self, (index, shard): (usize, u16), node: &Node, env: &Environment) {
        if self.is_disabled && env.trace_level == 0 {
            return;
        }
        let streams = &node.shards[usize::from(shard)];
        for name in node.watched() {
            let id = if name == META { Some(sim::METADATA) } else { streams.find(ACCOUNT, name) };
            let Some((id, view)) = id.and_then(|id| Some((id, sim::replica(streams, id)?))) else { continue };
            if self.views.get(&view.replica) == Some(&view) {
                continue;
            }
            let old = self.views.insert(view.replica, view.clone());
            let role = |it: &ReplicaView| (it.term, it.is_leader, it.is_partial, it.is_quiesced);
            let has_same_role =
                old.as_ref().is_some_and(|old| role(old) == role(&view) && old.voters == view.voters);
            env.trace(1 + u64::from(has_same_role), index, format_args!("{name} {view:x?}"));
            let Some(old) = old.filter(|_| !self.is_disabled) else { continue };
            let keeps_vote =
                view.term > old.term || view.term == old.term && [0, view.vote].contains(&old.vote);
            assert!(keeps_vote, "{name} on n{index} forgot a synced term or vote:\n{old:x?}\n{view:x?}");
            if view.is_leader {
                let leader = *self.leaders.entry((view.group, view.term)).or_insert(view.replica);
                assert_eq!(leader, view.replica, "{name} has two leaders in term {}", view.term);
            }
            let settled = |it: &ReplicaView| (!it.is_partial && !it.is_applying).then_some(it.applied);
            if let Some(applied) = settled(&view).filter(|&applied| Some(applied) != settled(&old))
                && applied.is_multiple_of(COMPARED_STRIDE)
            {
                let state = sim::describe(streams, id, &node.disk);
                match self.states.get(&(view.group, applied)) {
                    Some(known) => {
                        assert_same_state(known, &state, format_args!("{name} on n{index} at {applied}"));
                    }
                    None => drop(self.states.insert((view.group, applied), state)),
                }
            }
        }
    }
}

impl Cluster {
    /// The state of the replicas, for failure messages.
    pub fn summary(&self) -> String {
        let mut text = format!("at {} ms:\n", self.env.now / 1_000_000);
        for (index, node) in self.nodes.iter().enumerate() {
            for name in node.watched() {
                text += &format!("  n{index} {} {name} {:x?}\n", node.id, node.view(name));
            }
        }
        text
    }
}
