//! Runs the role that a stream plays for tasks while this node serves it. See [`super::tasks`].

use std::ops::Range;
use std::task::{Poll, ready};

use super::conditions::Conditions;
use super::queued_call::{JobRemoval, Step};
use super::state::Stream;
use super::tasks::answers::Refusal;
use super::tasks::feed::Feed;
use super::tasks::ledger::queue::TaskCounts;
use super::tasks::ledger::state::Ledger;
use super::tasks::output::state::Output;
use super::tasks::role::{Role, RoleRequest};
use super::tasks::schedules::firings::Verdict;
use super::tasks::schedules::state::Schedules;
use super::tasks::session::post;
use super::tasks::site::Site;
use super::waiters::Waiter;
use crate::api::requests::StepDown;
use crate::base::codes;
use crate::base::error::{Error, Result, TOO_MANY_REQUESTS};
use crate::base::filter::Filter;
use crate::base::group_protocol::GROUP_CONSUMER;
use crate::base::node::NodeId;
use crate::base::task_protocol::STREAM;
use crate::base::task_relay::{Body, Relay, TaskAges};
use crate::context::turn::Turn;
use crate::machine::command::{Command, Outcome};

/// Clients pause while a role holds this much in requests.
const BACKLOG_BYTES: usize = 4 << 20;

impl Stream {
    fn ledger(&self) -> Option<&Ledger> {
        if let Some(Role::Ledger(ledger)) = &self.tasks { Some(ledger) } else { None }
    }

    /// The number of unfinished tasks, if this node leads their records.
    pub fn open_tasks(&self) -> usize {
        self.ledger().map_or(0, Ledger::open_tasks)
    }

    /// Each capability with the number of its unfinished tasks, if this node leads their records, or with
    /// that of its stopped schedules, if it leads those.
    pub fn task_counts(&self) -> impl Iterator<Item = (&str, usize, TaskCounts)> {
        let schedules = if let Some(Role::Schedules(role)) = &self.tasks { Some(&**role) } else { None };
        let stopped = schedules.into_iter().flat_map(Schedules::stopped).map(|(capability, count)| {
            (capability, 0, TaskCounts { stopped_schedules: count, ..TaskCounts::default() })
        });
        self.ledger().into_iter().flat_map(Ledger::counts).chain(stopped)
    }

    pub fn task_request_bytes(&self) -> usize {
        self.tasks.as_ref().map_or(0, Role::request_bytes)
    }

    pub fn leads_task_output(&self) -> bool {
        matches!(self.tasks, Some(Role::Output(_)))
    }

    pub fn has_task_backlog(&self) -> bool {
        self.task_request_bytes() > BACKLOG_BYTES
    }

    /// Whether the ledger has to read the applied records before the stream applies more.
    pub(super) fn awaits_ledger(&self) -> bool {
        self.ledger().is_some_and(|ledger| ledger.is_behind(self.machine.end()))
            && !self.machine.is_changing_task()
            && !self.machine.is_storing_batch()
    }

    pub fn end_task_role(&mut self, turn: &mut Turn<'_>) {
        self.machine.removed_records = None;
        match self.tasks.take() {
            Some(Role::Ledger(ledger)) => ledger.resign(self.account(), turn),
            Some(Role::Output(output)) => output.resign(self.account(), turn),
            Some(Role::Schedules(schedules)) => schedules.resign(self.account(), turn),
            Some(Role::Feed(_) | Role::Letters(_)) | None => {}
        }
    }

    /// Starts or ends the stream's role.
    #[inline(never)]
    pub(super) fn update_task_role(&mut self, turn: &mut Turn<'_>) {
        let has_late_timers = std::mem::take(&mut self.machine.has_undone_jump);
        let machine = &self.machine;
        let is_able = self.is_serving()
            && machine.counters.index > 0
            && !(machine.is_deleted || machine.is_restoring || machine.is_broken);
        let is_current = match &self.tasks {
            Some(Role::Ledger(_)) => machine.config.holds_tasks() && !has_late_timers,
            Some(Role::Feed(feed)) => feed.is_current(machine),
            Some(Role::Output(_)) => machine.config.holds_task_output(),
            Some(Role::Schedules(_)) => machine.config.holds_task_schedules(),
            Some(Role::Letters(_)) => true,
            None => false,
        };
        if !is_able || !is_current {
            self.end_task_role(turn);
            self.tasks = is_able.then(|| self.new_task_role(turn)).flatten();
        }
    }

    fn new_task_role(&self, turn: &mut Turn<'_>) -> Option<Role> {
        let machine = &self.machine;
        if machine.config.holds_tasks() {
            return Some(Role::Ledger(Box::new(Ledger::new(machine.end(), machine.birth.seed))));
        } else if machine.config.holds_task_output() {
            return Some(Role::Output(Box::new(Output::new(machine.end(), turn))));
        } else if machine.config.holds_task_schedules() {
            return Some(Role::Schedules(Box::<Schedules>::default()));
        } else if self.holds_dead_letters {
            return Some(Role::Letters(Box::default()));
        }
        let key = machine.consumers.find(GROUP_CONSUMER)?;
        let group = machine.consumers.all[key].dispatch.as_ref().filter(|group| group.tasks.is_some())?;
        Some(Role::Feed(Box::new(Feed::new(machine.config.task_capability()?, key, group.tenure))))
    }

