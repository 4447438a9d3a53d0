//! The ledger's table of unfinished tasks, its queued requests and its undecided commands.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use compact_str::CompactString;
use slab::Slab;

use super::deletion::eraser::Eraser;
use super::deletion::state::Deletion;
use super::held_answers::Explanations;
use super::id_map::IdMap;
use super::lost_tasks::Losses;
use super::queue::{Queue, TaskCounts};
use super::task::{Phase, Task};
use super::tenants::Tenant;
use crate::base::headers::with_header;
use crate::base::node::NodeId;
use crate::base::scheduler::Scheduler;
use crate::base::task_protocol::{CAPABILITY, CURRENT_STEP, ERRORS, FINAL};
use crate::base::task_relay::{JobName, ToldTask};
use crate::context::turn::Turn;
use crate::machine::command::{ChildLink, Command, Message, Outcome, TaskRecords};
use crate::stream::tasks::answers::send_repeat;
use crate::stream::tasks::reading::Reading;
use crate::stream::tasks::records::link_headers;
use crate::stream::tasks::request::Request;
use crate::stream::tasks::rounds::Rounds;
use crate::stream::tasks::site::Site;
use crate::stream::tasks::summary::state::TaskSummary;
use crate::stream::tasks::tombstones::Tombstones;
use crate::stream::tasks::waits::Waits;
use crate::stream::waiters::Waiter;

const QUEUE_BYTES: usize = 2048;
const PROPOSAL_BYTES: usize = 256;

/// Where an unfinished task is in the table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Place {
    pub queue: usize,
    /// The sequence of its record `submitted`.
    pub position: u64,
}

#[derive(Debug)]
pub(super) enum Purpose {
    /// A submission or a retry.
    Start(Box<Request>, Option<Tenant>),
    /// A change of the record `step` of the task with this id, and the request that has caused it.
    Step(CompactString, Option<Box<Request>>),
    Cancel {
        request: Box<Request>,
        has_job: bool,
    },
    /// The record `submitted` for a job that was reported in this epoch.
    Adopt(JobName, u32),
    Outcome,
    Record,
}

#[derive(Debug)]
pub(super) struct Proposal {
    /// The position is that which the command expects.
    pub place: Place,
    pub purpose: Purpose,
    /// Later requests for the id that the command has locked.
    pub followers: VecDeque<Box<Request>>,
}

/// A question of the leader of the stored output, and its answer so far.
#[derive(Debug)]
pub(super) struct Question {
    pub session: u64,
    pub via: Option<NodeId>,
    pub ids: Vec<CompactString>,
    pub views: Vec<ToldTask>,
}

/// A question about the ages of tasks, and its answer so far.
#[derive(Debug)]
pub(super) struct AgeQuestion {
    pub session: u64,
    pub via: Option<NodeId>,
    pub stream: CompactString,
    pub ids: Vec<CompactString>,
    pub ended_for: Vec<u64>,
}

