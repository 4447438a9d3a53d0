//! Catch-up, which replaces Raft's snapshot transfer: the leader sends a replica that is new or behind the
//! tail only the state that it lacks, one confirmed step at a time.
//!
//! The replica changes in place. That is safe because it lacks a committed entry, and so cannot be elected.
//! The stream never waits for a catch-up, and the node's budget limits how many run at once.

use super::messages::takes_messages;
use super::state::{CatchUpStart, Group, IncomingCatchUp, OutgoingCatchUp, Pin, Replicator, put_local};
use super::trimming::find_gaps;
use crate::base::budget::Budget;
use crate::base::members::{Assignment, METADATA, Point};
use crate::base::node::NodeId;
use crate::base::time::SECOND;
use crate::cluster::wire::{CatchUp, CatchUpStep, Health, Receipt, ReplicaMessage};
use crate::config::stream::Storage;
use crate::context::turn::{Common, Turn};
use crate::machine::command::{ClusterCommand, Command};
use crate::machine::export::Exporter;
use crate::machine::state::{Machine, Removals};
use crate::stream::conditions::Conditions;
use crate::stream::state::Stream;
use std::collections::VecDeque;
use std::task::{Poll, ready};

/// The timeout of one step. It doubles with each consecutive failure, and grows by a second per megabyte.
const STEP_NANOS: u64 = SECOND;
const DOUBLINGS_MAX: u32 = 4;
/// The average delay after a refused catch-up.
const RETRY_NANOS: u64 = SECOND / 4;
/// How long the leader keeps the tail for a replica after its catch-up.
const PIN_NANOS: u64 = 5 * SECOND;
/// A receiver gives its slot to another stream if the next step does not arrive within this time.
const SLOT_NANOS: u64 = 5 * SECOND;

impl OutgoingCatchUp {
    /// Collects the next step: the removals among the replica's messages first, then snapshot records.
    ///
    /// The stream pauses for the last records, so those are collected at once, in as many steps as they need.
    fn collect(
        &mut self,
        machine: &mut Machine,
        is_applying: bool,
        bytes_max: usize,
        budget: &mut Budget,
    ) -> Poll<()> {
        ready!(find_gaps(machine, &mut self.unchecked, &mut self.gaps, budget));
        while let Some(exporter) =
            self.exporter.as_mut().filter(|it| !it.is_done() && self.unchecked.is_empty())
        {
            if self.records.len() < bytes_max {
                ready!(exporter.step(machine, is_applying, &mut self.records, budget));
            } else if exporter.pauses(machine) {
                self.complete_step();
            } else {
                break;
            }
        }
        self.complete_step();
        Poll::Ready(())
    }

    fn complete_step(&mut self) {
        let mut commands = Vec::new();
        put_local(ClusterCommand::Gaps(std::mem::take(&mut self.gaps)), &mut commands);
        put_local(ClusterCommand::CatchUp(std::mem::take(&mut self.records)[..].into()), &mut commands);
        self.steps.push_back(commands);
    }

    /// Adds the state that snapshot records lack to the last step. The machine has applied `point`.
    fn end_export(&mut self, machine: &Machine, point: Point) {
        let Machine { replication, config_text, handover, .. } = machine;
        let commands = self.steps.back_mut().expect("the last step is complete");
        let targets = replication.targets.clone();
        let assignment = Assignment { revision: replication.revision, targets, config: config_text.clone() };
        put_local(ClusterCommand::Assign(assignment), commands);
        put_local(Command::Handover(handover.held.iter().collect(), handover.examined.clone()), commands);
        self.exporter = None;
        self.end = Some(point);
    }
}

