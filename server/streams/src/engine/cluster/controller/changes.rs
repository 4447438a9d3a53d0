//! Creates, updates, deletes and adopts streams.
//!
//! Each change takes effect with one record. It is answered once all reachable nodes have that record.

use super::state::{Change, Controller, Stage};
use crate::api::requests::Call;
use crate::api::subjects::Verb;
use crate::base::error::{Error, NO_LEADER, NO_STREAM, Result};
use crate::base::health::Problem;
use crate::base::members::{EPOCH_SHIFT, GroupId, METADATA};
use crate::base::node::NodeId;
use crate::base::time::SECOND;
use crate::base::{codes, json};
use crate::cluster::node_health::Peer;
use crate::cluster::wire::{Message, Request};
use crate::config::metadata_records::{Phase, StreamRecord};
use crate::config::stream::{Storage, StreamConfig};
use crate::context::host::StreamId;
use crate::context::reply::Reply;
use crate::context::turn::Turn;
use crate::engine::catalogue::{Catalogue, is_allowed};
use crate::engine::cluster::metadata_copy::Metadata;
use crate::shard_message::{ClusterMessage, ShardMessage};
use serde_json::json;
use std::collections::BTreeMap;

const PLACING_NANOS: u64 = SECOND;
/// Each step of a creation needs a sync, which a busy disk can make slow.
const CREATING_NANOS: u64 = 20 * SECOND;
const CHECKING_NANOS: u64 = 3 * SECOND;
const PUBLISHING_NANOS: u64 = SECOND;
/// A creation fails if its founder, or most of its nodes, have been silent for this long.
const SILENCE_NANOS: u64 = 2 * SECOND;
const LOADING_BYTES_MAX: usize = 256 << 10;
/// Common numbers of shards divide this, so consecutive streams also get different shards on a node that has
/// more shards than this one.
const SPREAD: u64 = 2_882_880;

/// Returns a random group id that has this shard on every node with as many shards as this one. On other
/// nodes, `number` decides.
fn draw_group(number: u64, shard: u16, turn: &mut Turn<'_>) -> GroupId {
    let drawn = ((turn.random() >> 2) / SPREAD + 1) * SPREAD + number % SPREAD;
    METADATA + drawn - drawn % u64::from(turn.common.shards) + u64::from(shard)
}

