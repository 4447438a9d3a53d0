//! Creates, updates, deletes and adopts streams on the metadata leader.
//!
//! Each change takes effect with one record. It is answered once all reachable nodes have that record.

use super::state::{Change, Stage};
use crate::api::requests::Call;
use crate::api::subjects::Verb;
use crate::base::error::{Error, NO_LEADER, NO_STREAM, Result};
use crate::base::json;
use crate::base::members::{EPOCH_SHIFT, GroupId, METADATA};
use crate::base::node::NodeId;
use crate::base::time::SECOND;
use crate::cluster::wire::{Message, Request};
use crate::config::metadata_records::{Phase, StreamRecord};
use crate::config::stream::{Storage, StreamConfig};
use crate::context::host::StreamId;
use crate::context::reply::Reply;
use crate::context::turn::Turn;
use crate::engine::catalogue::is_allowed;
use crate::engine::state::Engine;
use crate::shard_message::{ClusterMessage, ShardMessage};
use serde_json::json;

const PLACING_NANOS: u64 = SECOND;
/// Each of a creation's steps needs a sync, which a busy disk can make slow.
const CREATING_NANOS: u64 = 20 * SECOND;
const CHECKING_NANOS: u64 = 3 * SECOND;
const PUBLISHING_NANOS: u64 = SECOND;
const LOADING_BYTES_MAX: usize = 256 << 10;
/// Common numbers of shards divide this, so consecutive streams get different shards on each node.
const SPREAD: u64 = 2_882_880;

fn no_peers(found: usize, record: &StreamRecord) -> Result<()> {
    let why = format!("{found} of {} servers are online and have the tags and the storage", record.replicas);
    Error::new(10005, format!("no suitable peers for placement: {why}")).when(found < record.replicas)
}

impl Engine {
    /// Takes a client's call on shard 0. What this node cannot decide goes to the metadata leader.
    pub fn take_cluster_call(&mut self, call: Call, turn: &mut Turn<'_>) {
        if call.verb == Verb::Operate && self.operate_locally(&call, turn) {
            return;
        }
        let (view, own) = (&turn.common.network.view, turn.common.network.node);
        let is_local = match call.verb {
            Verb::Operate | Verb::RemovePeer | Verb::Create | Verb::Update | Verb::Delete => false,
            Verb::Account | Verb::Names | Verb::List => {
                view.is_current || view.is_loaded && self.metadata_leader(view, own).is_none()
            }
            _ => self.directory.get(&call.account, &call.stream).is_some(),
        };
        if is_local {
            self.catalogue.take(call, turn);
        } else {
            self.route(METADATA, Request::Call(Box::new(call), 0), turn);
        }
    }

    /// Takes a request to the metadata leader.
    pub(super) fn control(&mut self, request: Request<'_>, turn: &mut Turn<'_>) {
        match (request, self.has_controller(turn)) {
            (Request::Call(call, _), false) => call.answer(Err(NO_LEADER), turn),
            (Request::Call(call, _), true) if matches!(call.verb, Verb::Operate | Verb::RemovePeer) => {
                self.operate(*call, turn);
            }
            (Request::Call(call, _), true) => self.take_once_loaded(*call, turn),
            (Request::Adopt(group, node, record), true) if group > METADATA => {
                self.adopt(group, node, *record, turn);
            }
            (Request::Prepared { group, leader, ticket, result }, true) => {
                let changes = &mut self.controller().changes;
                let Some(place) = changes
                    .iter()
                    .position(|own| (own.group, own.stage) == (group, Stage::Preparing(ticket)))
                else {
                    return;
                };
                let change = changes.remove(place);
                match result.and_then(|config| self.activate(group, leader, &config, turn)) {
                    Ok(sequence) => self.await_record(change.call, group, sequence, turn),
                    Err(error) => self.fail(&change, error, turn),
                }
            }
            _ => {}
        }
    }

    fn take_once_loaded(&mut self, call: Call, turn: &mut Turn<'_>) {
        let changes = &mut self.controller().changes;
        let loading = changes.iter().filter(|own| own.stage == Stage::Loading);
        let waits = !is_allowed(&call, turn) || loading.clone().any(|own| own.call.account == call.account);
        if !waits || loading.map(|own| own.call.bytes()).sum::<usize>() > LOADING_BYTES_MAX {
            return self.catalogue.take(call, turn);
        }
        turn.host.load_account(&call.account);
        changes.push(Change {
            call,
            group: METADATA,
            stage: Stage::Loading,
            deadline: turn.clock.now + CHECKING_NANOS,
        });
    }

