//! Creates this shard's replicas, passes them their records and messages, and counts them.

use super::homes::key_of;
use crate::base::error::{Result, SERVER_FULL, TOO_MANY_REQUESTS};
use crate::base::members::{GroupId, METADATA};
use crate::base::node::NodeId;
use crate::base::{frame, json};
use crate::cluster::wire::{CatchUp, CatchUpStep, Health, ReplicaMessage, Request};
use crate::config::metadata_records::{Phase, StreamRecord};
use crate::context::host::StreamId;
use crate::context::turn::Turn;
use crate::engine::state::Engine;
use crate::machine::command::{Birth, Command};
use crate::machine::state::Machine;
use crate::shard_message::Listing;
use crate::store::flush::HardState;
use crate::store::replica::Replica;
use crate::stream::replica::clustered::Clustered;
use crate::stream::replica::gauges::ReplicaGauges;
use crate::stream::replica::state::{Group, put_local};
use crate::stream::state::Stream;
use crate::stream::waiters::Waiter;
use std::collections::BTreeMap;
use std::sync::Arc;

const EARLY_CATCH_UPS_MAX: usize = 256;

impl Engine {
    /// Adds a stream that was recovered or is about to be created.
    pub fn add_to_cluster(&mut self, mut stream: Box<Stream>, stored: Option<Replica>) {
        let id = self.cluster.homes.group_of(stream.id);
        let mut group = None;
        stream.log.uses_reserve = id == METADATA;
        if let Some(base) = stream.machine.replication.base {
            stream.log.follow(stored.unwrap_or_default());
            group = Some(Box::new(Group::resume(id, base, &stream.machine, &stream.log)));
        }
        stream.machine.replication.is_lossy |=
            stream.is_on_disk() && self.volumes[&stream.id.volume].has_failed;
        let record = self.cluster.records.get(&id).cloned();
        let has_unsupported_record = self.cluster.unsupported_records.contains(&id);
        stream.key = key_of(id);
        stream.cluster =
            Some(Box::new(Clustered { id, record, group, has_unsupported_record, ..Clustered::default() }));
        self.add(stream);
    }

    /// Registers the mirrors and sources of a formerly standalone store with their origins. Streams are
    /// adopted one by one, and origins must meanwhile keep the messages that are still to be copied.
    pub fn link_standalone_copiers(&mut self, all: &[Listing]) {
        let standalone = all.iter().filter(|listing| listing.id.number < METADATA);
        let ids: BTreeMap<_, _> =
            standalone.clone().map(|listing| ((&listing.account, &listing.name), listing.id)).collect();
        for copier in standalone {
            let group = self.cluster.homes.group_of(copier.id);
            for (name, sources) in &copier.sources {
                let Some(&origin) = ids.get(&(&copier.account, name)) else { continue };
                self.update_and_wake(origin, |stream| {
                    stream.releases.set_copiers(key_of(group), sources.clone());
                });
                self.cluster.unlisted_copiers.entry(group).or_default().push(origin);
            }
        }
    }

    /// Adds an empty stream, whose log the caller starts.
    pub(super) fn create_replica(
        &mut self,
        group: GroupId,
        birth: Birth,
        config: &str,
        is_replicated: bool,
        turn: &mut Turn<'_>,
    ) -> Result<StreamId> {
        let id = self.cluster.homes.id(group);
        let mut machine = Machine::new(birth, config, turn.common.settings.sizes.chunk_bytes);
        SERVER_FULL
            .when(group != METADATA && self.memory_for(&machine.birth.account, turn).bytes_left == 0)?;
        // An earlier replica with the same id must be gone, and its reads complete.
        TOO_MANY_REQUESTS.when(
            self.streams.contains_key(&id)
                || self.reads.in_flight.iter().any(|(_, (read, _))| read.stream == id),
        )?;
        // The cache and a checkpoint may still refer to the earlier replica's chunks, so the versions must
        // differ.
        self.cluster.replicas_created += 1;
        machine.messages.versions = self.cluster.replicas_created << 40;
        self.reads.retries.retain(|(_, read)| read.stream != id);
        let settings = &turn.common.settings;
        let stream = Stream::new(
            id,
            if is_replicated { machine.on_disk() } else { machine },
            settings.sizes,
            &settings.domain,
        );
        if stream.is_on_disk() {
            self.volume(id.volume).check_accepts_messages()?;
        }
        self.add_to_cluster(stream, None);
        self.find_copiers(id);
        Ok(id)
    }

