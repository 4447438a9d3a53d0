//! Watches the replicas after each turn of a shard.

use super::host::Environment;
use super::world::{ACCOUNT, Cluster, Node};
use ringbolt_streams::{NodeId, StreamId, Streams};
use std::collections::BTreeMap;

/// The name under which tests refer to the metadata stream.
pub const META: &str = "(metadata)";

#[derive(Clone, PartialEq, Debug)]
pub struct View {
    pub replica: u64,
    pub term: u64,
    pub vote: u64,
    pub applied: u64,
    pub commit: u64,
    pub last: u64,
    pub is_leader: bool,
    pub is_partial: bool,
    pub is_quiesced: bool,
    pub voters: Vec<NodeId>,
}

// The glob imports below shadow these two once the engine exports them.
const METADATA: StreamId = StreamId { volume: 0, number: 0 };
fn replica(_: &Streams, _: StreamId) -> Option<View> {
    None
}

#[allow(unused_imports)]
impl Node {
    pub fn locate(&self, name: &str) -> Option<(&Streams, StreamId)> {
        use ringbolt_streams::sim::*;
        let first = self.shards.first()?;
        let id = if name == META { METADATA } else { first.find(ACCOUNT, name)? };
        Some((&self.shards[usize::from(id.shard(self.shards.len() as u16))], id))
    }

    pub fn view(&self, name: &str) -> Option<View> {
        use ringbolt_streams::sim::*;
        let (streams, id) = self.locate(name)?;
        replica(streams, id).map(|v| View {
            replica: v.replica,
            term: v.term,
            vote: v.vote,
            applied: v.applied,
            commit: v.commit,
            last: v.last,
            is_leader: v.is_leader,
            is_partial: v.is_partial,
            is_quiesced: v.is_quiesced,
            voters: v.voters,
        })
    }

    pub fn describe(&self, name: &str) -> Vec<String> {
        let describe = |(streams, id)| ringbolt_streams::sim::describe(streams, id, &self.disk);
        self.locate(name).map(describe).unwrap_or_default()
    }

    /// The metadata and the first streams.
    fn watched(&self) -> impl Iterator<Item = &str> {
        self.shards.iter().take(1).flat_map(|first| [META].into_iter().chain(first.names(ACCOUNT).take(8)))
    }
}

#[derive(Default)]
pub struct Invariants {
    pub is_disabled: bool,
    views: BTreeMap<(usize, String), View>,
}

impl Invariants {
    pub fn observe(&mut self, (index, _): (usize, u16), node: &Node, env: &Environment) {
        for name in node.watched().filter(|_| env.trace_level > 0) {
            let Some(view) = node.view(name) else { continue };
            let old = self.views.insert((index, name.to_owned()), view.clone());
            let role = |view: &View| View { applied: 0, commit: 0, last: 0, ..view.clone() };
            if old.as_ref() != Some(&view) {
                let level = if old.as_ref().map(role) == Some(role(&view)) { 2 } else { 1 };
                env.trace(level, index, format_args!("{name} {view:x?}"));
            }
        }
    }

    pub fn forget(&mut self, node: usize) {
        self.views.retain(|key, _| key.0 != node);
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