#[derive(Debug, Default)]
pub struct Ledger {
    /// The records from before this tenure that are not searched for unfinished tasks yet.
    pub(super) earlier: Range<u64>,
    /// The next later record to read.
    pub(super) next_record: u64,
    /// The name after which [`Ledger::load_marks`] continues, until it is done.
    pub(super) last_loaded_mark: Option<String>,
    pub(super) losses: Losses,
    pub(super) places: IdMap<Place>,
    pub(super) task_bytes: usize,
    pub(super) summary: TaskSummary,
    /// The queue of each unfinished child, by the hash of its parent's id and its own position.
    pub(super) children: BTreeMap<(u128, u64), usize>,
    /// For each parent that has failed, or was canceled or retried, the next of those keys to review.
    pub(super) orphans: VecDeque<(u128, u64)>,
    pub(super) questions: VecDeque<Question>,
    pub(super) age_questions: VecDeque<AgeQuestion>,
    pub(super) deletions: Rounds<Deletion>,
    /// The deletions that earlier leaders have marked are among those.
    pub(super) has_resumed_deletions: bool,
    pub(super) tombstones: Tombstones,
    pub(super) eraser: Eraser,
    /// By proposal number, the parent of each awaited child whose retry is in the log. That parent does not
    /// wake meanwhile.
    pub(super) retried_children: BTreeMap<u64, CompactString>,
    /// The watched tasks that have ended in this turn.
    pub(super) ended: Vec<CompactString>,
    pub(super) queues: Slab<Queue>,
    pub(super) capabilities: BTreeMap<CompactString, usize>,
    pub(super) scheduler: Scheduler<usize>,
    /// The queues that wait for the disk or the log, and so are woken in each turn.
    pub(super) stalled: Vec<usize>,
    /// By proposal number.
    pub(super) proposals: BTreeMap<u64, Proposal>,
    pub(super) decided: VecDeque<(u64, Outcome)>,
    /// The ids for which a record `submitted` or `step` is proposed, each with its proposal number.
    pub(super) locked: IdMap<u64>,
    pub(super) requests: VecDeque<Box<Request>>,
    pub(super) readings: VecDeque<Reading>,
    pub(super) lists: VecDeque<Reading>,
    pub(super) explanations: Explanations,
    /// The size of all requests that are neither answered nor among the waits.
    pub(super) request_bytes: usize,
    pub(super) waits: Waits,
}

impl Ledger {
    /// `end` is the stream's next sequence, and `seed` its secret.
    pub fn new(end: u64, seed: u64) -> Ledger {
        Ledger {
            earlier: 0..end,
            next_record: end,
            last_loaded_mark: Some(String::new()),
            places: IdMap::new(seed),
            locked: IdMap::new(seed),
            summary: TaskSummary::new(end, seed),
            ..Ledger::default()
        }
    }

    pub fn bytes(&self) -> usize {
        self.task_bytes
            + self.request_bytes
            + self.summary.bytes()
            + self.waits.bytes()
            + self.losses.bytes()
            + self.tombstones.bytes()
            + self.explanations.bytes
            + self.deletions.items.iter().map(Deletion::bytes).sum::<usize>()
            + self.queues.len() * QUEUE_BYTES
            + self.proposals.len() * PROPOSAL_BYTES
    }

    pub fn request_bytes(&self) -> usize {
        self.request_bytes
    }

    pub fn open_tasks(&self) -> usize {
        self.places.len()
    }

    /// Each capability with the number of its unfinished tasks.
    pub fn counts(&self) -> impl Iterator<Item = (&str, usize, TaskCounts)> {
        self.queues.iter().map(|(_, queue)| (&*queue.capability, queue.tasks.len(), queue.counts))
    }

    pub(super) fn task(&self, place: Place) -> &Task {
        &self.queues[place.queue].tasks[&place.position]
    }

    pub fn push(&mut self, request: Box<Request>) {
        self.request_bytes += request.bytes();
        self.requests.push_back(request);
    }

    /// Takes the outcome of a command, before its records are read.
    pub fn on_outcome(&mut self, number: u64, outcome: Outcome) {
        let Some(Proposal { place, purpose, .. }) = self.proposals.get(&number) else { return };
        if matches!((purpose, &outcome), (Purpose::Outcome, Outcome::Stored(..)))
            && let Some(task) = self.queues[place.queue].tasks.get_mut(&place.position)
        {
            task.has_outcome = true;
        }
        self.decided.push_back((number, outcome));
    }

    /// Tells all clients to repeat their requests, the oldest first.
    pub fn resign(mut self, account: &str, turn: &mut Turn<'_>) {
        while let Some((_, wait)) = self.waits.pop_first() {
            send_repeat(wait.reply.within(account), &wait.id, turn);
        }
        let proposed = self.proposals.values().filter_map(Proposal::request);
        let deletions =
            self.deletions.items.iter().filter(|it| it.answer_at.is_some()).map(|it| &*it.request);
        for request in proposed.chain(self.queued_requests()).chain(deletions) {
            send_repeat(request.reply.within(account), &request.id, turn);
        }
    }

