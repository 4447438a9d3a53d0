//! The metadata leader records nodes, and keeps every stream assigned to enough of them.

use super::state::{Controller, METADATA_ID};
use crate::base::features::Release;
use crate::base::members::{Assignment, GroupId, METADATA, Targets};
use crate::base::node::NodeId;
use crate::base::{frame, json};
use crate::cluster::placement::{Assigned, Candidate, place};
use crate::config::metadata_records::{MetadataRecord, NodeRecord, NodeState, Phase, StreamRecord};
use crate::context::turn::Turn;
use crate::engine::state::Engine;
use crate::machine::command::{Command, Message};
use crate::stream::log::Waiter;
use std::task::Poll;

const VOTERS_MAX: usize = 5;
/// A sweep waits while this many records are not read back.
const PROPOSED_MAX: usize = 128;
/// Older tombstones are removed once every member has applied them.
const TOMBSTONES_KEPT: usize = 1024;

impl Engine {
    pub(super) fn controller(&mut self) -> &mut Controller {
        self.cluster.controller.as_mut().expect("this node leads the metadata")
    }

    /// Starts or ends the controller with the tenure. Returns whether there is one.
    pub(super) fn has_controller(&mut self, turn: &mut Turn<'_>) -> bool {
        let tenure = self.tenure(METADATA);
        if let Some(ended) = self.cluster.controller.take_if(|own| Some(own.tenure) != tenure) {
            ended.changes.into_iter().for_each(|change| self.abandon(change, turn));
            self.cluster.nodes.is_view_stale = true;
        }
        if let (Some(tenure), None) = (tenure, &self.cluster.controller)
            && let Some(written) = self.metadata_stream().map(|stream| stream.machine.counters.last)
            && self.cluster.metadata.applied >= written
        {
            self.cluster.controller = Some(Controller {
                tenure,
                written,
                needs_sweep: true,
                is_stirred: true,
                ..Controller::default()
            });
            self.cluster.nodes.is_view_stale = true;
            self.scheduler.wake(METADATA_ID);
        }
        self.cluster.controller.is_some()
    }

    /// Heartbeats stir the controller, so it needs no timer. Returns `Some` if it has more to do at once.
    pub(super) fn work_controller(&mut self, turn: &mut Turn<'_>) -> Option<u64> {
        self.forget_tombstones();
        if !self.has_controller(turn) || !std::mem::take(&mut self.controller().is_stirred) {
            return None;
        }
        let read = self.cluster.metadata.read;
        self.controller().proposed.retain(|_, own| own.0 > read);
        self.advance_changes(turn);
        if self.controller().node_written > read {
            return None;
        }
        self.assign_metadata(turn);
        self.record_nodes(turn);
        self.record_releases(turn);
        self.remove_tombstones(turn);
        self.controller().is_stirred = turn.share(i64::MAX, |turn| self.sweep(turn));
        self.controller().is_stirred.then_some(0)
    }

    /// The record as it will be once all proposals are applied.
    pub(super) fn stream_record(&self, group: GroupId) -> Option<&StreamRecord> {
        let proposed = self.cluster.controller.as_ref().and_then(|own| own.proposed.get(&group));
        proposed.map(|own| &own.1).or(self.cluster.metadata.streams.get(&group))
    }

    fn write(&mut self, record: &MetadataRecord, turn: &mut Turn<'_>) -> u64 {
        let command = Command::Publish(Message {
            subject: &record.key(),
            headers: b"",
            payload: &frame::encode(record),
        });
        self.update_and_wake(METADATA_ID, |stream| {
            stream.log.propose(turn.clock.unix, &command, Waiter::Nobody)
        });
        turn.budget.charge(32);
        self.controller().written += 1;
        self.controller().written
    }

    /// Proposes the next revision of a record. Returns its sequence.
    pub(super) fn write_stream(
        &mut self,
        group: GroupId,
        mut record: StreamRecord,
        turn: &mut Turn<'_>,
    ) -> u64 {
        record.assignment.revision += 1;
        let sequence = self.write(&MetadataRecord::Stream(group, record.clone()), turn);
        self.controller().proposed.insert(group, (sequence, record));
        sequence
    }

    pub(super) fn write_node(&mut self, node: NodeId, record: NodeRecord, turn: &mut Turn<'_>) -> u64 {
        let event =
            ["is a member of the cluster", "has a new store; its replicas are copied again", "was removed"]
                [record.state as usize];
        turn.host.log(false, format_args!("server {:?} ({node}) {event}", record.profile.name));
        self.controller().node_written = self.write(&MetadataRecord::Node(node, record), turn);
        self.controller().node_written
    }