impl Controller<'_> {
    /// Takes a request for the metadata leader.
    pub fn on_request(&mut self, request: Request<'_>, turn: &mut Turn<'_>) {
        match request {
            Request::Call(call, _) if matches!(call.verb, Verb::Operate | Verb::RemovePeer) => {
                self.remove(*call, turn);
            }
            Request::Call(call, _) => self.take_once_loaded(*call, turn),
            Request::Adopt(group, node, record) if group > METADATA => self.adopt(group, node, *record, turn),
            Request::Prepared { group, leader, ticket, result } => {
                let is_awaiting =
                    |change: &Change| change.group == group && change.stage == Stage::Preparing(ticket);
                let Some(position) = self.state.changes.iter().position(is_awaiting) else { return };
                let mut change = self.state.changes.remove(position);
                match result {
                    Ok(config) => {
                        self.advance(Change { stage: Stage::Prepared(leader, config), ..change }, turn);
                    }
                    Err(_) if self.replace_founder(&mut change, turn) => self.state.changes.push(change),
                    Err(error) => self.fail(&change, error, turn),
                }
            }
            _ => {}
        }
    }

    /// Passes a call to the catalogue once this node knows the call's account.
    fn take_once_loaded(&mut self, call: Call, turn: &mut Turn<'_>) {
        let loading = self.state.changes.iter().filter(|change| change.stage == Stage::Loading);
        let waits =
            !is_allowed(&call, turn) || loading.clone().any(|change| change.call.account == call.account);
        if !waits || loading.map(|change| change.call.bytes()).sum::<usize>() > LOADING_BYTES_MAX {
            return self.catalogue.take(call, turn);
        }
        turn.host.load_account(&call.account);
        let deadline = turn.clock.now + CHECKING_NANOS;
        self.state.changes.push(Change { call, group: METADATA, stage: Stage::Loading, deadline });
    }

    /// Takes a change that the catalogue has allowed. Returns a request for the stream's leader, if the
    /// change needs one.
    pub fn begin_change(
        &mut self,
        id: StreamId,
        call: Call,
        is_new: bool,
        turn: &mut Turn<'_>,
    ) -> Option<Request<'static>> {
        let group = self.homes.group_of(id);
        let now = turn.clock.now;
        let mut change = Change { call, group, stage: Stage::Placing, deadline: now + PLACING_NANOS };
        let record = self.stream_record(group).filter(|record| record.phase == Phase::Active).cloned();
        match (change.call.verb, record) {
            _ if is_new => {
                change.group = draw_group(id.number, id.volume, turn);
                self.advance(change, turn);
            }
            (_, None) => self.fail(&change, NO_STREAM, turn),
            // The stream answers whether it has the same configuration.
            (Verb::Create, Some(_)) => {
                self.catalogue.settled(&change.call);
                return Some(Request::Call(Box::new(change.call), 0));
            }
            (Verb::Update, Some(record)) => {
                let ticket = turn.random() | 1;
                let check = Call { reply: Reply::default(), rest: ticket.to_string(), ..change.call.clone() };
                change.stage = Stage::Preparing(ticket);
                change.deadline = now + CHECKING_NANOS;
                self.state.changes.push(change);
                return Some(Request::Call(Box::new(check), record.assignment.revision));
            }
            (_, Some(record)) => {
                match change.call.read(turn.common).and_then(|_| self.check_deletion(&record, turn)) {
                    Ok(()) => {
                        let sequence = self.write_stream(group, record.tombstone(), turn);
                        self.await_record(change.call, group, sequence, turn);
                    }
                    Err(error) => self.fail(&change, error, turn),
                }
            }
        }
        None
    }

    /// A quorum behind a partition would go on acknowledging writes that the deletion then removes.
    fn check_deletion(&self, record: &StreamRecord, turn: &Turn<'_>) -> Result<()> {
        let voters = &record.assignment.targets.voters;
        let view = &turn.common.network.view;
        let unreachable =
            voters.iter().filter(|&&node| self.metadata.is_member(node) && !view.is_reachable(node));
        let why = "the stream's servers are unreachable: wait for them, or remove them from the cluster";
        Error { description: why.into(), ..NO_LEADER }.when(2 * unreachable.count() > voters.len())
    }

    /// Answers a call once the record with this sequence has reached the nodes.
    pub(super) fn await_record(&mut self, call: Call, group: GroupId, sequence: u64, turn: &Turn<'_>) {
        let deadline = turn.clock.now + PUBLISHING_NANOS;
        self.state.changes.push(Change { call, group, stage: Stage::Publishing(sequence), deadline });
    }

    pub(super) fn advance_changes(&mut self, turn: &mut Turn<'_>) {
        for change in std::mem::take(&mut self.state.changes) {
            turn.budget.charge(2);
            self.advance(change, turn);
        }
    }

    fn advance(&mut self, mut change: Change, turn: &mut Turn<'_>) {
        let is_late = change.deadline <= turn.clock.now;
        match change.stage {
            Stage::Loading if is_late || turn.host.allowance(&change.call.account).is_some() => {
                return self.catalogue.take(change.call, turn);
            }
            Stage::Loading => {}
            Stage::Placing => match self.place_new(&change, turn) {
                Ok(()) => {
                    change.stage = Stage::Preparing(0);
                    change.deadline = turn.clock.now + CREATING_NANOS;
                }
                Err(error) if is_late => return self.fail(&change, error, turn),
                Err(_) => {}
            },
            Stage::Preparing(ticket) => {
                if ticket == 0 && !is_late {
                    self.replace_founder(&mut change, turn);
                }
                if is_late || ticket == 0 && !self.can_be_created(change.group, turn.clock.now) {
                    return self.fail(&change, NO_LEADER, turn);
                }
            }
            Stage::Prepared(leader, ref config) => {
                let proposed = self.state.proposed.get(&change.group);
                if proposed.is_none_or(|proposed| proposed.sequence <= self.metadata.read) {
                    return match self.activate(change.group, leader, config, turn) {
                        Ok(sequence) => self.await_record(change.call, change.group, sequence, turn),
                        Err(error) => self.fail(&change, error, turn),
                    };
                }
                if is_late {
                    return self.fail(&change, NO_LEADER, turn);
                }
            }
            Stage::Publishing(sequence) => {
                if is_published(sequence, is_late, self.metadata, self.peers) {
                    release(&change.call, self.catalogue);
                    let record = self.stream_record(change.group);
                    return change.answer_success(record, turn);
                }
            }
        }
        self.state.changes.push(change);
    }

    /// The founder of a new stream, unless it has restarted.
    fn founder_of(&self, record: &StreamRecord) -> Option<&Peer> {
        self.peers.values().find(|peer| Some(peer.beat.boot) == record.founder)
    }

    /// Whether the founder of a new stream is still running, and a majority of its nodes is too.
    fn can_be_created(&self, group: GroupId, now: u64) -> bool {
        let Some(record) = self.stream_record(group) else { return false };
        let is_present = |peer: &Peer| peer.is_reachable || now <= peer.heard_at + SILENCE_NANOS;
        let voters = &record.assignment.targets.voters;
        let present = voters.iter().filter(|node| self.peers.get(node).is_some_and(is_present));
        self.founder_of(record).is_some_and(is_present) && present.count() > voters.len() / 2
    }

    /// The record of a stream that is about to be created.
    fn new_record(&self, call: &Call, group: GroupId, turn: &mut Turn<'_>) -> Result<StreamRecord> {
        let mut record = StreamRecord::new(&call.account, &json::parse(&call.payload, false)?);
        NO_LEADER.when(self.directory.get(&record.account, &record.name).is_some())?;
        let voters = self.place_new_stream(group, &record, turn);
        require_replicas(voters.len(), &record)?;
        record.phase = Phase::Creating;
        record.founder = Some(self.peers[&voters[0]].beat.boot);
        record.assignment.targets.voters = voters;
        Ok(record)
    }

    fn place_new(&mut self, change: &Change, turn: &mut Turn<'_>) -> Result<()> {
        let record = self.new_record(&change.call, change.group, turn)?;
        self.write_stream(change.group, record, turn);
        Ok(())
    }

    /// Starts a creation again under a new id, if its founder has stopped or cannot store it and another
    /// node can. Returns whether it did.
    fn replace_founder(&mut self, change: &mut Change, turn: &mut Turn<'_>) -> bool {
        let can_found = |record: &StreamRecord| self.founder_of(record).is_some_and(Peer::can_store);
        let is_stuck = |record: &&StreamRecord| record.phase == Phase::Creating && !can_found(record);
        let Some(stuck) = self.stream_record(change.group).filter(is_stuck).cloned() else { return false };
        let group = draw_group(change.group - METADATA, self.homes.shard(change.group), turn);
        let Some(record) = self.new_record(&change.call, group, turn).ok().filter(can_found) else {
            return false;
        };
        self.write_stream(change.group, stuck.tombstone(), turn);
        self.write_stream(group, record, turn);
        change.group = group;
        true
    }

    /// Records a created or updated stream. Returns the last sequence written.
    fn activate(&mut self, group: GroupId, leader: NodeId, text: &str, turn: &mut Turn<'_>) -> Result<u64> {
        let mut record = self.stream_record(group).ok_or(NO_STREAM)?.clone();
        let config: StreamConfig = json::parse(text.as_bytes(), false)?;
        let old = record.config();
        let old_targets = record.assignment.targets.clone();
        record.set_config(&config);
        if old.num_replicas != config.num_replicas
            || old.placement != config.placement
            || old.max_bytes != config.max_bytes
        {
            if config.num_replicas < old.num_replicas {
                record.assignment.targets.voters.sort_by_key(|&node| node != leader);
            }
            record.assignment.targets.voters = self.place_stream(group, &record, None, turn);
            require_replicas(record.assignment.targets.voters.len(), &record)?;
            self.reserve_replicas(&record.account, &old, &config, text, turn)?;
        }
        let is_volatile = config.storage == Storage::Memory
            && record.replicas == 1
            && record.assignment.targets == old_targets;
        record.phase = Phase::Active;
        record.founder = record.founder.filter(|_| is_volatile);
        // A new revision keeps nodes that do not know this mirror or source from serving its origins.
        let origins: Vec<GroupId> = config
            .origins()
            .filter_map(|origin| Some(self.directory.get(&record.account, &origin.name)?.key.number))
            .collect();
        let mut sequence = self.write_stream(group, record, turn);
        for origin in origins {
            if let Some(record) = self.stream_record(origin).cloned() {
                sequence = self.write_stream(origin, record, turn);
            }
        }
        Ok(sequence)
    }

    /// Records a stream that `node` has, but that the metadata lacks or knows in an earlier revision.
    fn adopt(&mut self, group: GroupId, node: NodeId, record: StreamRecord, turn: &mut Turn<'_>) {
        let is_known = self.stream_record(group).is_some_and(|known| {
            known.phase == Phase::Deleted || known.assignment.revision >= record.assignment.revision
        });
        // A removed node may hold streams whose tombstones are gone, or whose records a recovery has lost.
        let was_recovered =
            self.stream.group().is_some_and(|group| group.consensus.term() >> EPOCH_SHIFT > 0);
        if is_known
            || record.assignment.targets.voters.is_empty()
            || !self.metadata.is_member(node) && !was_recovered
        {
            return;
        }
        if let Err(Error { description, .. }) =
            self.catalogue.adopt(self.homes.listing(group, &record), self.directory, turn)
        {
            if node == turn.common.network.node {
                let conflict = ClusterMessage::Conflict(group, description.into_owned());
                ShardMessage::Cluster(conflict).send(self.homes.shard(group), turn);
            } else {
                Message::Conflict(&description).send(node, group, turn);
            }
            return;
        }
        // No client waits for this call. It releases the name in the catalogue.
        let call = Call {
            account: record.account.clone(),
            reply: Reply::default(),
            verb: Verb::Create,
            kind: String::new(),
            stream: record.name.clone(),
            rest: String::new(),
            payload: Vec::new(),
        };
        turn.host.log(false, format_args!("adopting stream {:?} of account {:?}", call.stream, call.account));
        let sequence = self.write_stream(group, record, turn);
        self.await_record(call, group, sequence, turn);
    }

    fn fail(&mut self, change: &Change, error: Error, turn: &mut Turn<'_>) {
        let unfinished = self.stream_record(change.group).filter(|record| record.phase == Phase::Creating);
        if let Some(record) = unfinished.cloned() {
            self.write_stream(change.group, record.tombstone(), turn);
        }
        release(&change.call, self.catalogue);
        change.call.answer(Err(error), turn);
    }
}

