//! Catch-up, which replaces Raft's snapshot transfer: the leader sends a replica that is new or behind the
//! tail only the state that it lacks, one confirmed step at a time.
//!
//! The replica changes in place. That is safe because it lacks a committed entry, and so cannot be elected.

use super::state::{CatchUpStart, Group, IncomingCatchUp, OutgoingCatchUp, Pin, Replicator, put_local};
use crate::base::budget::Budget;
use crate::base::features::Features;
use crate::base::members::{Assignment, Point};
use crate::base::node::NodeId;
use crate::base::time::SECOND;
use crate::cluster::wire::{CatchUp, CatchUpStep, Health, Receipt, ReplicaMessage};
use crate::config::stream::Storage;
use crate::context::turn::Turn;
use crate::machine::command::{ClusterCommand, Command};
use crate::machine::export::Exporter;
use crate::machine::state::{Machine, Removals};
use crate::stream::conditions::Conditions;
use std::task::{Poll, ready};

/// The timeout of one step. It doubles with each consecutive failure, and grows by a second per megabyte.
const STEP_NANOS: u64 = SECOND;
const DOUBLINGS_MAX: u32 = 4;
/// The delay after a refused catch-up.
const RETRY_NANOS: u64 = SECOND / 4;
/// How long the leader keeps the tail for a replica after its catch-up.
const PIN_NANOS: u64 = 5 * SECOND;
/// The maximum number of removed ranges in one step.
const GAPS_MAX: usize = 4096;

