//! Chooses the nodes for a stream's replicas.

use crate::base::node::NodeId;
use crate::config::metadata_records::{Profile, StreamRecord};

/// The totals of the streams that the metadata has assigned to a node.
#[derive(Clone, Copy, Debug, Default)]
pub struct Assigned {
    pub replicas: i64,
    pub preferred_leaders: i64,
    /// Reserved bytes, indexed by storage type (memory, file).
    pub reserved: [i128; 2],
}

impl Assigned {
    /// Adds a stream to the totals of `node` if `sign` is 1, and subtracts it if `sign` is -1.
    pub fn count(&mut self, node: NodeId, record: &StreamRecord, sign: i64) {
        let Some(position) = record.assignment.targets.all().position(|target| target == node) else {
            return;
        };
        self.replicas += sign;
        self.preferred_leaders += sign * i64::from(position == 0);
        for (total, bytes) in self.reserved.iter_mut().zip(record.reserved) {
            *total += i128::from(sign) * i128::from(bytes);
        }
    }
}

#[derive(Debug)]
pub struct Candidate<'a> {
    pub node: NodeId,
    pub profile: &'a Profile,
    /// The node may be chosen.
    pub is_available: bool,
    /// A replica can be expected to become current on the node.
    pub can_store: bool,
    pub is_healthy: bool,
    pub assigned: Assigned,
}

impl Candidate<'_> {
    /// The node's first tag with this prefix, in lower case. The comparison ignores case.
    fn tag(&self, prefix: &str) -> Option<String> {
        self.profile
            .tags
            .iter()
            .map(|tag| tag.to_lowercase())
            .find(|tag| tag.starts_with(&prefix.to_lowercase()))
    }
}

/// Returns up to `count` nodes: first the `kept` ones in their order, then others from the least used zones.
/// Nodes that cannot store come last. If `kept` has too many, available nodes in different zones are
/// preferred.
///
/// Unless `unique_tag` is empty, each added node needs a tag with that prefix that no other chosen node has.
/// The first node of the result is the preferred leader.
pub fn place(candidates: &[Candidate<'_>], kept: &[NodeId], count: usize, unique_tag: &str) -> Vec<NodeId> {
    let find = |node: &NodeId| candidates.iter().find(|candidate| candidate.node == *node);
    let mut chosen: Vec<&Candidate<'_>> = Vec::new();
    while chosen.len() < count {
        let is_new = |candidate: &&Candidate<'_>| chosen.iter().all(|other| other.node != candidate.node);
        let chosen_in_zone = |candidate: &Candidate<'_>| {
            chosen.iter().filter(|other| other.profile.zone == candidate.profile.zone).count()
        };
        let fits = |candidate: &&Candidate<'_>| {
            let is_unique = |tag| chosen.iter().all(|other| other.tag(unique_tag).as_ref() != Some(&tag));
            candidate.is_available
                && (unique_tag.is_empty() || candidate.tag(unique_tag).is_some_and(is_unique))
        };
        let is_shrinking = kept.len() > count;
        let next_kept = kept.iter().filter_map(find).filter(is_new).min_by_key(|candidate| {
            is_shrinking.then(|| (!candidate.is_available, chosen_in_zone(candidate)))
        });
        let eligible = candidates.iter().filter(is_new).filter(fits);
        let rank = |candidate: &&Candidate<'_>| {
            (
                !candidate.can_store,
                chosen_in_zone(candidate),
                !candidate.is_healthy,
                candidate.assigned.replicas,
                candidate.assigned.preferred_leaders,
            )
        };
        let Some(next) = next_kept.or_else(|| eligible.min_by_key(rank)) else { break };
        chosen.push(next);
    }
    let keeps_preferred_leader = chosen.first().map(|first| &first.node) == kept.first();
    if !keeps_preferred_leader {
        chosen.sort_by_key(|candidate| {
            (!candidate.can_store, !candidate.is_healthy, candidate.assigned.preferred_leaders)
        });
    }
    chosen.iter().map(|candidate| candidate.node).collect()
}