    /// The part of a turn before the consumers have theirs. Returns when the next is due.
    #[inline(never)]
    pub(super) fn serve_tasks(&mut self, conditions: Conditions, turn: &mut Turn<'_>) -> Option<u64> {
        let site = &mut Site { machine: &mut self.machine, log: &mut self.log, conditions, turn };
        match self.tasks.as_mut()? {
            Role::Ledger(ledger) => ledger.work(site),
            Role::Feed(feed) => feed.obey(site).then_some(0),
            Role::Output(output) => output.work(site),
            Role::Letters(letters) => letters.work(site),
            Role::Schedules(schedules) => {
                let due = schedules.work(site);
                if let Some(node) = schedules.firings.take_successor(turn) {
                    self.hand_over_to(node, turn);
                }
                due
            }
        }
    }

    /// The part of a turn after the consumers have had theirs.
    #[inline(never)]
    pub(super) fn report_tasks(&mut self, conditions: Conditions, turn: &mut Turn<'_>) -> Option<u64> {
        self.update_task_role(turn);
        let Role::Feed(feed) = self.tasks.as_mut()? else { return None };
        let site = &mut Site { machine: &mut self.machine, log: &mut self.log, conditions, turn };
        feed.report(&mut self.releases, site)
    }

    pub fn on_task_request(
        &mut self,
        request: RoleRequest<'_>,
        turn: &mut Turn<'_>,
    ) -> std::result::Result<(), Refusal> {
        self.update_task_role(turn);
        let config = &self.machine.config;
        let name = &config.name;
        match (&mut self.tasks, request) {
            (Some(Role::Ledger(ledger)), RoleRequest::Ledger(request)) => {
                TOO_MANY_REQUESTS.when(ledger.request_bytes() > turn.requests_overflow_bytes())?;
                ledger.push(request);
                Ok(())
            }
            (Some(Role::Output(output)), RoleRequest::Output(id, request)) => output.push(id, request, turn),
            (Some(Role::Schedules(schedules)), RoleRequest::Schedules(request)) => {
                schedules.push(request, turn)
            }
            _ if self.machine.is_restoring => {
                Err(Refusal::new(503, format!("stream {name} is being restored")))
            }
            _ if config.serves_task_requests() => {
                Err(Refusal::new(503, format!("stream {name} is not available")))
            }
            _ => {
                let why = if name == STREAM {
                    "does not keep the first message of each subject"
                } else {
                    "has other subjects"
                };
                Err(Error::new(codes::NAME_IN_USE, format!("stream {name} exists, but {why}")).into())
            }
        }
    }

    pub fn on_scheduled_task(&mut self, verdict: Verdict) {
        if let Some(Role::Schedules(schedules)) = &mut self.tasks {
            schedules.firings.on_verdict(verdict);
        }
    }

    fn hand_over_to(&mut self, node: NodeId, turn: &mut Turn<'_>) {
        let mut request = StepDown::default();
        request.placement.preferred = turn.common.network.view.name(node);
        self.step_down(request, turn).ok();
    }

    pub fn on_relay(&mut self, relay: Relay, turn: &mut Turn<'_>) {
        let view = &turn.common.network.view;
        let may_move = match &relay.body {
            Body::Orders(batch) => batch.number.is_power_of_two(),
            Body::Reports(batch) => batch.number.is_power_of_two(),
            Body::EraseRemoved => return self.erase_removed(relay.session, turn),
            Body::Tell(_) | Body::TellWinners(_) => relay.session.is_multiple_of(4),
            _ => false,
        };
        // The clients on either side of a cut reach the node in between, so that one should lead. The detour
        // goes on if it cannot.
        if let Some(via) = relay.via.filter(|_| may_move && !view.is_reachable(relay.from)) {
            self.hand_over_to(via, turn);
        }
        self.update_task_role(turn);
        match &mut self.tasks {
            Some(Role::Ledger(ledger)) => ledger.receive(relay, turn),
            Some(Role::Feed(feed)) => feed.receive(relay, &self.log, turn),
            Some(Role::Output(output)) => output.receive(relay, turn),
            Some(Role::Schedules(schedules)) => schedules.receive(relay, turn.clock.now),
            Some(Role::Letters(letters)) => letters.receive(relay, turn.clock.now),
            None => self.on_relay_without_role(relay, turn),
        }
    }

    fn erase_removed(&mut self, token: u64, turn: &Turn<'_>) {
        if self.is_serving() && !self.machine.has_erased(token) && !self.machine.is_restoring {
            self.log.propose(turn.clock.unix, &Command::EraseRemoved(token), Waiter::Nobody);
        }
    }