    fn record_nodes(&mut self, turn: &mut Turn<'_>) {
        let is_formed = |stream: &crate::stream::state::Stream| {
            stream.machine.counters.last > 0
                || stream.machine.replication.members.voters.len() > 1 && stream.is_settled(turn)
        };
        if !self.metadata_stream().is_some_and(is_formed) {
            return;
        }
        let (records, mut updates) = (&self.cluster.metadata.nodes, Vec::<(NodeId, NodeRecord)>::new());
        for (&node, peer) in self.cluster.nodes.peers.iter().filter(|(_, peer)| peer.is_reachable) {
            let is_recorded = |own: &NodeRecord| {
                own.state == NodeState::Removed
                    || own.state == NodeState::Member && own.profile == peer.beat.profile
            };
            let has_name = |own: &NodeRecord| {
                own.state == NodeState::Member && own.profile.name == peer.beat.profile.name
            };
            if records.get(&node).is_some_and(is_recorded) || updates.iter().any(|own| has_name(&own.1)) {
                continue;
            }
            let holder = records.iter().find(|(other, record)| **other != node && has_name(record));
            let is_alive = |other| self.cluster.nodes.peers.get(other).is_some_and(|own| own.is_heard());
            if !holder.is_some_and(|holder| is_alive(holder.0)) {
                updates.push((
                    node,
                    NodeRecord { profile: peer.beat.profile.clone(), state: NodeState::Member },
                ));
                updates.extend(holder.map(|(&old, record)| {
                    (old, NodeRecord { state: NodeState::Replaced, ..record.clone() })
                }));
            }
        }
        updates.into_iter().for_each(|(node, record)| _ = self.write_node(node, record, turn));
    }

    /// The records tell a starting node the features of the members that it cannot reach.
    fn record_releases(&mut self, turn: &mut Turn<'_>) {
        let (metadata, unrecorded) = (&self.cluster.metadata, Release::default());
        let is_member =
            |node| metadata.nodes.get(node).is_some_and(|record| record.state == NodeState::Member);
        let changed = self.cluster.nodes.peers.iter().filter(|(node, peer)| {
            peer.is_reachable
                && is_member(node)
                && peer.release != *metadata.releases.get(node).unwrap_or(&unrecorded)
        });
        let records: Vec<MetadataRecord> =
            changed.map(|(&node, peer)| MetadataRecord::Release(node, peer.release.clone())).collect();
        for record in records {
            self.controller().node_written = self.write(&record, turn);
        }
    }