    fn queued_requests(&self) -> impl Iterator<Item = &Request> {
        let queues = || self.queues.iter().map(|(_, queue)| queue);
        let deferred = queues().flat_map(|queue| &queue.deferred).map(|deferred| &deferred.request);
        let held = queues().flat_map(|queue| &queue.held).map(|(_, request)| request);
        let reading = self.readings.iter().chain(&self.lists).map(|reading| &reading.request);
        let followers = self.proposals.values().flat_map(|proposal| &proposal.followers);
        let queued = deferred.chain(followers).chain(held).chain(&self.requests).chain(reading);
        queued.map(|request| &**request).chain(self.explanations.requests())
    }

    /// The key of a capability's queue, which is added if necessary, and gets a turn.
    pub(super) fn wake_queue(&mut self, capability: &str) -> usize {
        let key = self.capabilities.get(capability).copied().unwrap_or_else(|| {
            let key = self.queues.insert(Queue { capability: capability.into(), ..Queue::default() });
            self.capabilities.insert(capability.into(), key);
            key
        });
        self.scheduler.wake(key);
        key
    }

    pub(super) fn insert(&mut self, place: Place, task: Task) {
        self.task_bytes += task.bytes();
        let before = self.places.insert(&task.id, place);
        debug_assert!(before.is_none(), "an id has one unfinished task");
        self.add_child(place, &task);
        if task.generation > 1 {
            self.review_children(&task.id);
        }
        self.queues[place.queue].follow_key(place.position, task.awaited_key());
        self.queues[place.queue].series.extend(task.series().map(|series| (series, place.position)));
        self.queues[place.queue].tasks.insert(place.position, task);
    }

    pub(super) fn remove(&mut self, place: Place) -> Option<Task> {
        let task = self.queues[place.queue].remove(place.position)?;
        self.queues[place.queue].tenants.remove(task.tenant, &mut self.task_bytes);
        self.places.remove(&task.id);
        if let Some((parent, _)) = task.parent() {
            self.remove_child(place, parent);
        }
        self.task_bytes -= task.bytes();
        self.scheduler.wake(place.queue);
        Some(task)
    }

    /// Forgets a task whose record `submitted` is gone. The next session adopts or drops its job.
    pub(super) fn abandon(&mut self, place: Place, site: &mut Site<'_, '_>) {
        if self.remove(place).is_some() {
            self.queues[place.queue].close();
            while let Some(wait) = self.waits.pop_of(place.position) {
                send_repeat(wait.reply.within(&site.machine.birth.account), &wait.id, site.turn);
            }
        }
    }

    pub(super) fn propose(
        &mut self,
        queue: usize,
        records: TaskRecords<'_>,
        purpose: Purpose,
        site: &mut Site<'_, '_>,
    ) {
        self.propose_from(None, queue, records, purpose, site);
    }