    /// Applies a stream's record to this shard's directory and, if the stream belongs to this shard, to its
    /// replica.
    pub(super) fn on_record(
        &mut self,
        group: GroupId,
        record: &StreamRecord,
        listing: Option<&Listing>,
        turn: &mut Turn<'_>,
    ) {
        for origin in self.cluster.unlisted_copiers.remove(&group).unwrap_or_default() {
            self.update_and_wake(origin, |stream| {
                stream.releases.set_copiers(key_of(group), BTreeMap::new());
            });
        }
        let listed = self.directory.get(&record.account, &record.name);
        if listed != listing && (listing.is_some() || listed.is_some_and(|listed| listed.key.number == group))
        {
            self.relist(&record.account, &record.name, listing, turn);
        }
        if self.cluster.homes.shard(group) != turn.common.shard {
            return;
        }
        turn.budget.charge(json::steps(record.assignment.config.len()));
        self.check_record(group, record.unsupported_part(), turn);
        let id = self.cluster.homes.id(group);
        let record = Arc::new(record.clone());
        let before = self.cluster.records.remove(&group);
        let early = self.cluster.early_catch_ups.remove(&group);
        if record.phase == Phase::Deleted {
            self.cluster.forwarder.on_deleted(group);
            self.update_and_wake(id, |stream| stream.discard(true, turn));
            return;
        }
        self.cluster.records.insert(group, record.clone());
        let exists =
            self.update_and_wake(id, |stream| stream.clustered().record = Some(record.clone())).is_some();
        let is_founder = record.founder == Some(turn.common.network.view.boot);
        self.update_and_wake(id, |stream| {
            let is_replaced = record.founder.is_some()
                || (1..record.refounded).contains(&stream.machine.replication.revision);
            if is_replaced && !is_founder && !stream.is_on_disk() {
                stream.discard(false, turn);
            }
        });
        let is_supported = !self.cluster.unsupported_records.contains(&group);
        if !exists
            && is_founder
            && is_supported
            && before.is_none_or(|before| before.founder != record.founder)
        {
            self.create_first_replica(group, &record, turn);
        }
        if let Some((from, bytes)) = early {
            self.on_replica_message(
                from,
                group,
                postcard::from_bytes(&bytes).expect("this node has encoded it"),
                turn,
            );
        }
    }

    /// Creates a stream's first replica, on the node that its record names as founder.
    fn create_first_replica(&mut self, group: GroupId, record: &StreamRecord, turn: &mut Turn<'_>) {
        let config = &record.assignment.config;
        let leader = turn.common.network.node;
        let birth = Birth { account: record.account.clone(), created: turn.clock.unix, seed: turn.random() };
        let is_replicated = record.assignment.targets.voters.len() > 1;
        match self.create_replica(group, birth.clone(), config, is_replicated, turn) {
            Ok(id) => {
                self.update_and_wake(id, |stream| {
                    stream.log.propose(turn.clock.unix, &Command::Create(birth, config), Waiter::Nobody)
                });
            }
            Err(error) => {
                Request::Prepared { group, leader, ticket: 0, result: Err(error) }.submit(METADATA, turn);
            }
        }
    }

    /// Passes a message to its replica. The first step of a catch-up creates the replica if it does not
    /// exist.
    pub(super) fn on_replica_message(
        &mut self,
        from: NodeId,
        group: GroupId,
        message: ReplicaMessage<'_>,
        turn: &mut Turn<'_>,
    ) {
        let id = self.cluster.homes.id(group);
        match &message {
            _ if self.streams.contains_key(&id) => {}
            ReplicaMessage::Raft(message) => {
                return ReplicaMessage::Unable(message.to, Health::Missing).send(from, group, turn);
            }
            ReplicaMessage::CatchUp(step) => {
                let record = self.cluster.records.get(&group);
                if group != METADATA
                    && !record
                        .is_some_and(|record| record.assignment.targets.contains(turn.common.network.node))
                {
                    let early = &mut self.cluster.early_catch_ups;
                    if early.len() >= EARLY_CATCH_UPS_MAX {
                        early.pop_first();
                    }
                    if matches!(step.step, CatchUpStep::Begin(..)) {
                        early.insert(group, (from, frame::encode(&message)));
                    }
                    return;
                }
                if self.create_follower(group, step, turn).is_none() {
                    return ReplicaMessage::Refusal(step.ticket).send(from, group, turn);
                }
            }
            _ => return,
        }
        let conditions = self.conditions(id, turn);
        let Some((stream, _)) = self.streams.get_mut(&id) else { return };
        let (is_for_raft, was_serving) = (matches!(message, ReplicaMessage::Raft(_)), stream.is_serving());
        stream.on_replica_message(from, message, conditions, turn);
        // Raft keeps what it has received until the turn, so the stream's usage is unchanged.
        if is_for_raft && stream.is_steady() && stream.is_serving() == was_serving {
            self.scheduler.wake_briefly(id);
        } else {
            self.update_and_wake(id, |_| ());
        }
    }

