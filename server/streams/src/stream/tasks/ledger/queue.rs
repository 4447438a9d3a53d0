//! The ledger's view of one capability: its unfinished tasks, and the session with its queue. Times are
//! monotonic, in nanoseconds, unless noted.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use compact_str::CompactString;

use super::keys::Keys;
use super::starvation::Starvation;
use super::task::{Deadline, Phase, Task};
use super::tenants::Tenants;
use crate::base::node::NodeId;
use crate::base::task_relay::{JobName, Order, Provenance, QueueLimits, Report};
use crate::stream::tasks::clock_lag::EarlyDeadline;
use crate::stream::tasks::request::Request;
use crate::stream::tasks::session::Session;
use crate::stream::tasks::site::Site;
use crate::stream::tasks::step::Step;

/// Figures for monitoring.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TaskCounts {
    /// These count events under this leader.
    pub submitted: u64,
    pub completed: u64,
    pub failed: u64,
    pub canceled: u64,
    pub failed_attempts: u64,
    pub stray_jobs: u64,
    /// These count the tasks that wait now.
    pub delayed: u64,
    pub suspended: u64,
    /// The suspended tasks that wait for a signal.
    pub asking: u64,
    /// Those that wait for their children, and for no signal.
    pub awaiting_children: u64,
    /// The schedules that submit nothing. Their leader reports only this figure, in a report of its own.
    pub stopped_schedules: u64,
}

impl TaskCounts {
    fn waiting_in(&mut self, step: u32) -> &mut u64 {
        if step > 1 { &mut self.suspended } else { &mut self.delayed }
    }
}

/// A request that is answered once the queue has confirmed a batch.
#[derive(Debug)]
pub struct Deferred {
    pub request: Box<Request>,
    pub batch: u64,
    /// When it is answered in any case.
    pub until: u64,
    /// The job may be on its way into the queue, in which case a second batch must drop it.
    pub needs_second_batch: bool,
}

/// How far a retried parent is with retrying its children.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reviving {
    /// The number of links that are done.
    pub links: u64,
    /// When the retry of the next is repeated.
    pub repeat_at: u64,
}

/// A queue's request for a session, with the detour that it has taken.
#[derive(Debug)]
pub struct Knock {
    pub via: Option<NodeId>,
}

/// The progress of one session. Tasks are named by their position.
#[derive(Debug)]
pub struct Link {
    pub session: Session<Report, Order>,
    /// Set once the queue has listed its jobs: the next task that may need one.
    pub next_task: Option<u64>,
    /// Earlier tasks that have woken since.
    pub woken: VecDeque<u64>,
    /// The next task whose key the queue has to learn of, until it knows all.
    pub next_holder: Option<u64>,
    /// Tasks with neither a job nor an input, each after the batch by whose confirmation its job must be
    /// known, and before its ticket.
    pub jobless: VecDeque<(u64, u64, u64)>,
    /// The next task that a purge may cancel.
    pub next_canceled: u64,
    /// Completed tasks keep their input, state and signals.
    pub keeps: bool,
    /// The queue has a worker.
    pub is_served: bool,
    /// The queue has reported its limits.
    pub has_limits: bool,
    /// As last reported.
    pub provenance: Provenance,
    /// A job without a task has been logged.
    pub has_strays: bool,
    /// The batch by whose confirmation all jobs of doomed tasks are withheld.
    pub fence: Option<u64>,
}

/// What a deletion has decided for an unfinished task. Such a task gets no job, does not wake, and has no
/// further children.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Doom {
    /// Its end could still start another task of the deletion.
    Withheld,
    /// Its review cancels it.
    Due,
}

