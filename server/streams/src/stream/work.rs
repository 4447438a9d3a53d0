//! A stream's turn. The stream applies committed entries, gives API calls, reads and consumers a share of the
//! budget each, and proposes the resulting maintenance commands.

use std::task::{Poll, ready};

use super::commands::{Commands, SharedPublish};
use super::conditions::Conditions;
use super::log::Publishes;
use super::queued_call::Step;
use super::reads::describe;
use super::replica::clustered::DecidedRecord;
use super::state::Stream;
use super::waiters::{Waiter, Waiters};
use crate::api::backup::{Answer, answer};
use crate::api::subjects::is_request;
use crate::base::error::Error;
use crate::base::headers::put;
use crate::base::scheduler::earliest;
use crate::base::task_protocol::EVENT_PATTERN;
use crate::base::time::SECOND;
use crate::consumer::delivery::StopReason;
use crate::context::content::Content;
use crate::context::host::{Incident, PubAcks};
use crate::context::reply::{Destination, Reply};
use crate::context::turn::Turn;
use crate::index::messages::Stored;
use crate::machine::command::{self, Command, Message, Outcome};
use crate::machine::state::Derived;

/// The budget of each part of a turn.
const SHARE_STEPS: i64 = 4096;
/// How many streams may republish one message. Republish rules can form a cycle.
const REPUBLISHED_MAX: usize = 4;
/// Limits what a step of the wall clock adds to the measured time of publishes.
const PUBLISH_NANOS_MAX: u64 = 60 * SECOND;

impl Stream {
    /// Runs one turn. Returns when the stream needs the next one, in monotonic nanoseconds; 0 means at once.
    /// `None` means that it waits for a client, a shard message or the disk.
    pub fn work(&mut self, conditions: Conditions, turn: &mut Turn<'_>) -> Option<u64> {
        // Each turn decides again whether releases may wait.
        self.log.resume();
        let awaits_ledger = self.is_for_tasks && self.awaits_ledger();
        let mut can_apply_more = !awaits_ledger && self.apply_share(turn);
        if self.machine.is_storing_batch() {
            return can_apply_more.then_some(0);
        }
        let mut queues_due = None;
        if self.sessions.is_some() {
            queues_due = turn.share(SHARE_STEPS / 4, |turn| self.limit_queues(conditions, turn));
        }
        let mut tasks_due = None;
        if self.is_for_tasks || self.holds_dead_letters {
            self.update_task_role(turn);
            tasks_due = self.serve_tasks(conditions, turn);
            can_apply_more |= awaits_ledger && !self.awaits_ledger();
        }
        let can_call_more =
            self.run_resumable(|stream| turn.share(SHARE_STEPS, |turn| stream.serve_calls(conditions, turn)));
        if self.machine.is_restoring && !self.machine.is_deleted {
            // A backup may have begun before a staged restore closed the stream again.
            self.end_export(turn);
            // The client of a staged restore compares its messages.
            let reads_due = turn.share(SHARE_STEPS, |turn| self.reads.serve(&mut self.machine, turn));
            let has_ready_work = can_apply_more || can_call_more || self.has_ready_work();
            return earliest([has_ready_work.then_some(0), reads_due]);
        }
        let fetches_due =
            turn.share(SHARE_STEPS, |turn| self.copies.serve(&mut self.machine, &mut self.releases, turn));
        if self.machine.is_deleted {
            turn.share(SHARE_STEPS, |turn| self.tear_down_deleted(turn));
            return Some(0);
        }
        let mut reads_due = None;
        if !self.has_reads_behind_releases(conditions) {
            reads_due = turn.share(SHARE_STEPS, |turn| self.reads.serve(&mut self.machine, turn));
        }
        if self.publishing.is_some() {
            let publishing_due = turn.share(SHARE_STEPS, |turn| self.serve_publishing(conditions, turn));
            reads_due = earliest([reads_due, publishing_due]);
        }
        if turn.common.is_out_of_memory {
            self.machine.messages.drop_selections();
        }
        let can_sort_more = self.needs_sorted_subjects(turn)
            && turn
                .share(SHARE_STEPS, |turn| self.machine.messages.subjects.sort(&mut turn.budget))
                .is_pending();
        if !self.is_serving() {
            let has_ready_work = can_apply_more || can_sort_more || self.has_ready_work();
            return earliest([has_ready_work.then_some(0), reads_due, queues_due]);
        }
        turn.share(SHARE_STEPS, |turn| self.serve_consumers(turn));
        if self.is_for_tasks {
            tasks_due = earliest([tasks_due, self.report_tasks(conditions, turn)]);
        }
        let maintenance_due = turn.share(SHARE_STEPS, |turn| self.propose_maintenance(conditions, turn));
        let export_due = turn.share(SHARE_STEPS, |turn| self.serve_export(conditions, turn));
        let has_ready_work = can_apply_more || can_call_more || can_sort_more || self.has_ready_work();
        earliest([
            has_ready_work.then_some(0),
            fetches_due,
            reads_due,
            maintenance_due,
            export_due,
            queues_due,
            tasks_due,
            self.machine.consumers.scheduler.due(),
        ])
    }

