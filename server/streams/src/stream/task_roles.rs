//! Runs the ledger or the feed of a stream that this node serves. See [`super::tasks`].

use std::ops::Range;
use std::task::{Poll, ready};

use super::conditions::Conditions;
use super::state::{JobRemoval, Step, Stream};
use super::tasks::answers::Refusal;
use super::tasks::feed::Feed;
use super::tasks::ledger::state::Ledger;
use super::tasks::request::Request;
use super::tasks::role::Role;
use super::tasks::site::Site;
use crate::api::requests::StepDown;
use crate::base::codes;
use crate::base::error::{Error, Result, TOO_MANY_REQUESTS};
use crate::base::features::Features;
use crate::base::filter::Filter;
use crate::base::group_protocol::GROUP_CONSUMER;
use crate::base::task_protocol::{FINAL, RUNS, STREAM, SUBMITTED, split_record};
use crate::base::task_relay::{Body, Relay};
use crate::context::input::Input;
use crate::context::turn::Turn;
use crate::machine::command::{Command, Outcome};
use crate::machine::task_records::SERIES_MAX;

/// Clients pause while the ledger holds this much in requests.
const BACKLOG_BYTES: usize = 4 << 20;
/// The largest headers of a record that a full store takes from a client.
const UPKEEP_BYTES_MAX: usize = 1024;

impl Stream {
    fn ledger(&self) -> Option<&Ledger> {
        if let Some(Role::Ledger(ledger)) = &self.tasks { Some(ledger) } else { None }
    }

    /// The number of unfinished tasks, if this node leads their records.
    pub fn open_tasks(&self) -> usize {
        self.ledger().map_or(0, Ledger::open_tasks)
    }

    pub fn task_request_bytes(&self) -> usize {
        self.ledger().map_or(0, Ledger::request_bytes)
    }

    pub fn has_task_backlog(&self) -> bool {
        self.task_request_bytes() > BACKLOG_BYTES
    }

    /// Whether a publish starts or cancels an unfinished task, as clients of version 0.3.0 do.
    pub fn is_task_upkeep(&self, input: &Input<'_>) -> bool {
        let Some((id, kind)) = split_record(input.subject).filter(|_| self.machine.config.holds_tasks())
        else {
            return false;
        };
        // A new leader's ledger does not know all tasks yet, so the records decide.
        let has_record = |kind| self.machine.task_record(id, kind).map(|sequence| sequence.is_some());
        let is_run = |number: &str| {
            !number.starts_with(['0', '+']) && number.parse().is_ok_and(|run: u64| run <= SERIES_MAX)
        };
        (kind == FINAL || kind.strip_prefix(RUNS).is_some_and(is_run))
            && input.payload.is_empty()
            && input.headers.len() <= UPKEEP_BYTES_MAX
            && has_record(SUBMITTED) == Poll::Ready(true)
            && (kind == FINAL || has_record(FINAL) != Poll::Ready(true))
    }

    /// Whether the ledger has to read the applied records before the stream applies more.
    pub(super) fn awaits_ledger(&self) -> bool {
        self.ledger().is_some_and(|ledger| ledger.is_behind(self.machine.end()))
            && !self.machine.is_changing_task()
            && !self.machine.is_storing_batch()
    }

    pub fn end_task_role(&mut self, turn: &mut Turn<'_>) {
        if let Some(Role::Ledger(ledger)) = self.tasks.take() {
            ledger.resign(self.account(), turn);
        }
    }

    /// Starts or ends the stream's role.
    #[inline(never)]
    pub(super) fn update_task_role(&mut self, turn: &mut Turn<'_>) {
        let machine = &self.machine;
        let is_able = self.is_serving()
            && turn.common.network.has(Features::TASKS)
            && machine.counters.index > 0
            && !(machine.is_deleted || machine.is_restoring || machine.is_broken);
        let is_current = match &self.tasks {
            Some(Role::Ledger(_)) => machine.config.holds_tasks(),
            Some(Role::Feed(feed)) => feed.is_current(machine),
            None => false,
        };
        if !is_able || !is_current {
            self.end_task_role(turn);
            self.tasks = is_able.then(|| self.new_task_role()).flatten();
        }
    }