    /// The members, with the proposed records counted in.
    pub(super) fn candidates(&self) -> Vec<Candidate<'_>> {
        let (metadata, proposed) =
            (&self.cluster.metadata, self.cluster.controller.iter().flat_map(|own| &own.proposed));
        let members = metadata.nodes.iter().filter(|(_, record)| record.state == NodeState::Member);
        members
            .map(|(&node, record)| {
                let (peer, mut assigned) = (
                    self.cluster.nodes.peers.get(&node),
                    metadata.assigned.get(&node).copied().unwrap_or_default(),
                );
                for (group, (_, record)) in proposed.clone() {
                    metadata
                        .streams
                        .get(group)
                        .into_iter()
                        .for_each(|before| assigned.count(node, before, -1));
                    assigned.count(node, record, 1);
                }
                let (is_available, is_healthy) =
                    peer.map(|peer| (peer.takes_replicas(), !peer.is_unhealthy)).unwrap_or_default();
                Candidate { node, profile: &record.profile, is_available, is_healthy, assigned }
            })
            .collect()
    }

    /// Every node gets a copy of the metadata, and up to five vote.
    fn assign_metadata(&mut self, turn: &mut Turn<'_>) {
        let (Some(stream), mut candidates) = (self.metadata_stream(), self.candidates()) else { return };
        let reachable = self.cluster.nodes.peers.iter().filter(|(_, peer)| peer.is_reachable);
        if self.cluster.metadata.nodes.is_empty() {
            let assigned = Assigned::default();
            candidates.extend(reachable.clone().map(|(&node, peer)| Candidate {
                node,
                profile: &peer.beat.profile,
                is_available: true,
                is_healthy: true,
                assigned,
            }));
        }
        let (old, own) = (&stream.machine.replication, [turn.common.network.node]);
        // Nodes of further zones take the places of voters that share one.
        let mut kept = if old.revision == 0 { own.to_vec() } else { old.targets.voters.clone() };
        let zone_of =
            |node: &NodeId| candidates.iter().find(|own| own.node == *node).map(|own| &own.profile.zone);
        let in_zone = |zone| kept.iter().filter(|node| zone_of(node) == zone).count();
        let least = candidates
            .iter()
            .filter(|own| own.is_available && !kept.contains(&own.node))
            .map(|own| in_zone(Some(&own.profile.zone)))
            .min();
        let crowded =
            kept.iter().rposition(|node| least.is_some_and(|least| in_zone(zone_of(node)) > least + 1));
        crowded.filter(|_| kept.len() == VOTERS_MAX).map(|place| kept.remove(place));
        let voters = place(&candidates, &kept, VOTERS_MAX, "");
        let all: std::collections::BTreeSet<_> =
            candidates.iter().map(|own| own.node).chain(reachable.map(|own| *own.0)).collect();
        let targets =
            Targets { learners: all.into_iter().filter(|node| !voters.contains(node)).collect(), voters };
        let is_idle = stream.cluster.as_ref().is_some_and(|own| own.proposed_revision == old.revision);
        if is_idle && targets != old.targets && !targets.voters.is_empty() {
            let assignment = Assignment {
                revision: old.revision + 1,
                targets,
                config: stream.machine.config_text.clone(),
            };
            self.update_and_wake(METADATA_ID, |stream| stream.assign(assignment, turn));
        }
    }

    /// Chooses up to `num_replicas` nodes, keeping the record's own where they still qualify.
    pub(super) fn place_stream(
        &self,
        group: GroupId,
        record: &StreamRecord,
        excluded: Option<NodeId>,
        turn: &mut Turn<'_>,
    ) -> Vec<NodeId> {
        turn.budget.charge(json::steps(record.assignment.config.len()));
        let (config, mut candidates) = (record.config(), self.candidates());
        let kind = config.storage as usize;
        candidates.retain(|own| {
            let held = self
                .stream_record(group)
                .filter(|old| old.assignment.targets.contains(own.node))
                .map(|old| old.reserved[kind]);
            let more = i128::from(record.reserved[kind]) - i128::from(held.unwrap_or(0));
            let limit =
                self.cluster.nodes.peers.get(&own.node).and_then(|peer| peer.beat.stored_bytes_max[kind]);
            let is_over = limit.is_some_and(|most| {
                let excess = own.assigned.reserved[kind] + more - i128::from(most);
                more > 0 && excess > 0 && excess > self.orphaned_bytes(own.node, kind, turn)
                    || most == 0 && held.is_none()
            });
            !is_over
                && Some(own.node) != excluded
                && own.profile.has_tags(&config.placement.tags)
                && config.placement.allows_cluster(&turn.common.network.settings.name)
        });
        let settings = &turn.common.network.settings;
        let is_pinned = config
            .placement
            .tags
            .iter()
            .any(|tag| tag.to_lowercase().starts_with(&settings.unique_tag.to_lowercase()));
        let unique_tag = if is_pinned || config.num_replicas == 1 { "" } else { &settings.unique_tag };
        let voters = &record.assignment.targets.voters;
        let kept: Vec<NodeId> = voters.iter().map(|&node| self.successor_of(node).unwrap_or(node)).collect();
        place(&candidates, &kept, config.num_replicas as usize, unique_tag)
    }

    /// The new store of a replaced node. It takes the old one's replicas, so that its health covers them.
    fn successor_of(&self, node: NodeId) -> Option<NodeId> {
        let records = &self.cluster.metadata.nodes;
        let old = records.get(&node).filter(|record| record.state == NodeState::Replaced)?;
        let is_successor =
            |record: &NodeRecord| record.state == NodeState::Member && record.profile == old.profile;
        records.iter().find(|(_, record)| is_successor(record)).map(|(&node, _)| node)
    }

    /// What the streams of removed accounts have reserved on a node. Other streams may use it.
    fn orphaned_bytes(&self, node: NodeId, kind: usize, turn: &mut Turn<'_>) -> i128 {
        let records =
            self.directory.orphans(turn).into_iter().filter_map(|own| self.stream_record(own.key.number));
        records
            .filter(|own| own.assignment.targets.contains(node))
            .map(|own| i128::from(own.reserved[kind]))
            .sum()
    }

    /// Compares the streams with the nodes. Returns whether it has run out of steps.
    fn sweep(&mut self, turn: &mut Turn<'_>) -> bool {
        while self.controller().proposed.len() < PROPOSED_MAX {
            let controller = self.controller();
            let Some(from) =
                controller.sweep.or_else(|| std::mem::take(&mut controller.needs_sweep).then_some(0))
            else {
                break;
            };
            let next = self.cluster.metadata.streams.range(from..).next().map(|own| *own.0);
            self.controller().sweep = next.and_then(|group| group.checked_add(1));
            if let Some(group) = next
                && let Some(record) = self.revised(group, turn)
            {
                self.write_stream(group, record, turn);
            }
            if turn.budget.take(8).is_pending() {
                return true;
            }
        }
        false
    }

    /// Returns a new record if a stream's nodes have changed, or its creation was cut short.
    fn revised(&self, group: GroupId, turn: &mut Turn<'_>) -> Option<StreamRecord> {
        let (old, controller) = (self.stream_record(group)?, self.cluster.controller.as_ref()?);
        let before = &old.assignment.targets.voters;
        if old.phase != Phase::Active {
            let is_orphan =
                old.phase == Phase::Creating && controller.changes.iter().all(|change| change.group != group);
            return is_orphan.then(|| old.clone().tombstone());
        }
        let state = |node| self.cluster.metadata.nodes.get(node).map(|record| record.state);
        let is_complete =
            before.len() == old.replicas && before.iter().all(|node| state(node) == Some(NodeState::Member));
        // The only copy stays assigned to a store that may come back.
        let awaits_store = before.len() == 1
            && old.founder.is_none()
            && (self.boot_of(before[0]).is_none() || state(&before[0]) == Some(NodeState::Replaced));
        let voters = if is_complete || awaits_store {
            before.clone()
        } else {
            self.place_stream(group, old, None, turn)
        };
        (2 * voters.len() > old.replicas && (voters != *before || old.founder.is_some()))
            .then(|| self.moved(old, voters))
            .filter(|record| record != old)
    }

    fn boot_of(&self, node: NodeId) -> Option<u64> {
        self.cluster.nodes.peers.get(&node).filter(|peer| peer.is_reachable).map(|peer| peer.beat.boot)
    }

    /// The record with these voters. A memory stream starts empty unless its node is still running.
    pub(super) fn moved(&self, old: &StreamRecord, voters: Vec<NodeId>) -> StreamRecord {
        let (mut record, before) = (old.clone(), &old.assignment.targets.voters);
        let is_copied = voters != *before && self.boot_of(before[0]) == old.founder;
        record.founder = old.founder.filter(|_| !is_copied).map(|old| self.boot_of(voters[0]).unwrap_or(old));
        if record.founder.is_some() && record.founder != old.founder {
            record.refounded = old.assignment.revision + 1;
        }
        record.assignment.targets.voters = voters;
        record
    }

    fn remove_tombstones(&mut self, turn: &mut Turn<'_>) {
        let (metadata, peers) = (&self.cluster.metadata, &self.cluster.nodes.peers);
        let members = metadata.nodes.iter().filter(|(_, record)| record.state == NodeState::Member);
        let applied =
            members.map(|(node, _)| peers.get(node).map_or(0, |peer| peer.beat.applied)).min().unwrap_or(0);
        if metadata.tombstones.len() > 2 * TOMBSTONES_KEPT
            && metadata.tombstones[TOMBSTONES_KEPT].0 <= applied
        {
            let command =
                Command::Release(metadata.tombstones.range(..TOMBSTONES_KEPT).map(|own| own.0).collect());
            self.update_and_wake(METADATA_ID, |stream| {
                stream.log.is_empty().then(|| stream.log.propose(turn.clock.unix, &command, Waiter::Nobody))
            });
        }
    }

    fn forget_tombstones(&mut self) {
        while self.cluster.metadata.tombstones.len() > TOMBSTONES_KEPT
            && let Some(&(sequence, group)) = self.cluster.metadata.tombstones.front()
            && self
                .metadata_stream()
                .is_some_and(|stream| stream.machine.messages.contains(sequence) == Poll::Ready(false))
        {
            self.cluster.metadata.tombstones.pop_front();
            self.cluster.metadata.streams.remove(&group);
        }
    }
}