    /// Whether gets wait for deferred releases, so that they do not find a message long after its ack.
    fn has_reads_behind_releases(&self, conditions: Conditions) -> bool {
        self.reads.bytes > 0
            && self.log.has_deferred_commands()
            && self.is_serving()
            && !conditions.is_disk_full
    }

    /// Searches can scan while memory is full, but the expiry of sessions depends on the order.
    fn needs_sorted_subjects(&self, turn: &Turn<'_>) -> bool {
        self.machine.messages.subjects.wants_sorting() && !turn.common.is_out_of_memory
            || self.machine.traits.has_sessions && self.is_serving()
    }

    /// Whether a call can start, or a memory stream has proposed commands to apply.
    fn has_ready_work(&self) -> bool {
        self.has_runnable_call() && matches!(self.calls[0].step, Step::Waiting)
            || !self.is_on_disk() && self.log.offered().is_some() && !self.is_paused_by_export()
    }

    /// Applies a turn's share of the log. Returns whether more can follow at once.
    fn apply_share(&mut self, turn: &mut Turn<'_>) -> bool {
        let is_delayed = self.sessions.as_ref().is_some_and(|sessions| sessions.overflow.delays_log());
        if is_delayed && !self.machine.is_storing_batch() {
            return true;
        }
        let steps = turn.budget.0;
        let has_more = self.run_resumable(|stream| turn.share(SHARE_STEPS, |turn| stream.apply(turn)));
        if let Some(sessions) = &mut self.sessions {
            sessions.overflow.on_applied(steps - turn.budget.0);
        }
        has_more
    }

    /// Applies the committed entries. A memory stream has no flush, so its entries count as written at once.
    fn apply(&mut self, turn: &mut Turn<'_>) -> Poll<()> {
        if !self.is_on_disk() && self.log.committed().is_none() && self.log.offered().is_some() {
            self.log.hand_over();
            self.log.flushed();
        }
        // A catch-up would change the messages that the reads in progress have searched.
        if self.reads.bytes > 0 && self.group().is_some_and(|group| group.base.is_partial) {
            self.reads = Default::default();
        }
        while self.log.committed().is_some() && !self.is_paused() && !self.is_paused_by_export() {
            ready!(turn.budget.take(0));
            ready!(self.apply_entry(turn));
        }
        Poll::Ready(())
    }

    /// Whether a checkpoint has paused the applying of entries.
    pub fn is_paused(&self) -> bool {
        !self.is_applying && self.pause_at.is_some_and(|index| self.machine.counters.index >= index)
    }

    /// Applies the commands of the first committed entry, and replies to their waiters.
    fn apply_entry(&mut self, turn: &mut Turn<'_>) -> Poll<()> {
        let index = self.machine.counters.index + 1;
        assert!(self.log.is_durable(index), "clients are answered only for a written and committed entry");
        let batch = self.log.committed().expect("an entry is committed");
        let commands = std::mem::take(&mut batch.commands);
        let mut waiters = std::mem::take(&mut batch.waiters);
        let start = batch.applied;
        let applied = self.apply_commands(&commands, start, &mut waiters, turn);
        self.is_applying = applied < commands.outline().len();
        if self.is_applying {
            let batch = self.log.committed().expect("an entry is committed");
            batch.commands = commands;
            batch.waiters = waiters;
            batch.applied = applied;
            return Poll::Pending;
        }
        self.machine.counters.index += 1;
        let Publishes { count, since } = self.log.finish();
        if count > 0 {
            let nanos = turn.clock.unix.saturating_sub(since).min(PUBLISH_NANOS_MAX);
            turn.host.time_publishes(self.machine.config.num_replicas > 1, nanos, count);
        }
        if self.is_on_disk() && !self.log.is_replicated() {
            self.witnesses.push((self.machine.counters.index, self.machine.counters.last));
        }
        Poll::Ready(())
    }

