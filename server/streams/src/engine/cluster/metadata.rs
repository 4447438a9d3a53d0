//! Reads this node's copy of the metadata stream, and passes its records to all shards.

use super::metadata_copy::{Metadata, TOMBSTONES_KEPT};
use super::state::METADATA_ID;
use crate::base::json;
use crate::base::members::METADATA;
use crate::config::metadata_records::{MetadataRecord, NodeState, Phase};
use crate::context::turn::Turn;
use crate::engine::state::Engine;
use crate::index::messages::ReadError;
use crate::shard_message::{ClusterMessage, Listing, ShardMessage};
use crate::stream::state::Stream;
use std::task::{Poll, ready};

impl Engine {
    pub(super) fn metadata_stream(&self) -> Option<&Stream> {
        self.streams.get(&METADATA_ID).map(|(stream, _)| &**stream).filter(|stream| stream.group().is_some())
    }

    /// The cluster's id, or 0 if this node is in no cluster.
    pub(super) fn cluster_id(&self) -> u64 {
        self.metadata_stream().map_or(0, |stream| stream.machine.birth.seed)
    }

    /// Reads one turn's worth of records, once all shards have the earlier ones. Returns when to continue.
    pub(super) fn read_metadata(&mut self, turn: &mut Turn<'_>) -> Option<u64> {
        let before = self.cluster.metadata.read;
        let applied = self.cluster.metadata.applied;
        let Some(stream) = self.metadata_stream() else {
            if before > 0 {
                self.cluster.metadata = Metadata::default();
                self.cluster.nodes.is_view_stale = true;
                self.cluster.readiness.forget_records();
                ShardMessage::Cluster(ClusterMessage::Applied(0)).send_to_all_shards(turn);
            }
            return None;
        };
        let replication = &stream.machine.replication;
        let last = stream.machine.counters.last;
        // A repair may have left gaps. A volume that is only read-only still has a valid prefix of the log.
        if before > applied || replication.is_partial() || replication.is_lossy && !stream.is_read_only {
            return None;
        }
        if before >= last {
            self.cluster.nodes.is_view_stale |=
                last > 0 && !std::mem::replace(&mut self.cluster.metadata.is_loaded, true);
            return None;
        }
        while self.cluster.metadata.read < last
            && !turn.budget.is_spent()
            && self.read_record(turn).is_ready()
        {}
        let pager = &mut self.streams.get_mut(&METADATA_ID)?.0.machine.messages.pager;
        for load in pager.take_requests() {
            self.reads.push(METADATA_ID, load);
        }
        if self.cluster.metadata.read > before {
            ShardMessage::Cluster(ClusterMessage::Applied(self.cluster.metadata.read))
                .send_to_all_shards(turn);
        }
        if !pager.damaged.is_empty() {
            self.scheduler.wake(METADATA_ID);
            return Some(0);
        }
        None
    }

    /// Reads the next record into this node's copy. Returns `Pending` if it must be loaded from disk first.
    fn read_record(&mut self, turn: &mut Turn<'_>) -> Poll<()> {
        let machine = &mut self.streams.get_mut(&METADATA_ID).expect("the metadata exists").0.machine;
        let sequence = ready!(machine.messages.at_least(self.cluster.metadata.read + 1))
            .map_or(machine.counters.last, |entry| entry.sequence);
        let record = match machine.messages.read(sequence, true) {
            Ok(message) => Some(postcard::from_bytes(message.whole).map_err(|_| message.subject.to_owned())),
            Err(ReadError::Cold | ReadError::Failing) => return Poll::Pending,
            Err(ReadError::Absent | ReadError::Lost) => None,
        };
        let metadata = &mut self.cluster.metadata;
        metadata.read = sequence;
        match record {
            Some(Err(key)) => {
                let group = MetadataRecord::group_of(&key).unwrap_or(METADATA);
                ShardMessage::Cluster(ClusterMessage::UnknownRecord(group, key)).send_to_all_shards(turn);
            }
            Some(Ok(MetadataRecord::Release(node, release))) => {
                metadata.releases.insert(node, release);
                self.cluster.nodes.is_view_stale = true;
            }
            Some(Ok(MetadataRecord::Node(node, record))) => {
                metadata.nodes.insert(node, record);
                self.find_predecessors(turn);
                self.cluster.nodes.is_view_stale = true;
                if let Some(controller) = &mut self.cluster.controller {
                    controller.request_sweep();
                }
            }
            Some(Ok(MetadataRecord::Stream(group, record))) if group > METADATA => {
                self.cluster.readiness.update(group, Some(&record), turn.common.network.node);
                turn.budget.charge(json::steps(record.assignment.config.len()));
                let before = metadata.streams.insert(group, record.clone());
                for (record, sign) in before.iter().map(|before| (before, -1)).chain([(&record, 1)]) {
                    for node in record.assignment.targets.all() {
                        metadata.assigned.entry(node).or_default().count(node, record, sign);
                    }
                }
                // An adopted stream may be on a node that was removed.
                let is_adopted = record.phase == Phase::Active
                    && record.assignment.targets.all().any(|node| {
                        metadata.nodes.get(&node).is_some_and(|known| known.state == NodeState::Removed)
                    });
                if is_adopted && let Some(controller) = &mut self.cluster.controller {
                    controller.request_sweep();
                }
                if record.phase == Phase::Deleted {
                    metadata.tombstones.push_back((sequence, group));
                }
                let listing = (record.phase == Phase::Active)
                    .then(|| Box::new(self.cluster.homes.listing(group, &record)));
                ShardMessage::Cluster(ClusterMessage::Record(group, Box::new(record), listing))
                    .send_to_all_shards(turn);
            }
            _ => {}
        }
        Poll::Ready(())
    }

    /// Drops the records of deleted streams whose tombstones the metadata leader has removed.
    pub(super) fn forget_tombstones(&mut self) {
        while self.cluster.metadata.tombstones.len() > TOMBSTONES_KEPT
            && let Some(&(sequence, group)) = self.cluster.metadata.tombstones.front()
            && let Some(stream) = self.metadata_stream()
            && stream.machine.messages.contains(sequence) == Poll::Ready(false)
        {
            self.cluster.metadata.tombstones.pop_front();
            self.cluster.metadata.streams.remove(&group);
        }
    }

    /// Handles the report that the records up to `sequence` have been passed to the shards. A sequence of 0
    /// means that this node has lost its copy of the metadata.
    pub(super) fn on_applied(&mut self, sequence: u64, turn: &mut Turn<'_>) {
        if sequence == 0 {
            // Streams stop serving first, so that they do not treat the missing listings as deleted mirrors.
            self.cluster.records.clear();
            self.cluster.unsupported_records.clear();
            self.streams.change_each(|stream| {
                stream.forget_record(turn);
                self.scheduler.wake(stream.id);
            });
            for listing in self.directory.after("", "").cloned().collect::<Vec<Listing>>() {
                self.relist(&listing.account, &listing.name, None, turn);
            }
        }
        if turn.common.shard == 0 && sequence <= self.cluster.metadata.read {
            self.cluster.metadata.applied = sequence;
            if let Some(controller) = &mut self.cluster.controller {
                controller.wake();
            }
            self.send_beats(turn);
        }
    }
}