impl OutgoingCatchUp {
    /// Collects one step: the removals among the replica's messages first, then snapshot records.
    fn collect(
        &mut self,
        machine: &mut Machine,
        is_applying: bool,
        bytes_max: usize,
        budget: &mut Budget,
    ) -> Poll<()> {
        // The exporter reports removals from the front.
        let has_gaps = machine.first() + machine.messages.count < machine.end();
        self.unchecked.start =
            if has_gaps { self.unchecked.start.max(machine.first()) } else { self.unchecked.end };
        while !self.unchecked.is_empty() && self.gaps.len() < GAPS_MAX {
            ready!(budget.take(1));
            let start = self.unchecked.start;
            let end = self.unchecked.end;
            let next = ready!(machine.messages.at_least(start)).map_or(end, |entry| entry.sequence.min(end));
            if start < next {
                self.gaps.push(start..next);
            }
            self.unchecked.start = next + 1;
        }
        let exporter = self.exporter.as_mut().expect("the export has begun");
        while self.unchecked.is_empty() && self.records.len() < bytes_max && !exporter.is_done() {
            ready!(exporter.step(machine, is_applying, &mut self.records, budget));
        }
        Poll::Ready(())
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
        let nodes: Vec<NodeId> = lagging
            .chain(new)
            .filter(|&node| node != turn.common.network.node && view.is_reachable(node))
            .collect();
        if nodes.is_empty() {
            return;
        }
        let node = nodes[turn.random() as usize % nodes.len()];
        let ticket = turn.random() >> 1;
        if !self.can_copy_to(node, turn) {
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
        }));
        let config = self.machine.config_text.clone();
        self.send_step(
            CatchUpStep::Begin(self.machine.birth.clone(), &config),
            self.group.consensus.commit(),
            turn,
        );
    }

    /// Whether the node's version can hold this stream. A version that ignores shifted message times would
    /// expire those messages early, and diverge from the other replicas.
    fn can_copy_to(&self, node: NodeId, turn: &mut Turn<'_>) -> bool {
        let network = &mut turn.common.network;
        if network.view.nodes[&node].features.has(Features::CLOCKS) || !self.machine.has_shifted_messages() {
            return true;
        }
        let stream = &self.machine.config.name;
        let server = network.view.name(node);
        let text =
            format_args!("stream {stream:?} is not copied to server {server:?} until that is upgraded");
        network.warn(text, turn.clock.now, turn.host);
        false
    }

    /// Sends the stream's first sequence to full replicas, so that they can free space. They cannot reach a
    /// purge in the log, because they drop the messages that precede it.
    pub(super) fn offer_trim(&self, turn: &mut Turn<'_>) {
        let group = &*self.group;
        let consensus = &self.group.consensus;
        for (replica, node) in consensus.members.all().filter(|_| self.is_serving && !self.log.uses_reserve) {
            let may_be_full = matches!(group.health_of(replica), Health::Full | Health::Partial);
            if may_be_full && !group.is_current(replica, &turn.common.network.view) {
                let term = consensus.term();
                let leader = consensus.id();
                let point = consensus.point(consensus.commit());
                let members = self.machine.replication.members.clone();
                let step = CatchUpStep::Trim(self.machine.first());
                let message = CatchUp { term, leader, ticket: 0, point, members, step };
                ReplicaMessage::CatchUp(Box::new(message)).send(node, group.id, turn);
            }
        }
    }

    /// Sends the next step. `index` is the committed Raft index that the step refers to.
    fn send_step(&mut self, step: CatchUpStep<'_>, index: u64, turn: &mut Turn<'_>) {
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
        let message =
            CatchUp { term, leader, ticket: session.ticket, point: consensus.point(index), members, step };
        ReplicaMessage::CatchUp(Box::new(message)).send(session.node, *id, turn);
    }

    pub(super) fn end_catch_up(&mut self) {
        if self.group.leading.catch_up.take().is_some() {
            self.machine.removals = Removals::default();
        }
    }

    pub(super) fn on_refusal(&mut self, ticket: u64, now: u64) {
        if self.group.leading.catch_up.as_ref().is_some_and(|session| session.ticket == ticket) {
            self.end_catch_up();
            self.group.leading.catch_up_at = now + RETRY_NANOS;
        }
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
            return self.on_refusal(ticket, turn.clock.now);
        }
        session.replica = replica;
        session.awaits_receipt = false;
        session.deadline = turn.clock.now + (STEP_NANOS << DOUBLINGS_MAX);
        if let Some(lacks) = lacks {
            session.start.get_or_insert(CatchUpStart { lacks, index: point.index });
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
            leading.catch_up_failures =
                (leading.catch_up_failures + u32::from(session.deadline <= now)).min(DOUBLINGS_MAX);
            self.end_catch_up();
            return false;
        }
        let is_ready = |start: &CatchUpStart| {
            !session.awaits_receipt && applied >= start.index && !turn.host.is_congested(session.node)
        };
        let Some(CatchUpStart { lacks, .. }) = session.start.filter(is_ready) else { return false };
        if session.exporter.is_none() {
            let [first_message, first_id] = lacks;
            session.exporter = Some(Exporter::for_replica(self.machine, first_message, first_id));
            session.unchecked = 0..lacks[0];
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
        let mut commands = Vec::new();
        put_local(ClusterCommand::Gaps(std::mem::take(&mut session.gaps)), &mut commands);
        put_local(ClusterCommand::CatchUp(std::mem::take(&mut session.records)[..].into()), &mut commands);
        let is_last = session.exporter.take_if(|exporter| exporter.is_done()).is_some();
        if is_last {
            let Machine { replication, config_text, handover, .. } = &*self.machine;
            let targets = replication.targets.clone();
            let config = config_text.clone();
            put_local(
                ClusterCommand::Assign(Assignment { revision: replication.revision, targets, config }),
                &mut commands,
            );
            put_local(
                Command::Handover(handover.held.iter().collect(), handover.examined.clone()),
                &mut commands,
            );
            leading.pin = Some(Pin { replica: session.replica, index: applied, until: now + PIN_NANOS });
        }
        let index = if is_last { applied } else { self.group.consensus.commit() };
        self.send_step(CatchUpStep::Commands { commands: commands[..].into(), is_last }, index, turn);
        false
    }

    /// Whether a full replica gains from the first step of a catch-up to `point`. If it has that entry, the
    /// step commits it and logs nothing. Otherwise the step drops the uncommitted entries, which in a memory
    /// stream count as retained memory.
    fn may_begin_while_full(&self, point: Point, conditions: Conditions) -> bool {
        let frees_memory = || {
            self.machine.config.storage == Storage::Memory
                && !conditions.is_disk_full
                && self.log.has_uncommitted_messages()
        };
        !self.group.base.is_partial && (self.group.consensus.has_entry(point) || frees_memory())
    }

    /// On the receiver: logs a step of a catch-up in a local entry, or refuses the step.
    pub(super) fn on_catch_up_step(
        &mut self,
        node: NodeId,
        message: CatchUp<'_>,
        conditions: Conditions,
        turn: &mut Turn<'_>,
    ) {
        let CatchUp { term, leader, ticket, mut point, members, step } = message;
        let base = self.group.base;
        let has_room = !conditions.is_node_full || self.log.uses_reserve;
        let mut trim = Vec::new();
        let (commands, is_last, is_acceptable) = match step {
            // A trim uses the reserve of the write-ahead log, so it must free more than a quarter of the
            // sequences.
            CatchUpStep::Trim(below) => {
                let first = self.machine.first();
                let end = self.machine.end();
                put_local(ClusterCommand::Gaps(std::iter::once(0..below).collect()), &mut trim);
                let frees_space = self.machine.messages.count > 0 && below > first + (end - first) / 4;
                (&trim[..], false, conditions.is_node_full && frees_space && self.has_applied_base())
            }
            // Repeated attempts must not accumulate while the disk is stalled.
            CatchUpStep::Begin(..) => {
                let is_idle = base.local_index <= self.machine.counters.index + 1;
                (&[][..], false, is_idle && (has_room || self.may_begin_while_full(point, conditions)))
            }
            CatchUpStep::Commands { commands, is_last } => {
                let follows = self.group.incoming.is_some_and(|incoming| {
                    (incoming.node, incoming.ticket.wrapping_add(1)) == (node, ticket)
                });
                let is_usable = follows && base.is_partial && self.supports(node, commands, turn);
                (&commands[..], is_last, is_usable && has_room)
            }
        };
        if term < self.group.consensus.term() {
            return ReplicaMessage::LaterTerm(self.group.consensus.term()).send(node, self.group.id, turn);
        }
        if !is_acceptable || !members.is_valid() {
            return ReplicaMessage::Refusal(ticket).send(node, self.group.id, turn);
        }
        self.group.consensus.follow(term, leader);
        let has_point = !base.is_partial && self.group.consensus.learn_commit(point);
        self.exchange(turn);
        if !has_point {
            point = if is_last { point } else { point.max(base.point) };
            *self.group = Group::rebase(
                self.group.id,
                base.replica,
                point,
                !is_last,
                members,
                commands.to_vec(),
                self.log,
            );
        }
        self.group.incoming = Some(IncomingCatchUp { node, ticket, unconfirmed: Some(point) });
        self.group.wake(turn.clock.now);
    }

    /// On the receiver: confirms the last step once it is applied and the disk has caught up.
    pub fn send_receipt(&mut self, conditions: Conditions, turn: &mut Turn<'_>) {
        let Group { id, base, incoming: Some(incoming), .. } = &mut *self.group else { return };
        let machine = &*self.machine;
        let is_ready = !conditions.is_behind_disk && !machine.replication.is_lossy;
        if let Some(point) = incoming
            .unconfirmed
            .take_if(|point| is_ready && machine.counters.index >= base.to_local(point.index))
        {
            let lacks = base.is_partial.then(|| [machine.end(), machine.duplicates.end()]);
            let receipt = Receipt { ticket: incoming.ticket, replica: base.replica, point, lacks };
            ReplicaMessage::Receipt(receipt).send(incoming.node, *id, turn);
        }
    }
}