    fn new_task_role(&self) -> Option<Role> {
        let machine = &self.machine;
        if machine.config.holds_tasks() {
            return Some(Role::Ledger(Box::new(Ledger::new(machine.end(), machine.birth.seed))));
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
        }
    }

    /// The part of a turn after the consumers have had theirs.
    #[inline(never)]
    pub(super) fn report_tasks(&mut self, conditions: Conditions, turn: &mut Turn<'_>) -> Option<u64> {
        self.update_task_role(turn);
        let Role::Feed(feed) = self.tasks.as_mut()? else { return None };
        let site = &mut Site { machine: &mut self.machine, log: &mut self.log, conditions, turn };
        feed.report(&mut self.releases.settled, site)
    }

    pub fn on_task_request(&mut self, request: Box<Request>, turn: &mut Turn<'_>) {
        self.update_task_role(turn);
        let refusal = match &mut self.tasks {
            Some(Role::Ledger(ledger)) if ledger.request_bytes() <= turn.requests_overflow_bytes() => {
                return ledger.push(request);
            }
            Some(Role::Ledger(_)) => TOO_MANY_REQUESTS.into(),
            _ if self.machine.is_restoring => Refusal::new(503, format!("stream {STREAM} is being restored")),
            _ if self.machine.config.holds_tasks() => {
                Refusal::new(503, format!("stream {STREAM} is not available"))
            }
            _ => {
                let text = "stream TASKS exists, but does not keep the first message of each subject";
                Error::new(codes::NAME_IN_USE, text).into()
            }
        };
        refusal.send(request.reply.within(self.account()), turn);
    }

    pub fn on_relay(&mut self, relay: Relay, turn: &mut Turn<'_>) {
        let view = &turn.common.network.view;
        let may_move = match &relay.body {
            Body::Orders(batch) => batch.number.is_power_of_two(),
            Body::Reports(batch) => batch.number.is_power_of_two(),
            _ => false,
        };
        // The clients on either side of a cut reach the node in between, so that one should lead. The detour
        // goes on if it cannot.
        if let Some(via) = relay.via.filter(|_| may_move && !view.is_reachable(relay.from)) {
            let mut request = StepDown::default();
            request.placement.preferred = view.name(via);
            self.step_down(request, turn).ok();
        }
        self.update_task_role(turn);
        match &mut self.tasks {
            Some(Role::Ledger(ledger)) => ledger.receive(relay, turn),
            Some(Role::Feed(feed)) => feed.receive(relay, &self.log, turn),
            None => {}
        }
    }

    /// The stream for this one's last message does not exist.
    pub fn on_absent_relay_target(&mut self) {
        if let Some(Role::Feed(feed)) = &mut self.tasks {
            feed.on_absent_ledger();
        }
    }

    pub(super) fn on_task_outcome(&mut self, number: u64, outcome: Outcome, turn: &Turn<'_>) {
        match (&mut self.tasks, outcome) {
            (Some(Role::Ledger(ledger)), outcome) => ledger.on_outcome(number, outcome),
            (Some(Role::Feed(feed)), Outcome::Refused(_)) => feed.on_refused_write(turn.clock.now),
            _ => {}
        }
    }

    /// Compares tasks and jobs again, because an administrator has removed messages.
    pub(super) fn on_removed_task_messages(&mut self, turn: &mut Turn<'_>) {
        match &mut self.tasks {
            Some(Role::Feed(feed)) => feed.restart(),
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
        self.step = Step::RemovingJobs(Box::new(JobRemoval { command, jobs, keep, is_announced: false }));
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