#[derive(Debug, Default)]
pub struct Queue {
    pub capability: CompactString,
    /// By position: the sequence of the record `submitted`.
    pub tasks: BTreeMap<u64, Task>,
    pub tenants: Tenants,
    pub counts: TaskCounts,
    /// The Unix time at which each waiting task or early deadline is due, with the task's position.
    pub timers: BTreeSet<(u64, u64)>,
    pub early_deadlines: BTreeMap<u64, EarlyDeadline>,
    /// The tasks that may have to wake or to end. After a refused write, none does until `review_at`.
    pub reviews: BTreeSet<u64>,
    pub review_at: u64,
    pub reviving: BTreeMap<u64, Reviving>,
    pub doomed: BTreeMap<u64, Doom>,
    pub keys: Keys,
    /// The tasks of schedules that skip overlaps, each after the hash of its schedule's name.
    pub series: BTreeSet<(u64, u64)>,
    /// The number of tasks that are running.
    pub running: usize,
    pub starvation: Starvation,
    /// The commands for its tasks that are not decided, and how many of those add a task.
    pub proposed: usize,
    pub reserved: usize,
    /// As last reported.
    pub limits: Option<QueueLimits>,
    /// The submissions that wait for the limits, each with the time at which it is refused.
    pub held: VecDeque<(u64, Box<Request>)>,
    pub deferred: VecDeque<Deferred>,
    pub link: Option<Link>,
    pub knock: Option<Knock>,
    /// Counts the sessions from 1.
    pub epoch: u32,
    /// The sessions in a row that have ended in silence.
    pub failures: u64,
    /// No session is opened before this time.
    pub open_at: u64,
}

impl Queue {
    pub fn is_needed(&self) -> bool {
        !self.tasks.is_empty() || !self.held.is_empty() || self.proposed > 0
    }

    pub fn has_task_of(&self, series: u64) -> bool {
        self.series.range((series, 0)..=(series, u64::MAX)).next().is_some()
    }

    pub fn keeps_inputs(&self) -> bool {
        self.link.as_ref().is_some_and(|link| link.keeps)
    }

    pub fn set_running(&mut self, position: u64, is_running: bool) {
        let task = self.tasks.get_mut(&position).expect("the task is unfinished");
        self.running -= usize::from(std::mem::replace(&mut task.is_running, is_running));
        self.running += usize::from(is_running);
        self.starvation.on_change(is_running);
    }

    /// The job is extended at once, because the record may have to wait for disk space.
    fn owe_extension(&mut self, position: u64) {
        self.reviews.insert(position);
        if let Some(sequence) = self.tasks.get(&position).and_then(|task| self.job_of(task)) {
            self.order(Order::Extend(sequence));
        }
    }

    /// Has a task reviewed as soon as another holds this key.
    pub fn follow_key(&mut self, position: u64, key: Option<u64>) {
        if key.is_some_and(|key| self.keys.follow(position, key)) {
            self.owe_extension(position);
        }
    }

    /// Takes one step in moving the followers of held keys to the reviews.
    pub fn review_follower(&mut self) {
        if let Some(position) = self.keys.next_follower() {
            self.owe_extension(position);
        }
    }

    pub fn mark_key(&mut self, holder: u64, site: &mut Site<'_, '_>) {
        self.keys.mark(&self.capability, holder, site);
    }

    pub fn job_of(&self, task: &Task) -> Option<u64> {
        task.job(self.epoch)
    }

    /// Makes a job that of a task. Returns false if it is of another submission, or the task has another.
    pub fn bind(&mut self, position: u64, job: &JobName) -> bool {
        let task = self.tasks.get_mut(&position).expect("the task is unfinished");
        let is_own = task.ticket == job.ticket
            && (task.needs_job(self.epoch) || task.job(self.epoch) == Some(job.sequence));
        if is_own {
            let is_new = task.needs_job(self.epoch);
            task.phase = Phase::Queued { epoch: self.epoch, job: job.sequence };
            task.learn_key(job.key);
            let key = task.awaited_key();
            if is_new && (task.deadline == Deadline::Extended || self.keys.has_waited_for(key, position)) {
                self.order(Order::Extend(job.sequence));
            }
            if is_new && self.doomed.contains_key(&position) {
                self.withhold(position);
            }
        }
        is_own
    }

    /// Keeps the job of a doomed task from starting. One that is on its way is withheld when it is bound.
    pub fn withhold(&mut self, position: u64) {
        let Some(link) = &mut self.link else { return };
        link.fence = None;
        if let Some(sequence) = self.tasks[&position].job(self.epoch) {
            link.session.push(Order::Withhold(sequence), 0);
        }
    }

    /// Whether no job of a doomed task can start any more. A queue that is silent for long starts none at
    /// all.
    pub fn has_withheld(&mut self) -> bool {
        match self.link.as_mut().filter(|link| link.next_task.is_some()) {
            _ if self.doomed.is_empty() || self.failures > 1 => true,
            Some(Link { session, fence, .. }) => {
                let batch = *fence.get_or_insert_with(|| session.push(Order::Commit, 0));
                session.is_confirmed(batch)
            }
            None => false,
        }
    }

