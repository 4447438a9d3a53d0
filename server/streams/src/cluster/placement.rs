//! Chooses the nodes for a stream's replicas.

use crate::base::node::NodeId;
use crate::config::metadata_records::{Profile, StreamRecord};

/// What the metadata has assigned to a node.
#[derive(Clone, Copy, Debug, Default)]
pub struct Assigned {
    pub replicas: i64,
    pub preferred_leaders: i64,
    pub reserved: [i128; 2],
}

impl Assigned {
    /// `sign` is 1 to add a record and -1 to take it away.
    pub fn count(&mut self, node: NodeId, record: &StreamRecord, sign: i64) {
        let Some(place) = record.assignment.targets.all().position(|own| own == node) else { return };
        self.replicas += sign;
        self.preferred_leaders += sign * i64::from(place == 0);
        self.reserved =
            [0, 1].map(|kind| self.reserved[kind] + i128::from(sign) * i128::from(record.reserved[kind]));
    }
}

#[derive(Debug)]
pub struct Candidate<'a> {
    pub node: NodeId,
    pub profile: &'a Profile,
    /// It is up and has room.
    pub is_available: bool,
    pub is_healthy: bool,
    pub assigned: Assigned,
}

impl Candidate<'_> {
    fn tag(&self, prefix: &str) -> Option<String> {
        self.profile
            .tags
            .iter()
            .map(|tag| tag.to_lowercase())
            .find(|tag| tag.starts_with(&prefix.to_lowercase()))
    }
}

/// Returns up to `count` candidates: the `kept` ones in their order, then others from the least used zones.
pub fn place(candidates: &[Candidate<'_>], kept: &[NodeId], count: usize, unique_tag: &str) -> Vec<NodeId> {
    let find = |node: &NodeId| candidates.iter().find(|candidate| candidate.node == *node);
    let mut chosen: Vec<&Candidate<'_>> = Vec::new();
    while chosen.len() < count {
        let is_new = |own: &&Candidate<'_>| chosen.iter().all(|other| other.node != own.node);
        let in_zone = |own: &Candidate<'_>| {
            chosen.iter().filter(|other| other.profile.zone == own.profile.zone).count()
        };
        let fits = |own: &&Candidate<'_>| {
            let is_unique = |tag| chosen.iter().all(|other| other.tag(unique_tag).as_ref() != Some(&tag));
            own.is_available && (unique_tag.is_empty() || own.tag(unique_tag).is_some_and(is_unique))
        };
        let shrinks = kept.len() > count;
        let old = kept
            .iter()
            .filter_map(find)
            .filter(is_new)
            .min_by_key(|own| shrinks.then(|| (!own.is_available, in_zone(own))));
        let new = candidates.iter().filter(is_new).filter(fits);
        let rank = |own: &&Candidate<'_>| {
            (in_zone(own), !own.is_healthy, own.assigned.replicas, own.assigned.preferred_leaders)
        };
        let Some(next) = old.or_else(|| new.min_by_key(rank)) else { break };
        chosen.push(next);
    }
    if chosen.first().map(|first| &first.node) != kept.first() {
        chosen.sort_by_key(|own| own.assigned.preferred_leaders);
    }
    chosen.iter().map(|own| own.node).collect()
}