    /// Takes a change that the catalogue has allowed.
    pub fn begin_change(&mut self, id: StreamId, call: Call, is_new: bool, turn: &mut Turn<'_>) {
        let (group, now) = (self.cluster.group_of(id), turn.clock.now);
        let mut change = Change { call, group, stage: Stage::Placing, deadline: now + PLACING_NANOS };
        if !self.has_controller(turn) {
            return self.fail(&change, NO_LEADER, turn);
        }
        match (
            change.call.verb,
            self.stream_record(group).filter(|record| record.phase == Phase::Active).cloned(),
        ) {
            _ if is_new => {
                change.group = METADATA + ((turn.random() >> 2) / SPREAD + 1) * SPREAD + id.number % SPREAD;
                self.advance(change, turn);
            }
            (_, None) => self.fail(&change, NO_STREAM, turn),
            (Verb::Create, Some(_)) => {
                self.catalogue.settled(&change.call);
                self.route(group, Request::Call(Box::new(change.call), 0), turn);
            }
            (Verb::Update, Some(record)) => {
                let ticket = turn.random() | 1;
                let check = Call { reply: Reply::default(), rest: ticket.to_string(), ..change.call.clone() };
                self.route(group, Request::Call(Box::new(check), record.assignment.revision), turn);
                self.controller().changes.push(Change {
                    stage: Stage::Preparing(ticket),
                    deadline: now + CHECKING_NANOS,
                    ..change
                });
            }
            (_, Some(record)) => match change
                .call
                .read(turn.common)
                .and_then(|_| self.check_deletion(&record, turn))
                .map(|()| self.write_stream(group, record.tombstone(), turn))
            {
                Ok(sequence) => self.await_record(change.call, group, sequence, turn),
                Err(error) => self.fail(&change, error, turn),
            },
        }
    }

    /// A quorum behind a partition would go on acknowledging writes that the deletion then removes.
    fn check_deletion(&self, record: &StreamRecord, turn: &Turn<'_>) -> Result<()> {
        let (voters, view) = (&record.assignment.targets.voters, &turn.common.network.view);
        let members = self.candidates();
        let away = members.iter().filter(|own| voters.contains(&own.node) && !view.is_reachable(own.node));
        let why = "the stream's servers are unreachable: wait for them, or remove them from the cluster";
        Error { description: why.into(), ..NO_LEADER }.when(2 * away.count() > voters.len())
    }

    pub(super) fn await_record(&mut self, call: Call, group: GroupId, sequence: u64, turn: &Turn<'_>) {
        let deadline = turn.clock.now + PUBLISHING_NANOS;
        self.controller().changes.push(Change { call, group, stage: Stage::Publishing(sequence), deadline });
    }

    pub(super) fn advance_changes(&mut self, turn: &mut Turn<'_>) {
        for change in std::mem::take(&mut self.controller().changes) {
            turn.budget.charge(2);
            self.advance(change, turn);
        }
    }

    fn advance(&mut self, mut change: Change, turn: &mut Turn<'_>) {
        let (is_late, peers) = (change.deadline <= turn.clock.now, &self.cluster.nodes.peers);
        match change.stage {
            Stage::Loading if is_late || turn.host.allowance(&change.call.account).is_some() => {
                return self.catalogue.take(change.call, turn);
            }
            Stage::Loading => {}
            Stage::Placing => match self.place_new(&change, turn) {
                Ok(()) => {
                    (change.stage, change.deadline) = (Stage::Preparing(0), turn.clock.now + CREATING_NANOS);
                }
                Err(error) if is_late => return self.fail(&change, error, turn),
                Err(_) => {}
            },
            Stage::Preparing(ticket) => {
                let is_gone = |node| {
                    peers
                        .get(&node)
                        .is_none_or(|peer| !peer.is_reachable && peer.heard_at + 2 * SECOND < turn.clock.now)
                };
                let has_founder =
                    |record: &StreamRecord| peers.values().any(|peer| Some(peer.beat.boot) == record.founder);
                let is_doomed = |record: &StreamRecord| {
                    !has_founder(record) || record.assignment.targets.all().any(is_gone)
                };
                if is_late || ticket == 0 && self.stream_record(change.group).is_none_or(is_doomed) {
                    return self.fail(&change, NO_LEADER, turn);
                }
            }
            Stage::Publishing(sequence) => {
                let is_everywhere = peers.values().all(|peer| {
                    !peer.is_reachable || peer.beat.has_disk_fault || peer.beat.applied >= sequence
                });
                if self.cluster.metadata.applied >= sequence && (is_everywhere || is_late) {
                    return self.finish(change, turn);
                }
            }
        }
        self.controller().changes.push(change);
    }

    fn place_new(&mut self, change: &Change, turn: &mut Turn<'_>) -> Result<()> {
        let mut record = StreamRecord::new(&change.call.account, &json::parse(&change.call.payload, false)?);
        NO_LEADER.when(self.directory.get(&record.account, &record.name).is_some())?;
        let voters = self.place_stream(change.group, &record, None, turn);
        no_peers(voters.len(), &record)?;
        (record.phase, record.founder) =
            (Phase::Creating, Some(self.cluster.nodes.peers[&voters[0]].beat.boot));
        record.assignment.targets.voters = voters;
        self.write_stream(change.group, record, turn);
        Ok(())
    }