    /// Creates a partial replica from the first step of a catch-up. Returns `None` if that fails.
    fn create_follower(&mut self, group: GroupId, first: &CatchUp<'_>, turn: &mut Turn<'_>) -> Option<()> {
        let CatchUpStep::Begin(birth, config) = &first.step else { return None };
        let create = Command::Create(birth.clone(), config);
        let mut commands = Vec::new();
        if !create.is_well_formed() || !first.members.is_valid() {
            return None;
        }
        put_local(create, &mut commands);
        let id = self.create_replica(group, birth.clone(), config, true, turn).ok()?;
        self.cluster.nodes.is_view_stale |= group == METADATA;
        self.update_and_wake(id, |stream| {
            stream.log.follow(Replica::default());
            stream.log.set_hard_state(HardState { term: first.term, ..HardState::default() });
            let replica = turn.random() | 1;
            let group = Group::rebase(
                group,
                replica,
                first.point,
                true,
                first.members.clone(),
                commands,
                &mut stream.log,
            );
            stream.clustered().group = Some(Box::new(group));
        })
    }

    /// After each turn of a stream: passes on the requests that waited for it, and updates the gauges, the
    /// catch-up budget and its readiness.
    pub fn after_turn(&mut self, id: StreamId, turn: &mut Turn<'_>) {
        if let Some((stream, _)) = self.streams.get_mut(&id)
            && let Some(requests) = stream.finish_handback(turn)
        {
            self.cluster.forwarder.on_handback(stream.key.number, requests, turn);
        }
        self.release_reads(id, turn);
        let Some((stream, _)) = self.streams.get_mut(&id) else { return };
        stream.release_catch_up_slots(turn);
        let network = &mut turn.common.network;
        let group = stream.group();
        let key = stream.key.number;
        let is_serving = stream.is_serving();
        let is_current =
            |node: &&NodeId| group.is_none_or(|group| group.has_current_voter(**node, &network.view));
        let current = || stream.machine.replication.targets.voters.iter().filter(is_current).count() as i64;
        let tail_bytes = group.map_or(0, |group| group.consensus.tail_bytes());
        let is_new = stream.record().is_some_and(|record| record.phase == Phase::Creating);
        let is_lagging = !is_new && group.is_some_and(Group::is_lagging);
        let gauges = if key == METADATA {
            ReplicaGauges { is_lagging, tail_bytes, ..ReplicaGauges::default() }
        } else {
            ReplicaGauges {
                exists: !stream.machine.is_deleted,
                leads: is_serving,
                is_leaderless: group
                    .is_some_and(|group| group.consensus.leader().is_none() && !group.base.is_partial),
                is_quiesced: group.is_some_and(|group| group.is_quiesced()),
                is_catching_up: group.is_some_and(|group| group.base.is_partial),
                is_under_replicated: is_serving && current() < stream.machine.config.num_replicas,
                is_lagging,
                tail_bytes,
            }
        };
        stream.clustered().counted.update(gauges, network);
        let is_current = stream.is_current_replica();
        if std::mem::replace(&mut stream.clustered().is_reported_current, is_current) != is_current {
            self.cluster.current_changes.push((key, is_current));
        }
        if is_serving {
            self.cluster.forwarder.on_served(key);
        }
    }

    /// Logs, once per stream, that the metadata leader has refused to adopt it.
    pub(super) fn report_conflict(&mut self, group: GroupId, why: &str, turn: &mut Turn<'_>) {
        if let Some((stream, _)) = self.streams.get_mut(&self.cluster.homes.id(group))
            && !std::mem::replace(&mut stream.clustered().has_conflict, true)
        {
            let name = &stream.machine.config.name;
            let account = stream.account();
            turn.host.log(
                true,
                format_args!(
                    "stream {name:?} of account {account:?} stays offline until this conflict ends: {why:?}"
                ),
            );
        }
    }
}
