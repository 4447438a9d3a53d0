//! API calls to one stream. They start in order, each after the commands that were proposed before it came.
//!
//! A call whose command is in the log leaves the queue, so that an independent call can join the same sync
//! (see [`super::logged_calls`]). It returns with its outcome, ahead of the calls that have yet to log one.

use std::task::{Poll, ready};

use serde_json::{Value, json};

use super::conditions::Conditions;
use super::details::DetailsScan;
use super::queued_call::{QueuedCall, Scope, Step};
use super::reads::Read;
use super::state::Stream;
use super::waiters::Waiter;
use crate::api::backup::FINISH_KIND;
use crate::api::requests::{Call, Removal, Request};
use crate::api::restore::RESUME_KIND;
use crate::api::subjects::Verb;
use crate::base::error::{
    DISK_FULL, NO_CONSUMER, NO_LEADER, NO_STREAM, READ_ONLY, RESTORING, Result, SEALED, SERVER_FULL, refuse,
};
use crate::base::group_protocol::GROUP_CONSUMER;
use crate::base::{codes, json};
use crate::config::stream::{RESTORING_KEY, Retention, StreamConfig};
use crate::context::turn::Turn;
use crate::machine::command::{Command, Outcome};
use crate::shard_message::{Listing, ShardMessage};

impl Stream {
    /// Queues an API call.
    pub fn call(&mut self, call: Call) {
        self.calls_bytes += call.bytes();
        self.calls.push_back(QueuedCall {
            after_command: self.log.proposed,
            call,
            step: Step::Waiting,
            scope: Scope::Stream,
            shown_tenant: None,
        });
    }

    /// The call in progress.
    pub fn first_call(&self) -> &Call {
        &self.calls.front().expect("one is being carried out").call
    }

    /// Whether there is a first call, and it does not wait for the log.
    pub fn has_runnable_call(&self) -> bool {
        self.calls.front().is_some_and(|queued| self.log.has_applied(queued.after_command))
    }

