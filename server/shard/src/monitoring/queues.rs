//! What a shard reports about an ack group, in memory or durable.

use ringbolt_streams::{GroupReport, TaskBacklog};

/// One shard's part of a group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct QueueReport {
    pub account: QueueAccount,
    /// Without options, except for the key header, which makes a separate group.
    pub name: String,
    pub is_durable: bool,
    pub figures: QueueFigures,
}

impl From<GroupReport> for QueueReport {
    fn from(group: GroupReport) -> QueueReport {
        let TaskBacklog { by_cause, startable, .. } = &group.tasks;
        // Neither a free slot nor a new worker would move such a queue. Only a queue of tasks names causes.
        let is_held = group.waiting > group.in_backoff && !by_cause.is_empty() && *startable == 0;
        let figures = QueueFigures {
            waiting: group.waiting - group.in_backoff,
            in_backoff: group.in_backoff,
            in_flight: group.in_flight,
            oldest_nanos: group.oldest_waiting_nanos,
            members: group.members,
            free_slots: group.free_slots,
            open_breakers: group.open_breakers,
            is_paused: group.is_paused,
            is_limited: group.is_limited || is_held,
            start_waits: group.start_waits,
            start_wait_micros: group.start_wait_micros,
            progress: group.progress,
            wait_nanos: group.wait_nanos,
            tasks: TaskFigures::from(&group.tasks),
        };
        QueueReport {
            account: QueueAccount::Name(group.account),
            name: group.name,
            is_durable: true,
            figures,
        }
    }
}

/// Streams know their account by name, and keep it after the account is removed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum QueueAccount {
    Number(u16),
    Name(String),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct QueueFigures {
    pub waiting: u64,
    pub in_backoff: u64,
    pub in_flight: u64,
    /// The age of the oldest waiting message, or 0.
    pub oldest_nanos: u64,
    /// A connection is one member, whatever its number of subscriptions.
    pub members: u64,
    pub free_slots: u64,
    /// Members with a breaker that is open or half-open.
    pub open_breakers: u64,
    /// Changes whenever a member finishes a message or reports that it is still working on one.
    pub progress: u64,
    /// The time that a member has to do so.
    pub wait_nanos: u64,
    /// The consumer of a durable group is paused.
    pub is_paused: bool,
    /// A limit, the pause of a tenant or a key holds the waiting tasks, so a free slot does not start them.
    pub is_limited: bool,
    /// The jobs of tasks that have started under this leader, by their waiting time, and its sum.
    pub start_waits: [u64; GroupReport::START_WAIT_BOUNDS.len() + 1],
    pub start_wait_micros: u64,
    #[doc(hidden)]
    pub tasks: TaskFigures,
}

impl QueueFigures {
    /// Includes another shard's part of the same group.
    pub fn add(&mut self, other: &QueueFigures) {
        self.waiting += other.waiting;
        self.in_backoff += other.in_backoff;
        self.in_flight += other.in_flight;
        self.oldest_nanos = self.oldest_nanos.max(other.oldest_nanos);
        self.members += other.members;
        self.free_slots += other.free_slots;
        self.open_breakers += other.open_breakers;
        self.progress = self.progress.wrapping_add(other.progress);
        self.wait_nanos = self.wait_nanos.max(other.wait_nanos);
        self.is_paused |= other.is_paused;
        self.is_limited |= other.is_limited;
        for (count, more) in self.start_waits.iter_mut().zip(other.start_waits) {
            *count += more;
        }
        self.start_wait_micros += other.start_wait_micros;
        self.tasks.add(&other.tasks);
    }

    /// The messages that are not finished.
    pub fn depth(&self) -> u64 {
        self.waiting + self.in_backoff + self.in_flight
    }
}

/// A [`TaskBacklog`] in a form that can be copied and added up.
#[doc(hidden)]
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TaskFigures {
    /// The waiting jobs for each of [`TaskFigures::CAUSES`].
    pub by_cause: [u64; TaskFigures::CAUSES.len()],
    pub startable: u64,
    pub oldest_startable_nanos: u64,
    pub oldest_running_nanos: u64,
    pub handed_back_nanos: u64,
}

impl TaskFigures {
    /// The causes that a queue counts. A task that waits for any other has no job.
    pub const CAUSES: [&'static str; 9] =
        ["no_worker", "no_slot", "pause", "rate", "concurrency", "key", "backoff", "declined", "queue"];

    pub fn add(&mut self, other: &TaskFigures) {
        for (count, more) in self.by_cause.iter_mut().zip(other.by_cause) {
            *count += more;
        }
        self.startable += other.startable;
        self.oldest_startable_nanos = self.oldest_startable_nanos.max(other.oldest_startable_nanos);
        self.oldest_running_nanos = self.oldest_running_nanos.max(other.oldest_running_nanos);
        self.handed_back_nanos = self.handed_back_nanos.max(other.handed_back_nanos);
    }
}

impl From<&TaskBacklog> for TaskFigures {
    fn from(backlog: &TaskBacklog) -> TaskFigures {
        TaskFigures {
            by_cause: TaskFigures::CAUSES.map(|cause| backlog.by_cause.get(cause).copied().unwrap_or(0)),
            startable: backlog.startable,
            oldest_startable_nanos: backlog.oldest_startable_nanos,
            oldest_running_nanos: backlog.oldest_running_nanos,
            handed_back_nanos: backlog.handed_back_nanos,
        }
    }
}
