//! Receives and sends the messages between a stream's replicas, and moves entries between the log and Raft.

use super::state::{Cause, Contact, Leading, RaftJournal, Replicator, SLOW_TICKS};
use crate::base::members::{EPOCH_SHIFT, METADATA, Point, ReplicaId};
use crate::base::node::NodeId;
use crate::cluster::consensus::Consensus;
use crate::cluster::wire::{Health, RaftMessage, ReplicaMessage};
use crate::context::turn::Turn;
use crate::machine::command::{self, Command};
use crate::machine::supported;
use crate::stream::conditions::{Conditions, LOG_MARGIN_BYTES, Overrun};
use crate::stream::log::needs_space;

/// A leader with this many uncommitted entries collects further commands in one entry.
const UNCOMMITTED_MAX: u64 = 2;

/// Whether a replica stores the new messages of a leader with this health.
pub(super) fn takes_messages(conditions: Conditions, leader: Health) -> bool {
    match conditions.overrun {
        Overrun::Refused => !conditions.is_node_full,
        Overrun::UnderFullLeader => leader == Health::Full,
        Overrun::Allowed => true,
    }
}

/// Whether an entry of the stream of task records only advances accepted tasks.
fn only_advances_tasks(commands: &[u8]) -> bool {
    command::read_all(commands).all(|command| match command {
        Command::TaskRecords(records) => !records.is_new,
        Command::Bookmarks(_) | Command::ForgetChild(..) => true,
        command => matches!(command, Command::Expire | Command::ExpirePortion | Command::LimitExpiry(_)),
    })
}

fn only_logs_progress(commands: &[u8]) -> bool {
    let is_progress =
        |command| matches!(command, Command::Progress(..) | Command::Release(_) | Command::Handover(..));
    !commands.is_empty() && command::read_all(commands).all(is_progress)
}

/// Ends an append before the first new entry that `is_refused`.
///
/// A full replica still needs the rest, because its uncommitted entries may be what fills it. The append
/// either lets it apply them, or replaces them with the entry that begins the leader's term, which is empty.
fn drop_new_messages(
    append: &mut RaftMessage<'_>,
    consensus: &Consensus,
    is_refused: impl Fn(&[u8]) -> bool,
) {
    let mut index = append.log.index;
    let first = append.entries.iter().position(|&(term, commands)| {
        index = index.saturating_add(1);
        !consensus.has_entry(Point { term, index }) && is_refused(commands)
    });
    if let Some(first) = first {
        append.entries.truncate(first);
    }
}