    pub fn condemn(&mut self, position: u64) {
        self.doomed.insert(position, Doom::Due);
        self.reviews.insert(position);
    }

    /// Takes over a task's record `step`. A task that waits or begins another step loses its job.
    pub fn on_step(&mut self, position: u64, step: &Step) {
        if step.revival.is_some() {
            self.reviving.entry(position).or_default();
            self.reviews.insert(position);
        } else {
            self.reviving.remove(&position);
        }
        if let Some(key) = step.key
            && self.keys.hold(position, key)
        {
            self.order(Order::HoldKey { key, task: position });
        }
        self.set_deadline(position, Deadline::of(step));
        if let Some(deadline) = step.early_deadline {
            self.early_deadlines.entry(position).or_insert(deadline);
            self.reviews.insert(position);
        }
        let task = self.tasks.get_mut(&position).expect("the task is unfinished");
        let earlier_step = std::mem::replace(&mut task.step, step.number);
        task.has_step_record = true;
        task.learn_key(step.key);
        if task.ticket == step.ticket && !task.is_waiting() && step.waiting.is_none() {
            return;
        }
        let job = task.job(self.epoch);
        let phase = Phase::of(step);
        let earlier_phase = std::mem::replace(&mut task.phase, phase);
        task.ticket = step.ticket;
        self.running -= usize::from(std::mem::take(&mut task.is_running));
        self.leave(position, earlier_phase, earlier_step);
        if let Some(sequence) = job {
            self.order(Order::Drop { sequence, has_outcome: false });
        }
        if let Phase::Waiting { due, for_children, for_signal } = phase {
            *self.counts.waiting_in(step.number) += 1;
            self.counts.asking += u64::from(for_signal);
            self.counts.awaiting_children += u64::from(for_children && !for_signal);
            self.timers.extend((due < u64::MAX).then_some((due, position)));
            self.reviews.extend(for_children.then_some(position));
        } else if let Some(link) = self.link.as_mut().filter(|link| link.next_task > Some(position)) {
            link.woken.push_back(position);
        }
    }

    pub fn set_deadline(&mut self, position: u64, deadline: Deadline) {
        let task = self.tasks.get_mut(&position).expect("the task is unfinished");
        if let Some(key) = task.awaited_key() {
            self.keys.unfollow(position, key, deadline == Deadline::Extendable);
        }
        task.deadline = deadline;
        let key = task.awaited_key();
        if let Some(sequence) = task.job(self.epoch).filter(|_| deadline == Deadline::Extended) {
            self.order(Order::Extend(sequence));
        }
        self.follow_key(position, key);
    }

    fn leave(&mut self, position: u64, phase: Phase, step: u32) {
        if let Phase::Waiting { due, for_children, for_signal } = phase {
            *self.counts.waiting_in(step) -= 1;
            self.counts.asking -= u64::from(for_signal);
            self.counts.awaiting_children -= u64::from(for_children && !for_signal);
            self.timers.remove(&(due, position));
        }
    }

    pub fn remove(&mut self, position: u64) -> Option<Task> {
        let task = self.tasks.remove(&position)?;
        self.leave(position, task.phase, task.step);
        self.reviews.remove(&position);
        self.running -= usize::from(task.is_running);
        if task.parent().is_some() {
            self.starvation.forget(position);
        }
        if let Some(series) = task.series() {
            self.series.remove(&(series, position));
        }
        if let Some(deadline) = self.early_deadlines.remove(&position) {
            self.timers.remove(&(deadline.due, position));
        }
        if let Some(key) = task.key() {
            self.keys.unfollow(position, key, false);
        }
        self.reviving.remove(&position);
        self.doomed.remove(&position);
        let last = || self.tasks.last_key_value().map_or(0, |(&position, _)| position);
        if let Some(key) = self.keys.release(position, last) {
            self.order(Order::ReleaseKey { key, task: position });
        }
        Some(task)
    }

    /// Returns the number of the order's batch. Without a session, the next one makes the order unnecessary.
    pub fn order(&mut self, order: Order) -> Option<u64> {
        Some(self.link.as_mut()?.session.push(order, 0))
    }

    pub fn close(&mut self) {
        self.link = None;
        for deferred in &mut self.deferred {
            deferred.until = 0;
        }
    }
}