    pub fn serve_calls(&mut self, conditions: Conditions, turn: &mut Turn<'_>) -> Poll<()> {
        self.logged_calls.update(&self.log);
        while self.has_runnable_call() {
            ready!(turn.budget.take(0));
            let mut step = std::mem::take(&mut self.calls[0].step);
            match self.advance_call(&mut step, conditions, turn) {
                Poll::Pending => {
                    let is_idle = matches!(&step, Step::RemovingJobs(removal) if removal.is_announced);
                    self.calls[0].step = step;
                    return if is_idle { Poll::Ready(()) } else { Poll::Pending };
                }
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(error)) => self.answer(Err(error), turn),
            }
        }
        Poll::Ready(())
    }

    /// Answers the first call, or sets its next step.
    fn advance_call(
        &mut self,
        step: &mut Step,
        conditions: Conditions,
        turn: &mut Turn<'_>,
    ) -> Poll<Result<()>> {
        match step {
            Step::Waiting => {
                turn.budget.charge(json::steps(self.first_call().payload.len()));
                let request = self.first_call().read(turn.common)?;
                // A call to a stream of tasks also changes the ledger or the feed.
                let has_role = self.is_for_tasks || self.holds_dead_letters;
                let scope = if has_role { Scope::Stream } else { Scope::of(&request, self.first_call()) };
                if self.await_logged_calls(&scope) {
                    return Poll::Ready(Ok(()));
                }
                self.calls[0].scope = scope;
                if self.machine.traits.has_sessions {
                    ready!(self.check_record_sequence(&request, turn))?;
                }
                self.begin_call(request, conditions, turn)?;
            }
            Step::FindingStart(define, range) => {
                ready!(self.find_consumer_start(&define.config, range, conditions, turn))?;
            }
            Step::Resetting(key, sequence) => ready!(self.reset_to(*key, *sequence, conditions, turn))?,
            Step::RemovingJobs(removal) => ready!(self.remove_jobs(removal, conditions, turn))?,
            Step::ConsumerInfo(key) => {
                let mut info = ready!(self.consumer_info(*key, turn));
                if self.is_for_tasks {
                    self.add_tenant_limits(&mut info, turn);
                }
                self.answer(Ok(self.with_cluster(info, turn)), turn);
            }
            Step::Listing(page) => {
                let list = ready!(self.list_consumers(page, turn));
                self.answer(Ok(list), turn);
            }
            Step::Details(scan) => {
                ready!(scan.gather(&self.machine, &mut turn.budget))?;
                let mut info = self.info(true, turn);
                info["cluster"]["leader"] = json!(turn.common.settings.server_name);
                self.add_alternates(&mut info, turn);
                let members = scan.finish(&mut info);
                let call = self.take_call();
                call.answer_with(Ok(info), r#""state":{"#, &members, turn);
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Makes the first call wait for the logged calls that affect `scope`. Returns whether there are any.
    pub(super) fn await_logged_calls(&mut self, scope: &Scope) -> bool {
        let Some(command) = self.logged_calls.obstacle(scope) else { return false };
        self.calls[0].after_command = command;
        true
    }

    fn begin_call(&mut self, request: Request, conditions: Conditions, turn: &mut Turn<'_>) -> Result<()> {
        let call = self.first_call();
        let config = &self.machine.config;
        let consumer = self.machine.consumers.find(&call.rest);
        NO_STREAM.when(self.machine.is_deleted)?;
        if call.kind == FINISH_KIND && call.verb == Verb::Update {
            NO_STREAM.when(!self.machine.is_restoring)?;
        } else if call.kind == RESUME_KIND && call.verb == Verb::Update {
            self.check_resumable()?;
        } else if matches!(request, Request::Get(_) | Request::StepDown(_)) {
            RESTORING.when(self.machine.is_restoring && !self.is_staged())?;
        } else if !matches!(request, Request::Info(_) | Request::Consumers(_) | Request::Delete) {
            RESTORING.when(self.machine.is_restoring && self.machine.counters.index > 0)?;
        }
        SEALED.when(config.sealed && matches!(request, Request::Purge(_) | Request::Remove(_)))?;
        match request {
            Request::Create(_) if self.machine.counters.index == 0 => {
                let text = self.machine.config_text.clone();
                self.propose_for_call(&Command::Create(self.machine.birth.clone(), &text), conditions, turn)?;
            }
            Request::Create(wanted) => {
                refuse! {
                    *wanted != *config
                        => codes::NAME_IN_USE, "stream name already in use with a different configuration";
                }
                self.answer(Ok(self.info(true, turn)), turn);
            }
            Request::Update(wanted) => self.update_config(*wanted, conditions, turn)?,
            Request::Delete => self.propose_for_call(&Command::Delete, conditions, turn)?,
            // In a cluster, the reply to a create or an update is produced by an info request.
            Request::Info(_) if call.kind != "stream_info" => self.answer(Ok(self.info(true, turn)), turn),
            Request::Info(details) => self.calls[0].step = Step::Details(DetailsScan::new(details)),
            Request::Purge(purge) => {
                refuse! { config.deny_purge => codes::PURGE_FAILED, "stream purge not permitted"; }
                self.propose_removal(Command::Purge(purge), conditions, turn)?;
            }
            Request::Snapshot(request) => self.begin_snapshot(request, turn)?,
            Request::Remove(Removal { seq, no_erase }) => {
                refuse! { config.deny_delete => codes::DELETE_FAILED, "message delete not permitted"; }
                let command = if no_erase { Command::Remove(seq) } else { Command::Erase(seq) };
                self.propose_removal(command, conditions, turn)?;
            }
            Request::Get(get) => {
                self.reads.push(Read::new(&get, call.reply.clone(), false, &self.machine), turn)?;
                self.take_call();
            }
            Request::Define(define) => self.define_consumer(define, conditions, turn)?,
            Request::StepDown(request) => {
                NO_CONSUMER.when(!call.rest.is_empty() && consumer.is_none())?;
                self.step_down(request, turn)?;
                self.answer(Ok(json!({ "success": true })), turn);
            }
            Request::Consumers(page) => self.calls[0].step = Step::Listing(page),
            Request::ConsumerInfo => self.calls[0].step = Step::ConsumerInfo(consumer.ok_or(NO_CONSUMER)?),
            Request::Control(control) => {
                self.control_consumer(consumer.ok_or(NO_CONSUMER)?, control, conditions, turn)?;
            }
            Request::Dismiss => self.delete_consumer(consumer.ok_or(NO_CONSUMER)?, conditions, turn)?,
        }
        Ok(())
    }

    /// Proposes the first call's command, and lets the next call start. The call continues in `resume_call`.
    pub fn propose_for_call(
        &mut self,
        command: &Command<'_>,
        conditions: Conditions,
        turn: &Turn<'_>,
    ) -> Result<()> {
        self.check_may_log(command, conditions)?;
        let scope = self.calls[0].scope.clone();
        let waiter = match self.is_session_call(turn) {
            true => self.take_session_call(),
            false => Waiter::Caller(Box::new(self.take_queued_call())),
        };
        let number = self.log.propose(turn.clock.unix, command, waiter);
        self.logged_calls.add(number, scope);
        Ok(())
    }

    pub(super) fn check_may_log(&self, command: &Command<'_>, conditions: Conditions) -> Result<()> {
        READ_ONLY.when(self.is_read_only)?;
        DISK_FULL
            .when(conditions.is_wal_reserve_low && !matches!(command, Command::Purge(_) | Command::Delete))
    }

    fn update_config(
        &mut self,
        mut config: StreamConfig,
        conditions: Conditions,
        turn: &mut Turn<'_>,
    ) -> Result<()> {
        let is_resumed = self.first_call().kind == RESUME_KIND;
        let marker = is_resumed.then(|| config.metadata.remove_entry(RESTORING_KEY)).flatten();
        config.check_update(&self.machine.config)?;
        config.metadata.extend(marker);
        if !turn.common.takes_task_writes {
            config.check_task_role(&self.machine.config, self.machine.messages.bytes)?;
        }
        config.check_task_update(&self.machine.config, self.machine.messages.bytes)?;
        let limits = config.consumer_limits;
        let consumers = &self.machine.consumers;
        let text = config.to_json().to_string();
        turn.budget.charge(consumers.all.len());
        let all = || consumers.names.values().map(|&key| &consumers.all[key]);
        let exceeds = |amount: i64, limit: i64| limit > 0 && amount > limit;
        let over = all().map(|consumer| &consumer.config).filter(|consumer| {
            exceeds(consumer.inactive_threshold, limits.inactive_threshold)
                || exceeds(consumer.max_ack_pending, limits.max_ack_pending)
        });
        let over = over.map(|consumer| consumer.name.as_str()).take(16).collect::<Vec<&str>>().join(", ");
        // The transfer replaces the consumers.
        refuse! {
            !over.is_empty() && !is_resumed
                => codes::UPDATE_FAILED, "change to limits violates consumers: {over}";
        }
        SERVER_FULL
            .when(turn.common.is_out_of_memory && text.len() > self.machine.config_text.len() + 256)?;
        READ_ONLY.when(self.is_read_only)?;
        if self.cluster.is_some() {
            // The stream only validates the update. The metadata group records it and then assigns it.
            let mut checked = config.to_json();
            checked["stored_bytes"] = self.machine.messages.bytes.into();
            self.answer(Ok(checked), turn);
            return Ok(());
        }
        self.prepare_to_configure(&config, turn);
        self.propose_for_call(&Command::Configure(&text), conditions, turn)
    }

    /// Logs the state that decides which messages a new configuration keeps: the clock, how many tasks
    /// expire at once and, unless the retention is by limits, the consumers that are not yet logged.
    pub fn prepare_to_configure(&mut self, config: &StreamConfig, turn: &Turn<'_>) {
        // The backup may have been taken while the clock was behind.
        if self.machine.is_restoring {
            self.log_clock(super::clock_steps::ClockEvent::Step, turn);
        }
        self.limit_expiry(Some(config), turn);
        let all = self.machine.consumers.names.values().map(|&key| &self.machine.consumers.all[key]);
        for consumer in all.filter(|consumer| !consumer.is_logged && config.retention != Retention::Limits) {
            self.log.propose(turn.clock.unix, &Command::Define(consumer.definition.clone()), Waiter::Nobody);
        }
    }

    /// Continues a logged call. If its answer needs another step, it queues behind the earlier such calls.
    pub fn resume_call(&mut self, queued: QueuedCall, outcome: Outcome, turn: &mut Turn<'_>) {
        let others = self.calls.len();
        self.calls_bytes += queued.call.bytes();
        self.calls.push_front(queued);
        self.on_call_outcome(outcome, turn);
        if self.calls.len() > others {
            let queued = self.calls.pop_front().expect("it is not answered");
            let place = self.calls.partition_point(|other| matches!(other.step, Step::ConsumerInfo(_)));
            self.calls.insert(place, queued);
        }
    }

    /// Continues the first call with the outcome of its command.
    pub fn on_call_outcome(&mut self, outcome: Outcome, turn: &mut Turn<'_>) {
        let mut answer = json!({ "success": true });
        if matches!(self.first_call().verb, Verb::Purge | Verb::Remove) {
            self.on_removed_task_messages(turn);
        }
        match (outcome, self.first_call().verb) {
            (Outcome::Refused(error), _) => return self.answer(Err(error), turn),
            (Outcome::Purged(count), _) => answer["purged"] = count.into(),
            // Only a leader counts the pending messages. Repeating the call changes nothing.
            (Outcome::Defined(_), _) if !self.is_serving() => return self.answer(Err(NO_LEADER), turn),
            (Outcome::Defined(key), _) => return self.on_consumer_defined(key, turn),
            // The call has changed only the bookmark of a tenant.
            (Outcome::Done, _) if self.calls[0].shown_tenant.is_some() => {
                let Some(key) = self.machine.consumers.find(GROUP_CONSUMER) else {
                    return self.answer(Err(NO_CONSUMER), turn);
                };
                self.calls[0].step = Step::ConsumerInfo(key);
                return;
            }
            (Outcome::Dismissed(mut consumer), _) => self.on_consumer_deleted(&mut consumer, turn),
            (_, verb @ (Verb::Create | Verb::Update | Verb::Delete)) => {
                self.configured();
                self.first_call().advise_change(turn);
                if verb != Verb::Delete {
                    answer = self.info(true, turn);
                }
            }
            _ => {}
        }
        self.answer(Ok(answer), turn);
    }

    /// Removes the first call from the queue without answering it.
    pub fn take_call(&mut self) -> Call {
        self.take_queued_call().call
    }

    fn take_queued_call(&mut self) -> QueuedCall {
        let queued = self.calls.pop_front().expect("one is being carried out");
        self.calls_bytes -= queued.call.bytes();
        if self.calls.is_empty() {
            self.calls.shrink_to(4);
        }
        queued
    }

    /// Ends the first call with this result. A create, update or delete is answered through all shards, so
    /// that their listings of the stream are current first.
    pub fn answer(&mut self, mut result: Result<Value>, turn: &mut Turn<'_>) {
        let mut call = self.take_call();
        if let (Ok(info), "stream_create") = (&mut result, &*call.kind) {
            info["did_create"] = true.into();
        }
        match (call.verb, &result) {
            (Verb::Update, _) if self.cluster.is_some() => {
                return self.report_prepared(
                    call.rest.parse().unwrap_or(0),
                    result.map(|config| config.to_string()),
                    turn,
                );
            }
            (Verb::Create, _) if self.cluster.is_some() => {
                return call.answer(result, turn);
            }
            (Verb::Create, Err(_)) => self.machine.is_deleted |= self.machine.counters.index == 0,
            (Verb::Create | Verb::Update | Verb::Delete, _) => {}
            // The stream queued this call itself, so no client waits for a reply.
            _ if call.kind.is_empty() => return,
            (Verb::Define | Verb::DefineDurable | Verb::Reset, _) => {
                return self.answer_definition(&call, result, turn);
            }
            _ => return call.answer(result, turn),
        }
        let listing =
            (!self.machine.is_deleted).then(|| Listing::new(self.id, &call.account, &self.machine.config));
        turn.budget.charge(4 * json::steps(self.machine.config_text.len()));
        call.payload.clear();
        ShardMessage::Settled(call, listing, result.map(|answer| answer.to_string()))
            .send_to_all_shards(turn);
    }
}