    /// Records a created or updated stream. Returns the last sequence written.
    fn activate(&mut self, group: GroupId, leader: NodeId, text: &str, turn: &mut Turn<'_>) -> Result<u64> {
        let (mut record, config): (_, StreamConfig) =
            (self.stream_record(group).ok_or(NO_STREAM)?.clone(), json::parse(text.as_bytes(), false)?);
        let (old, before) = (record.config(), record.assignment.targets.clone());
        record.set_config(&config);
        if (old.num_replicas, &old.placement, old.max_bytes)
            != (config.num_replicas, &config.placement, config.max_bytes)
        {
            if config.num_replicas < old.num_replicas {
                record.assignment.targets.voters.sort_by_key(|&node| node != leader);
            }
            record.assignment.targets.voters = self.place_stream(group, &record, None, turn);
            no_peers(record.assignment.targets.voters.len(), &record)?;
            self.reserve_replicas(&record.account, (&old, &config), text, turn)?;
        }
        let is_volatile =
            config.storage == Storage::Memory && record.replicas == 1 && record.assignment.targets == before;
        (record.phase, record.founder) = (Phase::Active, record.founder.filter(|_| is_volatile));
        // A new revision keeps nodes that do not know this copier from serving its origins.
        let origins: Vec<_> = config
            .origins()
            .filter_map(|own| Some(self.directory.get(&record.account, &own.name)?.key.number))
            .collect();
        let mut sequence = self.write_stream(group, record, turn);
        for origin in origins {
            sequence = self
                .stream_record(origin)
                .cloned()
                .map_or(sequence, |record| self.write_stream(origin, record, turn));
        }
        Ok(sequence)
    }

    fn adopt(&mut self, group: GroupId, node: NodeId, record: StreamRecord, turn: &mut Turn<'_>) {
        let is_known = self.stream_record(group).is_some_and(|own| {
            own.phase == Phase::Deleted || own.assignment.revision >= record.assignment.revision
        });
        // A removed node may hold streams whose tombstones are gone, or whose records a recovery has lost.
        let was_recovered = self
            .metadata_stream()
            .and_then(|own| own.group())
            .is_some_and(|own| own.consensus.term() >> EPOCH_SHIFT > 0);
        let is_member = self.candidates().iter().any(|own| own.node == node);
        if is_known || record.assignment.targets.voters.is_empty() || !is_member && !was_recovered {
            return;
        }
        if let Err(Error { description, .. }) =
            self.catalogue.adopt(self.listing_of(group, &record), &self.directory, turn)
        {
            if node == turn.common.network.node {
                ShardMessage::Cluster(ClusterMessage::Conflict(group, description.to_string()))
                    .send(self.cluster.home_shard(group), turn);
            }
            _ = Message::Conflict(&description).send(node, group, turn);
            return;
        }
        let (account, stream) = (record.account.clone(), record.name.clone());
        turn.host.log(false, format_args!("adopting stream {stream:?} of account {account:?}"));
        let ((reply, kind, rest, payload), sequence) =
            (Default::default(), self.write_stream(group, record, turn));
        self.await_record(
            Call { account, reply, verb: Verb::Create, kind, stream, rest, payload },
            group,
            sequence,
            turn,
        );
    }

    fn release(&mut self, call: &Call) {
        if call.verb.is_change() {
            self.catalogue.settled(call);
        }
    }

    fn finish(&mut self, Change { call, group, .. }: Change, turn: &mut Turn<'_>) {
        self.release(&call);
        if call.kind.is_empty() {
            return;
        }
        call.verb.is_change().then(|| call.advise_change(turn));
        match self.stream_record(group).filter(|_| matches!(call.verb, Verb::Create | Verb::Update)) {
            Some(record) => {
                let info = Box::new(Call { verb: Verb::Info, payload: Vec::new(), ..call });
                Request::Call(info, record.assignment.revision).submit(group, turn);
            }
            None => call.answer(Ok(json!({ "success": true })), turn),
        }
    }

    fn fail(&mut self, change: &Change, error: Error, turn: &mut Turn<'_>) {
        let unfinished =
            self.stream_record(change.group).filter(|record| record.phase == Phase::Creating).cloned();
        if let Some(record) = unfinished.filter(|_| self.cluster.controller.is_some()) {
            self.write_stream(change.group, record.tombstone(), turn);
        }
        self.release(&change.call);
        change.call.answer(Err(error), turn);
    }

    /// The tenure is over. A change that has had no effect goes to the next leader.
    pub(super) fn abandon(&mut self, change: Change, turn: &mut Turn<'_>) {
        match change.stage {
            Stage::Publishing(sequence) if sequence <= self.cluster.metadata.applied => {
                self.finish(change, turn);
            }
            Stage::Publishing(_) => self.release(&change.call),
            Stage::Loading => Request::Call(Box::new(change.call), 0).submit(METADATA, turn),
            Stage::Placing | Stage::Preparing(_) => {
                self.release(&change.call);
                Request::Call(Box::new(change.call), 0).submit(METADATA, turn);
            }
        }
    }
}