    /// `buffer` may hold the first record. See [`Site::propose`].
    pub(super) fn propose_from(
        &mut self,
        buffer: Option<&Bytes>,
        queue: usize,
        records: TaskRecords<'_>,
        purpose: Purpose,
        site: &mut Site<'_, '_>,
    ) {
        let place = Place { queue, position: records.submitted };
        let end = records.stored.last().copied().filter(|last| last.subject == FINAL && !purpose.adds_task());
        if end.is_some() {
            self.mark_key(place, site);
        }
        let number = site.log.proposed + 1;
        if purpose.locked_id().is_some() {
            self.locked.insert(records.id, number);
        }
        self.queues[queue].reserved += usize::from(purpose.adds_task());
        self.queues[queue].proposed += 1;
        self.proposals.insert(number, Proposal { place, purpose, followers: VecDeque::new() });
        site.turn
            .budget
            .charge_bytes(records.stored.iter().map(|record| 1024 + 2 * record.payload.len()).sum());
        let (named, headers);
        let mut records = records;
        // Each event names its capability, by which the subscribers' permissions filter it. The other records
        // with an event have that header already, and no command stores two of these.
        let is_unnamed = |record: &&mut Message<'_>| matches!(record.subject, FINAL | ERRORS | CURRENT_STEP);
        if let Some(record) = records.stored.iter_mut().find(is_unnamed) {
            named = with_header(record.headers, CAPABILITY, &self.queues[queue].capability);
            record.headers = &named;
        }
        // The end of a child is stored with its parent too.
        if let Some(end) = end.filter(|_| !self.children.is_empty())
            && let Some((subject, number)) = self.task(place).parent()
        {
            let Queue { capability, tenants, .. } = &self.queues[queue];
            let tenant = tenants.name(self.task(place).tenant);
            headers = link_headers(records.id, (capability, tenant), Some(end.headers));
            records.link = Some(ChildLink { number, record: Message { subject, headers: &headers, ..end } });
        }
        let waiter = Waiter::Tasks { number, is_new: records.is_new };
        site.propose(Command::TaskRecords(records), buffer, waiter);
    }

    pub fn check(&self) {
        let queues = || self.queues.iter().map(|(_, queue)| queue);
        assert_eq!(self.capabilities.len(), self.queues.len(), "each queue has a capability");
        assert_eq!(queues().map(|queue| queue.tasks.len()).sum::<usize>(), self.places.len(), "tasks");
        assert_eq!(queues().map(|queue| queue.proposed).sum::<usize>(), self.proposals.len(), "proposals");
        let purposes = || self.proposals.values().map(|proposal| &proposal.purpose);
        let added = purposes().filter(|purpose| purpose.adds_task()).count();
        assert_eq!(queues().map(|queue| queue.reserved).sum::<usize>(), added, "reservations");
        assert_eq!(purposes().filter_map(Purpose::locked_id).count(), self.locked.len(), "locks");
        let requests = self.proposals.values().filter_map(Proposal::request).chain(self.queued_requests());
        assert_eq!(requests.map(Request::bytes).sum::<usize>(), self.request_bytes, "requests");
        for queue in queues() {
            assert_eq!(queue.tasks.values().filter(|task| task.is_running).count(), queue.running, "runs");
            let TaskCounts { delayed, suspended, asking, .. } = queue.counts;
            let count = |has: fn(&Task) -> bool| queue.tasks.values().filter(|task| has(task)).count() as u64;
            assert_eq!(count(Task::is_waiting), delayed + suspended, "waiting tasks");
            assert_eq!(count(|task| matches!(task.phase, Phase::Waiting { for_signal: true, .. })), asking);
        }
        let task_bytes = queues().flat_map(|queue| queue.tasks.values()).map(Task::bytes).sum::<usize>();
        let tenant_bytes = queues().map(|queue| queue.tenants.bytes()).sum::<usize>();
        assert_eq!(task_bytes + tenant_bytes, self.task_bytes, "the memory of tasks");
        queues().flat_map(|queue| &queue.link).for_each(|link| link.session.check());
        self.waits.check();
        self.summary.check();
    }
}

impl Proposal {
    fn request(&self) -> Option<&Request> {
        match &self.purpose {
            Purpose::Start(request, _) | Purpose::Cancel { request, .. } => Some(request),
            Purpose::Step(_, request) => request.as_deref(),
            Purpose::Adopt(..) | Purpose::Outcome | Purpose::Record => None,
        }
    }
}

impl Purpose {
    pub fn adds_task(&self) -> bool {
        matches!(self, Purpose::Start(..) | Purpose::Adopt(..))
    }

    /// The id about which nothing else is decided until the command is.
    pub fn locked_id(&self) -> Option<&str> {
        match self {
            Purpose::Start(request, _) => Some(&request.id),
            Purpose::Adopt(JobName { id, .. }, _) | Purpose::Step(id, _) => Some(id),
            Purpose::Cancel { .. } | Purpose::Outcome | Purpose::Record => None,
        }
    }
}