impl Replicator<'_> {
    /// Handles a message from the replica on node `from`.
    pub fn receive(
        &mut self,
        from: NodeId,
        message: ReplicaMessage<'_>,
        conditions: Conditions,
        turn: &mut Turn<'_>,
    ) {
        let this_replica = self.group.base.replica;
        let now = turn.clock.now;
        let id = self.group.id;
        let consensus = &mut self.group.consensus;
        match message {
            ReplicaMessage::Unneeded(replica, index) => {
                self.group.is_dismissed |=
                    replica == this_replica && !self.is_wanted && index >= consensus.commit();
            }
            ReplicaMessage::Recopy(replica, term) => {
                let is_damaged = matches!(self.group.health, Health::Damaged | Health::Lossy);
                self.group.is_dismissed |= replica == this_replica && is_damaged && term >= consensus.term();
            }
            ReplicaMessage::Raft(message) if message.to != this_replica => {
                ReplicaMessage::Unable(message.to, Health::Missing).send(from, id, turn);
            }
            ReplicaMessage::Raft(_) | ReplicaMessage::CatchUp(_) if self.group.health == Health::Lossy => {
                ReplicaMessage::Unable(this_replica, Health::Lossy).send(from, id, turn);
            }
            _ if self.group.health == Health::Lossy => {}
            ReplicaMessage::Raft(message) => self.step(from, message, conditions, turn),
            ReplicaMessage::Unable(replica, health) => {
                self.record_contact(replica, from, health, now);
                self.abandon_leader(replica, Cause::SteppedDown);
            }
            ReplicaMessage::Quiesce(last) => self.on_quiesce(last, None, turn),
            ReplicaMessage::QuiesceOn(last, shard) => self.on_quiesce(last, Some(shard), turn),
            ReplicaMessage::CatchUp(step) => self.on_catch_up_step(from, *step, conditions, turn),
            ReplicaMessage::Receipt(receipt) => self.on_receipt(from, receipt, turn),
            ReplicaMessage::Refusal(ticket) => self.on_refusal(ticket, turn),
            ReplicaMessage::LaterTerm(term) => {
                if term > consensus.term() && term >> EPOCH_SHIFT == consensus.term() >> EPOCH_SHIFT {
                    consensus.follow(term, 0);
                    self.group.wake(now);
                }
            }
            ReplicaMessage::AskCurrent(replica) => self.on_ask_current(from, replica, turn),
            ReplicaMessage::Current(replica, term) => {
                self.group.is_confirmed |= replica == this_replica && term == consensus.term();
            }
            ReplicaMessage::Lagging(replica) if replica == this_replica => {
                self.group.is_confirmed = false;
                self.group.lags_until = self.group.ticks + 3 * SLOW_TICKS;
            }
            ReplicaMessage::Lagging(_) => {}
            ReplicaMessage::Compare(landmark) => self.on_compare(from, landmark, turn),
            ReplicaMessage::Compared(landmark, differs) => self.on_compared(landmark, differs, turn),
            ReplicaMessage::LogFull(replica, is_full) => {
                if let Some(contact) = self.group.contacts.get_mut(&replica) {
                    contact.is_log_full = is_full;
                }
            }
            ReplicaMessage::Chosen => self.group.is_chosen = true,
            ReplicaMessage::Stray(replica) => {
                let is_needed = consensus.members.node_of(replica).is_some()
                    || self.machine.replication.targets.contains(from);
                if self.is_serving && !is_needed && self.log.has_applied(self.group.leading.change) {
                    self.group.contacts.remove(&replica);
                    ReplicaMessage::Unneeded(replica, self.applied()).send(from, id, turn);
                }
            }
        }
    }

    /// Records a message from a replica, and wakes the group if the replica's health has changed.
    pub(super) fn record_contact(
        &mut self,
        replica: ReplicaId,
        node: NodeId,
        health: Health,
        received_at: u64,
    ) {
        let contact = self.group.contacts.entry(replica).or_insert(Contact {
            node,
            health: Health::Fit,
            received_at,
            is_log_full: false,
            is_copied: false,
            behind_checks: 0,
            inquiry: None,
        });
        contact.received_at = received_at;
        contact.is_log_full &= health == Health::Full;
        if std::mem::replace(&mut contact.health, health) != health {
            self.group.wake(received_at);
        }
    }

    /// Whether this version can apply another node's commands. If not, this node stops serving the stream.
    pub(super) fn supports(&mut self, from: NodeId, commands: &[u8], turn: &mut Turn<'_>) -> bool {
        let Err(unknown) = supported::check_supported(commands) else { return true };
        let what = format_args!("{unknown} of stream {:?}", self.machine.config.name);
        *self.unsupported_until = turn.common.network.refuse_input(from, what, turn.clock.now, turn.host);
        false
    }

    /// Tells the leader when the log has no more space for tasks, and when the disk has space again. The
    /// replica's health does not show that, because it may stay full for other reasons.
    fn report_log_space(
        &self,
        leader: NodeId,
        message: &RaftMessage<'_>,
        conditions: Conditions,
        turn: &mut Turn<'_>,
    ) {
        let group = &*self.group;
        if group.health != Health::Full {
            return;
        }
        let largest = message.entries.iter().map(|(_, commands)| commands.len()).max().unwrap_or(0);
        let is_full = !conditions.has_log_space_for(largest + LOG_MARGIN_BYTES);
        let has_disk_space = conditions.overrun != Overrun::Refused;
        if is_full && message.is_append() || has_disk_space && message.is_heartbeat() {
            ReplicaMessage::LogFull(group.base.replica, is_full).send(leader, group.id, turn);
        }
    }

    /// Passes a valid message to Raft, without the entries that this replica cannot store.
    fn step(
        &mut self,
        from: NodeId,
        mut message: RaftMessage<'_>,
        conditions: Conditions,
        turn: &mut Turn<'_>,
    ) {
        self.record_contact(message.from, from, message.health, turn.clock.now);
        turn.budget.charge(16);
        if message.entries.iter().any(|&(term, _)| term == 0) {
            turn.common.network.gauges.invalid_frames += 1;
            return;
        }
        if !message.entries.iter().all(|&(_, commands)| self.supports(from, commands, turn)) {
            return;
        }
        if (message.is_append() || message.is_heartbeat()) && !self.meet_sender(from, &message, turn) {
            return;
        }
        if message.is_takeover() {
            self.abandon_leader(message.from, Cause::HandedOver);
        } else if message.is_campaign() && message.term > self.group.consensus.term() {
            self.abandon_leader(message.from, Cause::SteppedDown);
        }
        self.report_log_space(from, &message, conditions, turn);
        let group = &mut *self.group;
        if message.is_append() && message.log.index > group.consensus.last().index {
            group.is_confirmed = false;
        }
        let is_from_leader =
            (message.is_append() || message.is_heartbeat()) && group.consensus.leader() == Some(message.from);
        if message.term == group.consensus.term() && (is_from_leader || message.is_acknowledgement()) {
            group.record_traffic(turn.clock.now);
        } else if !message.is_heartbeat_response() {
            group.wake(turn.clock.now);
        }
        if message.is_campaign() && message.log > group.consensus.last() {
            group.ahead = Some((from, turn.clock.now));
        }
        // The leader sends dropped entries again.
        let waits_for_disk = conditions.is_behind_disk && self.log.is_draining();
        if message.is_append() && (group.base.is_partial || waits_for_disk) {
            return;
        }
        if message.is_append() && !takes_messages(conditions, message.health) && group.id != METADATA {
            let holds_tasks = self.machine.config.holds_tasks();
            drop_new_messages(&mut message, &group.consensus, |commands| {
                if !conditions.has_log_space_for(commands.len()) {
                    return needs_space(commands) || only_logs_progress(commands);
                }
                command::may_add_messages(commands) && !(holds_tasks && only_advances_tasks(commands))
            });
        }
        if message.is_heartbeat()
            && message.term >= group.consensus.term()
            && message.commit.index > group.consensus.last().index
        {
            return self.give_up_history("has lost acknowledged entries", turn);
        }
        group.leading.needs_review |= group.consensus.members.learners.contains_key(&message.from);
        group.consensus.step(&message);
    }

    /// Gives the proposed commands to Raft, and starts a ReadIndex round if reads wait for one. Unless `all`,
    /// the last entry may stay open for more commands.
    pub fn propose(&mut self, all: bool, turn: &mut Turn<'_>) {
        let group = &mut *self.group;
        while group.consensus.accepts_proposals() {
            let is_busy = group.consensus.last().index >= group.consensus.commit() + UNCOMMITTED_MAX;
            let may_wait = !all && (is_busy || self.log.is_deferring());
            let Some(commands) = self.log.seal(group.consensus.term(), may_wait) else { break };
            turn.budget.charge_bytes(commands.len());
            group.consensus.propose(commands);
            group.record_traffic(turn.clock.now);
        }
        let leading = &mut group.leading;
        if self.is_serving
            && leading.wanted_round > leading.round
            && group.consensus.confirmed_round == leading.round
        {
            leading.round += 1;
            group.consensus.confirm_leadership(leading.round);
            group.record_traffic(turn.clock.now);
        }
    }

    /// Brings Raft, the log and the machine up to date with each other, and sends the messages that are
    /// ready.
    pub fn exchange(&mut self, turn: &mut Turn<'_>) {
        if self.group.health == Health::Lossy {
            return self.end_leading();
        }
        self.process_ready(turn);
        if self.has_applied_base() && !self.group.base.is_partial {
            let applied = self.applied();
            let consensus = &mut self.group.consensus;
            if consensus.members != self.machine.replication.members {
                if consensus.is_leader() && consensus.members.is_joint() {
                    self.group.leading.left_joint =
                        Some((consensus.members.outgoing.clone(), consensus.last().index));
                }
                consensus.set_members(&self.machine.replication.members);
                self.group.leading.needs_review = true;
                self.log.flush_commit();
            }
            consensus.set_applied(applied);
            // The only voter, and the target of a leadership transfer, campaign without a timeout.
            consensus.take_over();
            self.process_ready(turn);
        }
        let term = if self.group.is_leader() { self.group.consensus.term() } else { 0 };
        if term != self.group.leading.term {
            self.end_leading();
            let recent_commits = [self.group.consensus.last().index; 2];
            let round = self.group.consensus.confirmed_round;
            let since = turn.clock.now;
            self.group.leading =
                Leading { term, since, recent_commits, round, needs_review: true, ..Leading::default() };
            self.group.is_chosen &= term > 0;
            turn.common.network.gauges.elections_won += u64::from(term > 0);
        }
    }

    fn end_leading(&mut self) {
        self.end_catch_up();
        for contact in self.group.contacts.values_mut() {
            contact.is_copied = false;
            contact.behind_checks = 0;
            contact.inquiry = None;
        }
    }

    /// Puts Raft's new entries and hard state into the log, and sends Raft's outgoing messages.
    fn process_ready(&mut self, turn: &mut Turn<'_>) {
        let group = &mut *self.group;
        loop {
            let mut has_dropped = false;
            group.consensus.exchange(
                &mut RaftJournal { log: &mut *self.log, base: group.base },
                turn.clock.now,
                |members, message| {
                    let contact = group.contacts.get(&message.to);
                    let Some(node) = members.node_of(message.to).or(contact.map(|contact| contact.node))
                    else {
                        return;
                    };
                    let drops_entries = contact.is_some_and(|contact| contact.health >= Health::Partial);
                    if message.is_append() && (drops_entries || turn.host.is_congested(node)) {
                        has_dropped |= turn.common.network.view.is_reachable(node);
                    } else {
                        ReplicaMessage::Raft(RaftMessage { health: group.health, ..message })
                            .send(node, group.id, turn);
                    }
                },
            );
            // The responses to heartbeats make Raft send the entries again.
            if has_dropped {
                group.wake(turn.clock.now);
            }
            // A replica in memory counts its records as written at once. It does not survive a restart, so it
            // cannot contradict its earlier votes and acknowledgements.
            if self.machine.messages.chunks.is_durable || self.log.offered().is_none() {
                return;
            }
            self.log.hand_over();
            self.log.flushed();
        }
    }
}