    /// Applies an entry's commands from a position in its outline on. Returns the position that it reaches.
    fn apply_commands(
        &mut self,
        commands: &Commands,
        mut position: usize,
        waiters: &mut Waiters,
        turn: &mut Turn<'_>,
    ) -> usize {
        let outline = commands.outline();
        // The cache must not keep a Raft entry with other messages, which may be erased.
        let sole_publish =
            commands.entry().filter(|entry| matches!(command::read_publish(entry, ""), Some((_, []))));
        self.machine.messages.command_buffer = sole_publish.cloned();
        while position < outline.len() && !turn.budget.is_spent() {
            let shared = commands.shared_from(position).first();
            let end = shared.map_or(outline.len(), |publish| publish.range.start);
            let (bytes, is_pending) = self.apply_publishes(&outline[position..end], waiters, turn);
            position += bytes;
            if is_pending {
                break;
            }
            if bytes == 0 {
                let shared = shared.filter(|_| position == end);
                let Poll::Ready(length) = self.apply_command(&outline[position..], shared, waiters, turn)
                else {
                    break;
                };
                position += length;
            }
        }
        self.machine.messages.command_buffer = None;
        position
    }

    /// Applies one client's publishes at the start of `commands`, and acknowledges them together. Returns
    /// their encoded length, and whether the next command is pending.
    fn apply_publishes(
        &mut self,
        commands: &[u8],
        waiters: &mut Waiters,
        turn: &mut Turn<'_>,
    ) -> (usize, bool) {
        let (client, count_max) = match waiters.leading_publishes() {
            Some((client, count)) => (Some(client), count),
            None if waiters.is_empty() => (None, usize::MAX),
            None => return (0, false),
        };
        let first = self.machine.end();
        let applied = self.machine.apply_publishes(commands, count_max, &mut turn.budget);
        if let Some(client) = client.filter(|_| applied.stored > 0) {
            let acks = PubAcks {
                account: self.account(),
                asker: client.requester,
                stream: &self.machine.config.name,
                head: &self.ack_head,
                first,
                replies: waiters.take_replies(applied.stored),
            };
            turn.send_pub_acks(acks, client.ingress);
        }
        if let Some(outcome) = applied.exception
            && let Some((_, waiter)) = waiters.pop()
        {
            self.reply_to_waiter(waiter, outcome, turn);
        }
        (applied.bytes, applied.is_pending)
    }

    /// Applies the first of `commands` and replies to its waiter. Returns its length in the outline.
    fn apply_command(
        &mut self,
        commands: &[u8],
        shared: Option<&SharedPublish>,
        waiters: &mut Waiters,
        turn: &mut Turn<'_>,
    ) -> Poll<usize> {
        // Only the node that proposed an entry has its waiters, and only that node republishes.
        let is_proposer = !waiters.is_empty();
        let ((time, mut command), rest) = command::read(commands);
        if let Some(shared) = shared
            && let Some(message) = command.first_message()
        {
            message.payload = &shared.payload;
            self.machine.messages.command_buffer = Some(shared.whole.clone());
        }
        if is_proposer && self.machine.has_stepped_back(time) {
            turn.host.report(
                Incident::Clock,
                format_args!("stream {:?}: the system clock moved backwards", self.machine.config.name),
            );
        }
        if matches!(command, Command::TaskRecords(_) | Command::TaskJob(_)) {
            self.machine.wants_task_events = is_proposer && self.may_republish(turn);
        }
        let outcome = self.machine.apply(time, &command, &mut turn.budget);
        if is_proposer {
            for derived in &self.machine.derived {
                let Derived { subject, headers, payload, at: (sequence, time), before } = derived;
                let message = Message { subject, headers, payload };
                self.republish_message(message, *sequence, *time, *before, turn);
            }
        }
        let outcome = ready!(outcome);
        turn.budget.charge(2);
        if let (Some(message), &Outcome::Stored(_, Some(before))) = (command.message(), &outcome)
            && is_proposer
        {
            let counters = &self.machine.counters;
            self.republish_message(*message, counters.last, counters.last_time, before, turn);
        }
        if let Some((_, waiter)) = waiters.pop() {
            self.reply_to_waiter(waiter, outcome, turn);
        }
        Poll::Ready(commands.len() - rest.len())
    }

