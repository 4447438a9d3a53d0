//! Runs a stream's turn in a cluster: starts and stops serving clients, tracks the replica's health, and
//! applies the stream's record in the metadata.

use super::clustered::{Clustered, EarlyCall};
use super::state::{Group, Pace, Replicator, put_local};
use crate::api::subjects::Verb;
use crate::base::members::{Assignment, EPOCH_SHIFT, METADATA, Members, Point, Targets};
use crate::base::node::NodeId;
use crate::base::scheduler::earliest;
use crate::base::time::{SECOND, Time};
use crate::cluster::wire::{Health, Message, ReplicaMessage, Request};
use crate::config::metadata_records::{Phase, StreamRecord};
use crate::consumer::state::Consumer;
use crate::context::content::Status;
use crate::context::turn::Turn;
use crate::machine::command::{ClusterCommand, Command};
use crate::store::replica::Replica;
use crate::stream::clock_steps::ClockEvent;
use crate::stream::conditions::Conditions;
use crate::stream::state::Stream;
use crate::stream::waiters::Waiter;

/// The interval between requests for adoption.
const REPORT_NANOS: u64 = 2 * SECOND;
/// The work budget of an outgoing catch-up per turn.
const CATCH_UP_STEPS: i64 = 4096;

impl Stream {
    pub fn clustered(&mut self) -> &mut Clustered {
        self.cluster.as_deref_mut().expect("the stream is in a cluster")
    }