    /// A stream that only has the name of one of tasks holds none. Neither does an empty one.
    fn on_relay_without_role(&self, Relay { session, via, body, .. }: Relay, turn: &mut Turn<'_>) {
        let Body::Erase(erasure) = body else { return };
        let machine = &self.machine;
        if !self.is_serving() || machine.is_restoring {
            return;
        }
        let is_unrelated = !self.is_for_tasks && !self.holds_dead_letters;
        if is_unrelated || machine.messages.count == 0 && machine.consumers.all.is_empty() {
            post("", session, via, Body::Erased(erasure.stream), turn);
        } else if let Some(capability) = machine.config.task_capability() {
            // Only a queue with its consumer drops jobs, and no unfinished task may be left to ask for that.
            turn.host.prepare_task_queue(self.account(), capability);
        }
    }

    /// The stream for a message of this one does not exist.
    pub fn on_absent_relay_target(&mut self, relay: Relay, turn: &mut Turn<'_>) {
        let network = &turn.common.network;
        let knows_streams = !network.is_enabled || network.view.is_current;
        match (&mut self.tasks, relay.body) {
            (Some(Role::Feed(feed)), _) => feed.on_absent_ledger(),
            (Some(Role::Ledger(ledger)), Body::Erase(erasure)) if knows_streams => {
                ledger.receive(Relay { body: Body::Erased(erasure.stream), ..relay }, turn);
            }
            (Some(_), Body::AskAges(stream, _)) if knows_streams => {
                self.on_relay(Relay { body: Body::TellAges(stream, TaskAges::default()), ..relay }, turn);
            }
            (Some(Role::Output(output)), Body::Ask(ids)) => {
                let body = Body::Tell(ids.into_iter().map(|id| (id, None)).collect());
                output.receive(Relay { body, ..relay }, turn);
            }
            _ => {}
        }
    }

    pub(super) fn on_task_outcome(&mut self, number: u64, outcome: Outcome, turn: &mut Turn<'_>) {
        match (&mut self.tasks, outcome) {
            (Some(Role::Ledger(ledger)), outcome) => ledger.on_outcome(number, outcome),
            (Some(Role::Feed(feed)), Outcome::Refused(_)) => feed.on_refused_write(turn.clock.now),
            (Some(Role::Output(output)), outcome) => output.on_outcome(number, outcome, &self.machine, turn),
            (Some(Role::Schedules(schedules)), outcome) => {
                schedules.on_outcome(number, outcome, turn.clock.now);
            }
            _ => {}
        }
    }

    /// Compares tasks and jobs again, because an administrator has removed messages.
    pub(super) fn on_removed_task_messages(&mut self, turn: &mut Turn<'_>) {
        match &mut self.tasks {
            Some(Role::Feed(feed)) => feed.restart(),
            Some(Role::Output(_) | Role::Schedules(_) | Role::Letters(_)) => {}
            _ if std::mem::take(&mut self.machine.has_removed_open_task) => self.end_task_role(turn),
            _ => {}
        }
    }

    /// Proposes the first call's purge or deletion. In a queue, the tasks of the jobs are canceled first.
    pub(super) fn propose_removal(
        &mut self,
        command: Command<'static>,
        conditions: Conditions,
        turn: &Turn<'_>,
    ) -> Result<()> {
        let (jobs, keep): (Range<u64>, u64) = match (&self.tasks, &command) {
            (Some(Role::Feed(_)), Command::Purge(purge))
                if self
                    .machine
                    .config
                    .subjects
                    .iter()
                    .any(|subject| Filter::new([purge.filter.as_str()]).matches(subject)) =>
            {
                (0..if purge.seq > 0 { purge.seq } else { u64::MAX }, purge.keep)
            }
            (Some(Role::Feed(_)), &(Command::Remove(job) | Command::Erase(job)))
                if job < self.machine.end() =>
            {
                (job..job + 1, 0)
            }
            _ => return self.propose_for_call(&command, conditions, turn),
        };
        self.calls[0].step =
            Step::RemovingJobs(Box::new(JobRemoval { command, jobs, keep, is_announced: false }));
        Ok(())
    }

    pub(super) fn remove_jobs(
        &mut self,
        removal: &mut JobRemoval,
        conditions: Conditions,
        turn: &mut Turn<'_>,
    ) -> Poll<Result<()>> {
        while removal.keep > 0 {
            removal.jobs.end = removal.jobs.end.min(self.machine.end());
            let kept = ready!(self.machine.messages.next_back(
                &Filter::default(),
                &mut removal.jobs,
                &mut turn.budget
            ));
            removal.jobs.end = kept.unwrap_or(0);
            removal.keep = kept.map_or(0, |_| removal.keep - 1);
            ready!(turn.budget.take(1));
        }
        removal.is_announced = true;
        if let Some(Role::Feed(feed)) = &mut self.tasks {
            // A full disk needs the space more than the cancellations.
            let may_remove =
                ready!(feed.prepare_removal(&removal.jobs, conditions.is_disk_full, turn.clock.now))
                    || conditions.is_disk_full;
            let text = "the tasks of these jobs cannot be canceled, because stream TASKS does not answer";
            Error::new(codes::NO_LEADER, text).when(!may_remove)?;
        }
        Poll::Ready(self.propose_for_call(&removal.command, conditions, turn))
    }
}