/// Whether this node has a committed record, and the other nodes either have it too or are not waited for.
pub(super) fn is_published(
    sequence: u64,
    is_late: bool,
    metadata: &Metadata,
    peers: &BTreeMap<NodeId, Peer>,
) -> bool {
    use Problem::{BrokenLinks, DiskFailed, DiskStalled, ShardStalled};
    let is_stuck = |problem| matches!(problem, DiskFailed | DiskStalled | BrokenLinks | ShardStalled);
    let lacks_record = |peer: &Peer| {
        peer.is_reachable && peer.beat.applied < sequence && !peer.problems().iter().any(is_stuck)
    };
    metadata.applied >= sequence && (is_late || !peers.values().any(lacks_record))
}

impl Change {
    /// The stream's leader answers a create or an update, with the stream's info.
    pub(super) fn answer_success(self, record: Option<&StreamRecord>, turn: &mut Turn<'_>) {
        let Change { call, group, .. } = self;
        if call.kind.is_empty() {
            return;
        }
        if call.verb.is_change() {
            call.advise_change(turn);
        }
        match record.filter(|_| matches!(call.verb, Verb::Create | Verb::Update)) {
            Some(record) => {
                let info = Box::new(Call { verb: Verb::Info, payload: Vec::new(), ..call });
                Request::Call(info, record.assignment.revision).submit(group, turn);
            }
            None => call.answer(Ok(json!({ "success": true })), turn),
        }
    }
}

/// Lets the catalogue pass on the next change of the call's stream.
pub(super) fn release(call: &Call, catalogue: &mut Catalogue) {
    if call.verb.is_change() {
        catalogue.settled(call);
    }
}

fn require_replicas(found: usize, record: &StreamRecord) -> Result<()> {
    let why = format!("{found} of {} servers are online and have the tags and the storage", record.replicas);
    Error::new(codes::NO_PEERS, format!("no suitable peers for placement: {why}"))
        .when(found < record.replicas)
}