    /// Returns `None` if the stream runs without Raft.
    pub fn replicator(&mut self, turn: &Turn<'_>) -> Option<Replicator<'_>> {
        let has_outdated_record = self.key.number != METADATA
            && turn.common.network.view.is_loaded
            && !self.has_current_record(turn);
        let cluster = self.cluster.as_deref_mut()?;
        let node = turn.common.network.node;
        Some(Replicator {
            group: cluster.group.as_deref_mut()?,
            machine: &mut self.machine,
            log: &mut self.log,
            is_serving: cluster.tenure.is_some(),
            is_applying: self.is_applying,
            is_exporting: self.export.is_some(),
            is_new: cluster.record.as_ref().is_some_and(|record| record.phase == Phase::Creating),
            is_wanted: cluster.record.as_ref().is_none_or(|record| record.assignment.targets.contains(node)),
            has_outdated_record,
            unsupported_until: &mut cluster.unsupported_until,
        })
    }

    /// Runs [`Stream::work`] and the replica's own work. Returns when the next turn is due.
    pub fn work_in_cluster(&mut self, conditions: Conditions, turn: &mut Turn<'_>) -> Option<u64> {
        self.synchronise(conditions, turn);
        if conditions.is_log_blocked {
            self.drop_unwritable_entries(turn);
        }
        let applied = self.machine.counters.index;
        let due = self.work(conditions, turn);
        let progress = |stream: &Stream| {
            (
                stream.log.commit_index(),
                stream.log.proposed,
                stream.is_serving(),
                stream.is_paused_by_export(),
            )
        };
        let before = progress(self);
        if self.machine.counters.index != applied || !self.is_steady() || turn.common.is_stopping {
            self.synchronise(conditions, turn);
        }
        if turn.common.is_stopping {
            return due;
        }
        let reports = self.follow_record(turn);
        self.recover_without_partner(turn);
        let calls = self.release_early_calls(turn);
        let mut ticks = None;
        if let Some(mut replicator) = self.replicator(turn) {
            replicator.run_timers(turn);
            replicator.review(turn);
            ticks = replicator.send_receipt(conditions, turn);
            if turn.share(CATCH_UP_STEPS, |turn| replicator.send_catch_up(turn)) {
                ticks = Some(0);
            }
        }
        self.propose_or_transfer(turn);
        self.synchronise(conditions, turn);
        let mut pace_due = None;
        if let Some(mut replicator) = self.replicator(turn) {
            pace_due = replicator.keep_pace(turn);
            replicator.compact(turn);
        }
        let has_more = self.advise_changes(turn) || progress(self) != before;
        let resumes = Some(self.clustered().unsupported_until).filter(|&until| until > turn.clock.now);
        let handback = self.clustered().handback.as_ref().map(|handback| handback.until);
        let due = earliest([due, reports, calls, ticks, resumes, handback, has_more.then_some(0)]);
        self.clustered().work_due = due;
        earliest([due, pace_due])
    }

    pub fn is_steady(&self) -> bool {
        self.group().is_some_and(|group| group.pace == Pace::Steady)
    }

    /// The turn after a flush or a message of Raft. About half of those leave nothing to write or to apply,
    /// and the rest of the stream then stays out of the CPU's cache. Returns when the next turn is due, or
    /// `None` if the stream needs a whole turn now.
    pub fn work_on_raft(&mut self, turn: &mut Turn<'_>) -> Option<u64> {
        (self.is_steady() && self.is_on_disk() && !turn.common.is_shutting_down).then_some(())?;
        self.replicator(turn)?.exchange(turn);
        self.is_at_rest().then_some(())?;
        let pace_due = self.replicator(turn)?.keep_pace(turn);
        let due = earliest([pace_due, self.clustered().work_due]);
        due.filter(|&due| due > turn.clock.now && self.is_at_rest())
    }

    /// Whether the replica is steady, and only waits for the disk or for other replicas.
    fn is_at_rest(&mut self) -> bool {
        self.is_steady()
            && self.log.committed().is_none()
            && self.log.offered().is_none()
            && !self.log.has_open_entry()
            && self.snapshots.is_empty()
            && self.restore.is_none()
            && self.cluster.as_ref().is_some_and(|cluster| {
                let needs_review = cluster.group.as_ref().is_some_and(|group| group.leading.needs_review);
                cluster.reads.is_empty() && cluster.leads() == cluster.tenure.is_some() && !needs_review
            })
    }

    pub fn on_replica_message(
        &mut self,
        from: NodeId,
        message: ReplicaMessage<'_>,
        conditions: Conditions,
        turn: &mut Turn<'_>,
    ) {
        if let ReplicaMessage::CatchUp(step) = &message {
            self.on_term(step.term, turn);
            if self.group().is_some_and(|group| step.term > group.consensus.term()) {
                self.stop_serving(&Status::LEADERSHIP_CHANGE, turn);
            }
        }
        self.check_health(conditions, turn);
        match (self.replicator(turn), message) {
            (Some(mut replicator), message) => replicator.receive(from, message, conditions, turn),
            (None, ReplicaMessage::Raft(message)) => {
                ReplicaMessage::Unable(message.to, Health::Missing).send(from, self.key.number, turn);
            }
            (None, ReplicaMessage::CatchUp(step)) => {
                ReplicaMessage::Refusal(step.ticket).send(from, self.key.number, turn);
            }
            (None, _) => {}
        }
        if self.group().is_some_and(|group| group.is_dismissed) {
            self.discard(false, turn);
        } else if !self.may_serve(turn) {
            self.stop_serving(&Status::LEADERSHIP_CHANGE, turn);
        }
    }

    /// Handles a report that another node leads the stream in this term. The replica is discarded if the term
    /// belongs to a later epoch, or if the replica has lost entries and has no Raft group.
    pub fn on_term(&mut self, term: u64, turn: &mut Turn<'_>) {
        // A repair may have truncated the log before the stream became replicated.
        let has_lost_entries = self.machine.replication.is_lossy && self.group().is_none();
        if has_lost_entries || term >> EPOCH_SHIFT > self.clustered().term() >> EPOCH_SHIFT {
            self.discard(false, turn);
        }
    }

    /// Updates the health, exchanges state with Raft, and starts or stops serving accordingly.
    fn synchronise(&mut self, conditions: Conditions, turn: &mut Turn<'_>) {
        self.check_health(conditions, turn);
        if !self.may_serve(turn) {
            self.stop_serving(&Status::LEADERSHIP_CHANGE, turn);
        }
        if let Some(mut replicator) = self.replicator(turn) {
            replicator.exchange(turn);
        }
        // A new leader has applied an entry of its own term once its log is empty.
        if !self.is_serving() && self.log.is_empty() && self.may_serve(turn) {
            self.start_serving(turn);
        }
    }

    fn check_health(&mut self, conditions: Conditions, turn: &Turn<'_>) {
        let is_full = conditions.is_disk_full || self.key.number != METADATA && conditions.is_node_full;
        let is_unable = turn.common.is_shutting_down
            || turn.common.wall_clock.error().is_some()
            || turn.common.network.view.avoids_leading
            || turn.common.network.is_cut_off(turn.common.network.node)
            || conditions.avoids_leading
            || self.clustered().is_unsupported(turn.clock.now);
        let is_on_disk = self.is_on_disk();
        let now = turn.clock.now;
        let Some(group) = self.cluster.as_mut().and_then(|cluster| cluster.group.as_mut()) else { return };
        // A follower that is behind its disk drops appends, which its leader must not take for its own fault.
        let is_stalled = group.is_stalled(now) || conditions.is_behind_disk && !group.consensus.is_leader();
        let health = if self.machine.replication.is_lossy || self.is_read_only {
            Health::Lossy
        } else if group.base.is_partial {
            Health::Partial
        } else if !is_on_disk || self.machine.messages.unreadable.count() > 0 {
            Health::Damaged
        } else if is_full {
            Health::Full
        } else if is_stalled || is_unable || now < group.unfit_until {
            Health::Unfit
        } else {
            Health::Fit
        };
        if std::mem::replace(&mut group.health, health) != health {
            // A steady leader sends no heartbeat whose response would tell it.
            if group.pace == Pace::Steady && !group.consensus.is_leader() {
                group.consensus.nudge_leader();
            }
            group.leading.needs_review = true;
            group.wake(now);
        }
        let is_intact =
            |&replica: &u64| replica != group.base.replica && group.health_of(replica) < Health::Damaged;
        let has_intact = group.consensus.members.voters.keys().any(is_intact);
        if std::mem::replace(&mut self.machine.messages.has_intact_replica, has_intact) && !has_intact {
            self.resume_after_read();
        }
    }

    /// Whether this replica has all committed entries, and counts in the stream's quorum.
    pub fn is_current_replica(&self) -> bool {
        let is_current = match self.group() {
            Some(group) => {
                let is_confirmed = group.is_confirmed && group.comparison.landmark.is_none();
                is_confirmed && group.health <= Health::Unfit && group.has_full_vote()
            }
            None => self.is_serving(),
        };
        is_current && !self.machine.is_deleted
    }

    /// Whether the metadata assigns the stream to this node as its only voter.
    fn is_only_target(&self, turn: &Turn<'_>) -> bool {
        self.record().is_some_and(|record| record.assignment.targets.voters == [turn.common.network.node])
    }

    /// Whether this node's metadata is at least as new as the assignment that the stream has logged.
    fn has_current_record(&self, turn: &Turn<'_>) -> bool {
        (turn.common.network.view.is_loaded || self.is_serving())
            && self
                .record()
                .is_some_and(|record| record.assignment.revision >= self.machine.replication.revision)
    }

    fn may_serve(&self, turn: &Turn<'_>) -> bool {
        let leads = match self.group() {
            Some(group) => group.is_leader() && group.consensus.accepts_proposals(),
            None => {
                !self.machine.replication.is_lossy
                    && self.machine.counters.index > 0
                    && (self.is_only_target(turn) || self.is_serving())
            }
        };
        leads
            && self
                .cluster
                .as_ref()
                .is_some_and(|cluster| !cluster.is_discarded && !cluster.is_unsupported(turn.clock.now))
            && (self.key.number == METADATA || self.has_current_record(turn))
    }

    fn start_serving(&mut self, turn: &mut Turn<'_>) {
        assert!(self.clustered().leads(), "a stream with a Raft group serves only while it leads");
        let tenure = turn.random();
        let machine = &mut self.machine;
        turn.budget.charge(64 + machine.consumers.bytes / 256);
        machine.consumers.change_all(Consumer::resume);
        machine.consumers.moved.clear();
        self.releases.restart(machine.handover.clone());
        self.copies.restart(tenure);
        self.copied.clone_from(&machine.counters.copied);
        let revision = machine.replication.revision;
        self.configured();
        let cluster = self.clustered();
        cluster.tenure = Some(tenure);
        cluster.proposed_revision = revision;
        cluster.report_at = 0;
        cluster.serving_since = Time(turn.clock.unix);
        if let Some(group) = &mut cluster.group {
            group.leading.needs_review = true;
        }
        Message::Leads { term: cluster.term(), tenure }.broadcast(cluster.id, turn);
        self.log_clock(ClockEvent::Start, turn);
        if let Some(mut replicator) = self.replicator(turn) {
            replicator.log_election(turn);
        }
        self.advise_election(turn);
    }

    /// Drops the leader's state that is not in the log. Requests that have had no effect go to the next
    /// leader.
    pub(super) fn stop_serving(&mut self, status: &Status, turn: &mut Turn<'_>) {
        let Some(tenure) = self.clustered().tenure.take() else { return };
        self.log.forget_callers();
        self.end_task_role(turn);
        if self.log.is_replicated() {
            self.begin_handback(tenure, turn);
        }
        while !self.calls.is_empty() {
            let call = self.take_call();
            if !call.kind.is_empty() {
                Request::Call(Box::new(call), 0).submit(self.key.number, turn);
            }
        }
        for EarlyCall { call, revision, .. } in std::mem::take(&mut self.clustered().early_calls) {
            Request::Call(Box::new(call), revision).submit(self.key.number, turn);
        }
        if self.export.is_some() {
            self.end_export(turn);
        }
        self.end_transfers(turn);
        self.acknowledgers.clear();
        self.copies.restart(0);
        if let Some(publishing) = &mut self.publishing {
            **publishing = Default::default();
        }
        for (name, key) in self.machine.consumers.names.clone() {
            turn.budget.charge(8);
            if !self.with_consumer(key, |consumer, origin| consumer.suspend(status, origin.account, turn)) {
                self.machine.consumers.remove(&name);
            }
        }
    }

    /// Stops serving, because this node has lost its copy of the metadata.
    pub fn forget_record(&mut self, turn: &mut Turn<'_>) {
        self.clustered().has_unsupported_record = false;
        if self.clustered().record.take().is_some() && self.is_serving() {
            self.log_all_progress(turn);
            self.stop_serving(&Status::LEADERSHIP_CHANGE, turn);
        }
    }

    /// Deletes this node's replica. `is_deleted` means that the stream itself is deleted, on all nodes.
    pub fn discard(&mut self, is_deleted: bool, turn: &mut Turn<'_>) {
        if is_deleted {
            self.copies.end();
        }
        self.clustered().announces_deletion |= is_deleted && self.is_serving();
        self.stop_serving(
            &if is_deleted { Status::CONSUMER_DELETED } else { Status::LEADERSHIP_CHANGE },
            turn,
        );
        if self.is_read_only && !is_deleted || std::mem::replace(&mut self.clustered().is_discarded, true) {
            return;
        }
        self.clustered().group = None;
        if !is_deleted {
            let name = &self.machine.config.name;
            turn.host.log(
                false,
                format_args!("deleting this node's replica of stream {name:?}, which other nodes have"),
            );
        }
        if self.is_read_only {
            return;
        }
        if self.log.is_replicated() {
            let mut commands = Vec::new();
            // The leader may have confirmed these erasures before this replica learned of their commit.
            turn.budget.charge_bytes(self.log.bytes);
            for sequence in self.log.pending_erasures() {
                put_local(Command::Erase(sequence), &mut commands);
            }
            put_local(Command::Delete, &mut commands);
            self.log.put_local(commands);
        } else {
            self.log.propose(turn.clock.unix, &Command::Delete, Waiter::Nobody);
        }
    }

    /// Makes this replica the only voter, from `point` on. An unreplicated log must be empty.
    pub fn lead_alone(&mut self, point: Point, commands: Vec<u8>, turn: &mut Turn<'_>) {
        if !self.log.is_replicated() {
            self.log.follow(Replica::default());
        }
        let id = self.key.number;
        let replica = turn.random() | 1;
        let members = Members::only(replica, turn.common.network.node);
        let group = Group::rebase(id, replica, point, false, members, commands, &mut self.log);
        self.clustered().group = Some(Box::new(group));
    }

    /// Brings the stream in line with its record: starts Raft, logs a new assignment, reports its creation,
    /// or asks for adoption if the record is missing or older. Returns when to call it again.
    fn follow_record(&mut self, turn: &mut Turn<'_>) -> Option<u64> {
        let is_alone = self.is_only_target(turn);
        let network = &turn.common.network;
        let is_only_member = self.machine.replication.members.all().all(|(_, node)| node == network.node);
        if is_alone
            && is_only_member
            && network.view.is_current
            && std::mem::take(&mut self.machine.replication.is_lossy)
        {
            return Some(0);
        }
        if self.key.number == METADATA || !self.clustered().leads() || self.machine.counters.index == 0 {
            return None;
        }
        let Some(record) = self.clustered().record.clone().filter(|_| self.has_current_record(turn)) else {
            return self.ask_for_adoption(turn);
        };
        if self.is_read_only || self.machine.replication.is_lossy {
            return None;
        }
        if !is_alone && self.group().is_none() {
            if self.is_serving() {
                self.log_all_progress(turn);
                self.stop_serving(&Status::LEADERSHIP_CHANGE, turn);
            }
            if !self.log.is_empty() {
                return None;
            }
            self.lead_alone(Point { term: 1, index: 1 }, Vec::new(), turn);
            return Some(0);
        }
        if self.is_serving() && record.assignment.revision > self.clustered().proposed_revision {
            self.prepare_to_configure(&record.config(), turn);
            self.assign(record.assignment.clone(), turn);
        }
        if record.phase == Phase::Creating
            && self.is_serving()
            && self.has_assigned_majority(turn)
            && self.clustered().report_at == 0
        {
            self.clustered().report_at = turn.clock.now;
            self.report_prepared(0, Ok(self.machine.config_text.clone()), turn);
        }
        None
    }

    /// Proposes an assignment from the metadata.
    pub fn assign(&mut self, assignment: Assignment, turn: &Turn<'_>) {
        self.clustered().proposed_revision = assignment.revision;
        // A new configuration expires messages by the command's time.
        self.log.propose(turn.expiry_time(), &ClusterCommand::Assign(assignment).into(), Waiter::Assigner);
    }

    /// Asks the metadata leader to write a record for this stream. Returns when to repeat the request.
    fn ask_for_adoption(&mut self, turn: &mut Turn<'_>) -> Option<u64> {
        let machine = &self.machine;
        let cluster = self.cluster.as_mut()?;
        let now = turn.clock.now;
        if cluster.report_at <= now && turn.common.network.view.is_current {
            cluster.report_at = now + REPORT_NANOS;
            let revision = machine.replication.revision;
            let this_node_only = Targets { voters: vec![turn.common.network.node], learners: Vec::new() };
            let targets = if revision == 0 { this_node_only } else { machine.replication.targets.clone() };
            let mut record = StreamRecord::new(&machine.birth.account, &machine.config);
            record.assignment.revision = revision;
            record.assignment.targets = targets;
            Request::Adopt(cluster.id, turn.common.network.node, Box::new(record)).submit(METADATA, turn);
        }
        Some(cluster.report_at).filter(|&due| due > now)
    }

    /// Executes the calls whose revision is logged. An info call, which answers a change, also waits for the
    /// new replicas until its deadline. Returns when to call it again.
    fn release_early_calls(&mut self, turn: &mut Turn<'_>) -> Option<u64> {
        let mut due = None;
        for EarlyCall { call, revision, deadline } in std::mem::take(&mut self.clustered().early_calls) {
            let is_late = deadline <= turn.clock.now;
            let is_logged = self.machine.replication.revision >= revision;
            if is_logged && (is_late || call.verb != Verb::Info || self.has_available_voters(turn)) {
                self.call(call);
                due = Some(0);
            } else if !is_late {
                self.clustered().early_calls.push(EarlyCall { call, revision, deadline });
                due = earliest([due, Some(deadline)]);
            }
        }
        due
    }
}