    /// Passes the outcome of a command to the client or component that proposed it.
    pub fn reply_to_waiter(&mut self, waiter: Waiter, outcome: Outcome, turn: &mut Turn<'_>) {
        match (waiter, outcome) {
            (Waiter::Publisher(reply), Outcome::Stored(sequence, _)) => {
                self.confirm(&reply, sequence, &Ok(None), turn);
            }
            (Waiter::Publisher(reply), Outcome::Duplicate(first)) => {
                self.confirm(&reply, 0, &Ok(Some(first)), turn);
            }
            (Waiter::Publisher(reply), Outcome::Refused(error)) => self.confirm(&reply, 0, &Err(error), turn),
            (Waiter::Publisher(reply), Outcome::Done) => self.confirm_replay(&reply, turn),
            (Waiter::Publisher(reply), Outcome::Counted(sequence, value)) => {
                self.confirm_with(
                    reply.within(self.account()),
                    sequence,
                    format_args!(r#","val":"{value}""#),
                    turn,
                );
            }
            (Waiter::Committer(committer), outcome) => self.confirm_batch(&committer, outcome, turn),
            (Waiter::Appender { token, sequence, operation }, outcome) => {
                self.on_fast_outcome(token, sequence, operation, outcome, turn);
            }
            (Waiter::Scheduler, Outcome::Refused(_)) => self.restart_schedules(),
            (Waiter::Copier(ticket), Outcome::Refused(error)) => {
                self.copies.failed(ticket, error, turn.clock.now);
            }
            (Waiter::Acknowledger(reply), Outcome::Done) => {
                turn.confirm_ack(reply.within(self.account()));
            }
            (Waiter::Importer(_), Outcome::Refused(error)) if self.restore.is_some() => {
                if let Some(session) = &mut self.restore {
                    session.fail(&error.description);
                }
            }
            (Waiter::Importer(reply), outcome) => {
                let result =
                    if let Outcome::Refused(error) = outcome { Err(error) } else { Ok(Answer::Done) };
                answer(reply.within(self.account()), result, turn);
            }
            (Waiter::Controller { tenure, sequence }, outcome) => {
                let is_committed = !matches!(outcome, Outcome::Refused(_));
                self.clustered().decided_records.push(DecidedRecord { tenure, sequence, is_committed });
            }
            (Waiter::Assigner, _) => {
                self.configured();
                if let Some(group) = &mut self.clustered().group {
                    group.leading.needs_review = true;
                }
            }
            (Waiter::Tasks { number, .. }, outcome) => self.on_task_outcome(number, outcome, turn),
            (Waiter::Session { call, is_new }, outcome) => {
                self.on_session_outcome(&call, is_new, outcome, turn);
            }
            (Waiter::Caller(queued), outcome) => self.resume_call(*queued, outcome, turn),
            _ => {}
        }
    }

    /// Each task has several events, which usually nobody receives. They then need no copies and no subjects.
    fn may_republish(&self, turn: &mut Turn<'_>) -> bool {
        self.machine.config.republish.as_ref().is_some_and(|republish| {
            republish.dest != EVENT_PATTERN || turn.host.may_receive_task_events(self.account())
        })
    }

    /// Republishes a stored message if the configuration asks for it. `previous_sequence` is that of the
    /// previous message with the same subject.
    fn republish_message(
        &self,
        message: Message<'_>,
        sequence: u64,
        time: u64,
        previous_sequence: u64,
        turn: &mut Turn<'_>,
    ) {
        let Some(subject) = self.republish.as_ref().and_then(|transform| transform.apply(message.subject))
        else {
            return;
        };
        if self.is_for_tasks && !turn.host.may_be_received(self.account(), &subject, true) {
            return;
        }
        let hops =
            message.headers.split(|&byte| byte == b'\n').filter(|line| line.starts_with(b"Nats-Stream:"));
        let hops = hops.count();
        if hops >= REPUBLISHED_MAX || is_request(subject.as_bytes()) {
            return;
        }
        let config = &self.machine.config;
        let raised = self.machine.with_raised_ttl(message.headers);
        let headers = raised.as_ref().map_or(message.headers, |(headers, _)| headers);
        let stored =
            Stored { sequence, time, subject: message.subject, header_bytes: headers.len(), whole: headers };
        turn.host.set_republisher(Some((self.id, hops as u8 + 1)));
        turn.compose(
            Destination::new(self.account(), &subject),
            b"",
            Content::stored(stored, &config.name),
            |out| {
                describe(out, stored, &config.name);
                put(out, format_args!("Nats-Last-Sequence: {previous_sequence}\r\n"));
                let mut payload = message.payload;
                if config.republish.as_ref().is_some_and(|republish| republish.headers_only) {
                    put(out, format_args!("Nats-Msg-Size: {}\r\n", std::mem::take(&mut payload).len()));
                }
                out.extend_from_slice(b"\r\n");
                out.extend_from_slice(payload);
                out.len() - payload.len()
            },
        );
        turn.host.set_republisher(None);
    }

    /// Refuses the commands that have not reached the disk: those that add messages, or all if `everything`
    /// is set. A command that may have reached the disk gets no reply.
    pub fn refuse(&mut self, everything: bool, error: &Error, turn: &mut Turn<'_>) {
        if self.is_read_only {
            for mut queued in
                self.log.abandon(self.machine.is_broken).into_iter().flat_map(Waiters::into_callers)
            {
                queued.call.reply = Reply::default();
                self.resume_call(*queued, Outcome::Refused(error.clone()), turn);
            }
        }
        for waiter in self.log.withdraw(|waiter| everything || waiter.adds_message()) {
            self.reply_to_waiter(waiter, Outcome::Refused(error.clone()), turn);
        }
    }

    fn serve_consumers(&mut self, turn: &mut Turn<'_>) {
        let now = turn.clock.now;
        while !turn.budget.is_spent()
            && let Some(key) = self.machine.consumers.scheduler.next(now)
        {
            if !self.machine.consumers.all.contains(key) {
                continue;
            }
            self.machine.messages.take_miss();
            let halt = self.with_consumer(key, |consumer, origin| consumer.serve(origin, turn));
            let is_cold = self.machine.messages.take_miss();
            turn.budget.charge(4);
            let consumer = &self.machine.consumers.all[key];
            let due = match halt {
                // The completed read wakes the consumer. An overdue timer must not make it spin until then.
                Poll::Pending if is_cold => None,
                Poll::Pending => Some(now),
                _ if consumer.is_held || turn.common.is_shutting_down => None,
                _ if consumer.expires().is_some_and(|due| due <= now) => {
                    if self.machine.traits.has_sessions && self.keeps_session_consumer(key, turn) {
                        let consumer = &mut self.machine.consumers.all[key];
                        consumer.times.active = Some(now);
                        consumer.expires()
                    } else {
                        self.expire_consumer(key);
                        None
                    }
                }
                Poll::Ready(StopReason::Until(due)) => {
                    earliest([Some(due), consumer.due(), consumer.expires()])
                }
                Poll::Ready(_) => earliest([consumer.due(), consumer.expires()]),
            };
            if self.is_for_tasks && self.machine.consumers.all[key].should_log_pause(turn.clock) {
                self.log_requested_pause(key);
            }
            if is_cold {
                self.cold_consumers.insert(key);
            }
            self.machine.consumers.scheduler.wake_at(key, due, now);
        }
        if !turn.common.awaiting_progress.is_empty() {
            self.acknowledgers.append(&mut turn.common.awaiting_progress);
        }
    }

    /// Ends the requests of a deleted stream and frees its consumers and messages, over several turns.
    fn tear_down_deleted(&mut self, turn: &mut Turn<'_>) {
        self.refuse(true, &crate::base::error::NO_STREAM, turn);
        self.end_export(turn);
        self.reads.cancel_all(&self.machine, turn);
        while turn.budget.take(1).is_ready() {
            let name = self.machine.consumers.names.keys().next().cloned();
            if let Some(mut consumer) = name.and_then(|name| self.machine.consumers.remove(&name)) {
                self.on_consumer_deleted(&mut consumer, turn);
            } else if self.machine.messages.purge(&mut turn.budget).is_ready() {
                self.is_gone = self.calls.is_empty() && self.log.is_empty() && self.reads.bytes == 0;
                return;
            }
        }
    }
}