impl Stream {
    /// Frees this stream's slots in the catch-up budget, unless it is still using them.
    pub fn release_catch_up_slots(&self, turn: &mut Turn<'_>) {
        let now = turn.clock.now;
        let network = &mut turn.common.network;
        let group = self.group();
        let is_receiving = group.is_some_and(|group| {
            group.incoming.is_some_and(|incoming| {
                let expects_step = group.base.is_partial
                    && now < incoming.receipt_at + SLOT_NANOS
                    && network.view.is_reachable(incoming.node);
                incoming.unconfirmed.is_some() || expects_step
            })
        });
        if !is_receiving {
            network.catch_ups.incoming.release(self.key.number);
        }
        let sending_to = group.and_then(|group| Some(group.leading.catch_up.as_ref()?.node));
        network.catch_ups.release_outgoing(self.key.number, sending_to, now);
    }
}

impl Replicator<'_> {
    /// Starts a catch-up of a randomly chosen node whose replica is missing, partial or behind the tail.
    pub(super) fn begin_catch_up(&mut self, turn: &mut Turn<'_>) {
        let group = &*self.group;
        let view = &turn.common.network.view;
        if group.leading.catch_up.is_some()
            || group.leading.catch_up_at > turn.clock.now
            || self.is_exporting
            || !group.consensus.accepts_proposals()
        {
            return;
        }
        let is_behind = |&(replica, _): &(u64, NodeId)| {
            let health = group.health_of(replica);
            health == Health::Partial || health < Health::Partial && group.consensus.is_behind_tail(replica)
        };
        let lagging = group.consensus.members.all().filter(is_behind).map(|(_, node)| node);
        let new = self
            .machine
            .replication
            .targets
            .all()
            .filter(|&node| self.is_serving && group.replica_on(node).is_none());
        let mut nodes: Vec<NodeId> = lagging
            .chain(new)
            .filter(|&node| node != turn.common.network.node && view.is_reachable(node))
            .collect();
        if nodes.is_empty() {
            return;
        }
        let stalled = &mut self.group.leading.stalled_nodes;
        if nodes.iter().all(|node| stalled.contains(node)) {
            stalled.clear();
        }
        nodes.retain(|node| !stalled.contains(node));
        if nodes.iter().any(|&node| view.can_store(node)) {
            nodes.retain(|&node| view.can_store(node));
        }
        let node = nodes[turn.random() as usize % nodes.len()];
        let ticket = turn.random() >> 1;
        if self.needs_slot() && !turn.common.network.catch_ups.may_send(self.group.id, node, turn.clock.now) {
            return;
        }
        let node_changes = turn.common.network.view.changes(node);
        self.group.leading.catch_up = Some(Box::new(OutgoingCatchUp {
            node,
            node_changes,
            replica: 0,
            ticket,
            awaits_receipt: false,
            deadline: 0,
            start: None,
            exporter: None,
            unchecked: 0..0,
            gaps: Vec::new(),
            records: Vec::new(),
            steps: VecDeque::new(),
            end: None,
        }));
        let config = self.machine.config_text.clone();
        self.send_step(CatchUpStep::Begin(self.machine.birth.clone(), &config), turn);
    }

    /// The metadata and new streams are small, and clients wait for them.
    fn needs_slot(&self) -> bool {
        self.group.id != METADATA && !self.is_new
    }

    /// Sends the next step. It refers to the end of the export, or before that to the last committed entry.
    fn send_step(&mut self, step: CatchUpStep<'_>, turn: &mut Turn<'_>) {
        self.group.wake(turn.clock.now);
        let Group { id, consensus, leading, .. } = &mut *self.group;
        let session = leading.catch_up.as_mut().expect("a catch-up is under way");
        let bytes = if let CatchUpStep::Commands { commands, .. } = step { commands.len() as u64 } else { 0 };
        session.deadline = turn.clock.now + (STEP_NANOS << leading.catch_up_failures) + bytes * 1000;
        session.ticket += 1;
        session.awaits_receipt = true;
        let term = consensus.term();
        let leader = consensus.id();
        let members = self.machine.replication.members.clone();
        let point = session.end.unwrap_or(consensus.point(consensus.commit()));
        let message = CatchUp { term, leader, ticket: session.ticket, point, members, step };
        ReplicaMessage::CatchUp(Box::new(message)).send(session.node, *id, turn);
    }

    pub(super) fn end_catch_up(&mut self) {
        if self.group.leading.catch_up.take().is_some() {
            self.machine.removals = Removals::default();
        }
    }

    pub(super) fn on_refusal(&mut self, ticket: u64, turn: &mut Turn<'_>) {
        let now = turn.clock.now;
        let Some(session) = self.group.leading.catch_up.as_ref().filter(|session| session.ticket == ticket)
        else {
            return;
        };
        if let Some(slots) = turn.common.network.catch_ups.outgoing.get_mut(&session.node) {
            slots.back_off(now);
        }
        self.end_catch_up();
        // Streams that were refused together should not try again together.
        self.group.leading.catch_up_at = now + RETRY_NANOS / 2 + turn.random() % RETRY_NANOS;
    }

    /// On the leader: handles the confirmation of a step, and completes the catch-up after the last one.
    pub(super) fn on_receipt(&mut self, from: NodeId, receipt: Receipt, turn: &mut Turn<'_>) {
        let Group { consensus, leading, .. } = &mut *self.group;
        let Receipt { ticket, replica, point, lacks } = receipt;
        let is_leader = consensus.is_leader() && consensus.term() == leading.term;
        let Some(session) = leading.catch_up.as_mut().filter(|session| {
            is_leader && session.awaits_receipt && (session.node, session.ticket) == (from, ticket)
        }) else {
            return;
        };
        // An earlier leader may have sent the replica a higher commit index than this leader knows.
        if replica == 0 || !consensus.learn_commit(point) {
            return self.on_refusal(ticket, turn);
        }
        session.replica = replica;
        session.awaits_receipt = false;
        session.deadline = turn.clock.now + (STEP_NANOS << DOUBLINGS_MAX);
        if let Some(lacks) = lacks {
            session.start.get_or_insert(CatchUpStart { lacks, index: point.index });
            // The next catch-up resumes after the messages that this one has copied.
            let is_copying = session.exporter.is_some() && session.unchecked.is_empty();
            let slots = turn.common.network.catch_ups.outgoing.get(&from);
            if is_copying && slots.is_some_and(|slots| slots.should_yield(self.group.id, turn.clock.now)) {
                self.on_refusal(ticket, turn);
            }
            return;
        }
        consensus.acknowledge(replica, point.index);
        leading.catch_up_failures = 0;
        leading.needs_review = true;
        turn.common.network.gauges.catch_ups += 1;
        self.end_catch_up();
        while let Some(older) = self.group.replica_on(from).filter(|&older| older != replica) {
            self.record_contact(older, from, Health::Missing, turn.clock.now);
        }
        self.record_contact(replica, from, Health::Fit, turn.clock.now);
        self.group.contacts.entry(replica).and_modify(|contact| contact.is_copied = true);
    }

    /// On the leader: collects and sends the next step. Returns whether it needs another turn at once.
    pub fn send_catch_up(&mut self, turn: &mut Turn<'_>) -> bool {
        let applied = self.applied();
        let now = turn.clock.now;
        let leading = &mut self.group.leading;
        let Some(session) = leading.catch_up.as_deref_mut() else { return false };
        if session.deadline <= now || session.node_changes != turn.common.network.view.changes(session.node) {
            if session.deadline <= now {
                leading.catch_up_failures = (leading.catch_up_failures + 1).min(DOUBLINGS_MAX);
                leading.stalled_nodes.insert(session.node);
            }
            self.end_catch_up();
            return false;
        }
        let pauses_stream = session.exporter.as_ref().is_some_and(|exporter| exporter.pauses(self.machine));
        let is_ready = |start: &CatchUpStart| {
            !session.awaits_receipt
                && applied >= start.index
                && (pauses_stream || !turn.host.is_congested(session.node))
        };
        let Some(CatchUpStart { lacks, .. }) = session.start.filter(is_ready) else { return false };
        if session.end.is_none() {
            if session.exporter.is_none() {
                let [first_message, first_id] = lacks;
                session.exporter = Some(Exporter::for_replica(self.machine, first_message, first_id));
                session.unchecked = 0..first_message;
            }
            let checked = session.unchecked.start;
            if session
                .collect(self.machine, self.is_applying, self.log.entry_bytes_max, &mut turn.budget)
                .is_pending()
            {
                if session.unchecked.start > checked {
                    session.deadline = now + (STEP_NANOS << DOUBLINGS_MAX);
                }
                return turn.budget.is_spent();
            }
            if session.exporter.as_ref().is_some_and(Exporter::is_done) {
                session.end_export(self.machine, self.group.consensus.point(applied));
            }
        }
        if let Some(end) = session.end {
            leading.pin = Some(Pin { replica: session.replica, index: end.index, until: now + PIN_NANOS });
        }
        let commands = session.steps.pop_front().expect("a step is complete");
        let is_last = session.end.is_some() && session.steps.is_empty();
        self.send_step(CatchUpStep::Commands { commands: commands[..].into(), is_last }, turn);
        false
    }

    /// Whether a full replica gains from the first step of a catch-up to `point`. If it has that entry, the
    /// step commits it and logs nothing. Otherwise the step drops the uncommitted entries, which count
    /// against the storage limit and, in a memory stream, as retained memory.
    fn may_begin_while_full(&self, point: Point, conditions: Conditions) -> bool {
        let frees_memory = || {
            (self.machine.config.storage == Storage::Memory || conditions.exceeds_storage_limit)
                && !conditions.is_disk_full
                && self.log.has_uncommitted_messages()
        };
        !self.group.base.is_partial && (self.group.consensus.has_entry(point) || frees_memory())
    }

    /// On the receiver: whether the budget lets this catch-up begin or go on.
    fn take_slot(&mut self, turn: &mut Turn<'_>) -> bool {
        let now = turn.clock.now;
        let Common { settings, network, .. } = &mut *turn.common;
        let has_copied = self.group.incoming.is_some_and(|incoming| self.machine.end() > incoming.first_end);
        if has_copied && network.catch_ups.incoming.should_yield(self.group.id, now) {
            self.group.incoming = None;
            network.catch_ups.incoming.release(self.group.id);
            return false;
        }
        !self.needs_slot()
            || network.catch_ups.admit(self.group.id, settings, network.settings.catch_up_rate, now)
    }

    /// On the receiver: the commands to log for a step, or `None` if it must be refused.
    fn accept_step(
        &mut self,
        node: NodeId,
        message: &CatchUp<'_>,
        conditions: Conditions,
        turn: &mut Turn<'_>,
    ) -> Option<Vec<u8>> {
        let base = self.group.base;
        let has_room =
            takes_messages(conditions, self.group.health_of(message.leader)) || self.log.uses_reserve;
        // A first step is never dropped, so it must not follow entries that a full disk may refuse.
        let may_rebase = base.is_partial || !self.log.has_waiting_messages();
        let gaps = match message.step {
            CatchUpStep::Trim(_) | CatchUpStep::Removed(_) if !may_rebase => return None,
            CatchUpStep::Trim(below) => std::iter::once(0..below).collect(),
            CatchUpStep::Removed(ref gaps) => gaps.clone(),
            // Repeated attempts must not accumulate while the disk is stalled.
            CatchUpStep::Begin(..) => {
                let is_idle = base.local_index <= self.machine.counters.index + 1;
                let has_point = !base.is_partial && self.group.consensus.has_entry(message.point);
                let is_acceptable = is_idle
                    && (has_room || self.may_begin_while_full(message.point, conditions))
                    && (has_point || may_rebase && self.take_slot(turn));
                return is_acceptable.then(Vec::new);
            }
            CatchUpStep::Commands { commands, .. } => {
                let follows = self.group.incoming.is_some_and(|incoming| {
                    (incoming.node, incoming.ticket.wrapping_add(1)) == (node, message.ticket)
                });
                let is_usable = follows && base.is_partial && self.supports(node, commands, turn);
                return (is_usable && has_room && self.take_slot(turn)).then(|| commands.to_vec());
            }
        };
        let mut commands = Vec::new();
        put_local(ClusterCommand::Gaps(self.useful_gaps(gaps, conditions, turn)?), &mut commands);
        Some(commands)
    }

    /// On the receiver: logs a step of a catch-up in a local entry, or refuses the step.
    pub(super) fn on_catch_up_step(
        &mut self,
        node: NodeId,
        message: CatchUp<'_>,
        conditions: Conditions,
        turn: &mut Turn<'_>,
    ) {
        let CatchUp { term, leader, ticket, mut point, .. } = message;
        let id = self.group.id;
        if term < self.group.consensus.term() {
            return ReplicaMessage::LaterTerm(self.group.consensus.term()).send(node, id, turn);
        }
        if !self.meet_leader(node, (term, leader), std::iter::once(point), turn) {
            return ReplicaMessage::Refusal(ticket).send(node, id, turn);
        }
        let is_valid = message.members.is_valid();
        let Some(commands) = is_valid.then(|| self.accept_step(node, &message, conditions, turn)).flatten()
        else {
            return ReplicaMessage::Refusal(ticket).send(node, id, turn);
        };
        let base = self.group.base;
        let (first_end, is_last) = match (message.step, self.group.incoming) {
            (CatchUpStep::Commands { is_last, .. }, Some(incoming)) => (incoming.first_end, is_last),
            _ => (self.machine.end(), false),
        };
        let network = &mut turn.common.network;
        let receipt_at = if self.needs_slot() {
            network.catch_ups.charge(commands.len(), network.settings.catch_up_rate, turn.clock.now)
        } else {
            0
        };
        self.group.consensus.follow(term, leader);
        let has_point = !base.is_partial && self.group.consensus.learn_commit(point);
        self.exchange(turn);
        if !has_point {
            point = if is_last { point } else { point.max(base.point) };
            let rebased =
                Group::rebase(id, base.replica, point, !is_last, message.members, commands, self.log);
            self.group.replace(rebased);
        }
        self.group.incoming =
            Some(IncomingCatchUp { node, ticket, unconfirmed: Some(point), receipt_at, first_end });
        self.group.wake(turn.clock.now);
    }

    /// On the receiver: confirms the last step once it is applied, the disk has caught up and the node's rate
    /// allows the next. Returns when that rate does.
    pub fn send_receipt(&mut self, conditions: Conditions, turn: &mut Turn<'_>) -> Option<u64> {
        let Group { id, base, incoming: Some(incoming), .. } = &mut *self.group else { return None };
        let machine = &*self.machine;
        let point = incoming.unconfirmed?;
        // The leader keeps its tail for the replica only briefly after the last step.
        if base.is_partial && incoming.receipt_at > turn.clock.now {
            return Some(incoming.receipt_at);
        }
        let is_ready = !conditions.is_behind_disk && !machine.replication.is_lossy;
        if is_ready && machine.counters.index >= base.to_local(point.index) {
            incoming.unconfirmed = None;
            incoming.receipt_at = turn.clock.now;
            let lacks = base.is_partial.then(|| [machine.end(), machine.duplicates.end()]);
            let receipt = Receipt { ticket: incoming.ticket, replica: base.replica, point, lacks };
            ReplicaMessage::Receipt(receipt).send(incoming.node, *id, turn);
        }
        None
    }
}
