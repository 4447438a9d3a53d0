//! The ledger's parts, and its queued requests.

use std::collections::VecDeque;
use std::ops::Range;

use super::ages::Ages;
use super::deletion::Deletions;
use super::explanations::Explanations;
use super::losses::Losses;
use super::proposals::Proposals;
use super::queue::TaskCounts;
use super::table::Table;
use super::task::Place;
use super::views::Views;
use crate::context::turn::Turn;
use crate::machine::bookmarks::Bookmark;
use crate::machine::command::Outcome;
use crate::stream::tasks::answers::send_repeat;
use crate::stream::tasks::damage::Damage;
use crate::stream::tasks::reading::Reading;
use crate::stream::tasks::request::Request;
use crate::stream::tasks::site::Site;
use crate::stream::tasks::summary::state::TaskSummary;
use crate::stream::tasks::tombstones::Tombstones;
use crate::stream::tasks::waits::Waits;

#[derive(Debug, Default)]
pub struct Ledger {
    /// The records from before this tenure that are not searched for unfinished tasks yet.
    pub(super) earlier: Range<u64>,
    /// The next later record to read.
    pub(super) next_record: u64,
    /// The bookmark after which [`Ledger::load_marks`] continues, until it is done.
    pub(super) last_loaded_mark: Option<Bookmark<u64>>,
    pub(super) has_loaded_marks: bool,
    pub(super) table: Table,
    pub(super) proposals: Proposals,
    pub(super) losses: Losses,
    pub(super) summary: TaskSummary,
    pub(super) views: Views,
    pub(super) ages: Ages,
    pub(super) deletions: Deletions,
    pub(super) tombstones: Tombstones,
    pub(super) explanations: Explanations,
    pub(super) waits: Waits,
    pub(super) requests: VecDeque<Box<Request>>,
    pub(super) readings: VecDeque<Reading>,
    pub(super) lists: VecDeque<Reading>,
    /// The size of the unanswered requests, except those of the waits, the deletions and the explanations.
    pub(super) request_bytes: usize,
}

impl Ledger {
    /// `end` is the stream's next sequence, and `seed` its secret.
    pub fn new(end: u64, seed: u64) -> Ledger {
        Ledger {
            earlier: 0..end,
            next_record: end,
            table: Table::new(seed),
            proposals: Proposals::new(seed),
            summary: TaskSummary::new(end, seed),
            ..Ledger::default()
        }
    }

    pub fn bytes(&self) -> usize {
        self.table.bytes()
            + self.request_bytes()
            + self.summary.bytes()
            + self.waits.bytes()
            + self.losses.bytes()
            + self.tombstones.bytes()
            + self.explanations.page_bytes()
            + self.deletions.bytes()
            + self.proposals.bytes()
    }

    pub fn request_bytes(&self) -> usize {
        self.request_bytes + self.explanations.request_bytes()
    }

    pub fn open_tasks(&self) -> usize {
        self.table.count()
    }

    /// Each capability with the number of its unfinished tasks.
    pub fn counts(&self) -> impl Iterator<Item = (&str, usize, TaskCounts)> {
        self.table.queues().iter().map(|(_, queue)| (&*queue.capability, queue.tasks.len(), queue.counts))
    }

    pub fn push(&mut self, request: Box<Request>) {
        self.request_bytes += request.bytes();
        self.requests.push_back(request);
    }

    /// Takes the outcome of a command, before its records are read.
    pub fn on_outcome(&mut self, number: u64, outcome: Outcome) {
        self.proposals.on_outcome(&mut self.table, number, outcome);
    }

    /// Returns what was read for a task, or else fails the task.
    pub(super) fn intact<T>(
        &mut self,
        place: Place,
        read: Result<T, Damage>,
        site: &mut Site<'_, '_>,
    ) -> Option<T> {
        read.inspect_err(|&damage| {
            let task = (self.table.task(place).id.clone(), place.position);
            self.losses.add(task, damage, (&mut self.table, &mut self.proposals), site);
        })
        .ok()
    }

    /// Tells all clients to repeat their requests, the oldest first.
    pub fn resign(mut self, account: &str, turn: &mut Turn<'_>) {
        while let Some((_, wait)) = self.waits.pop_first() {
            send_repeat(wait.reply.within(account), &wait.id, turn);
        }
        for request in
            self.counted_requests().chain(self.explanations.requests()).chain(self.deletions.requests())
        {
            send_repeat(request.reply.within(account), &request.id, turn);
        }
    }

    fn counted_requests(&self) -> impl Iterator<Item = &Request> {
        let queues = || self.table.queues().iter().map(|(_, queue)| queue);
        let deferred = queues().flat_map(|queue| &queue.deferred).map(|deferred| &*deferred.request);
        let held = queues().flat_map(|queue| &queue.held).map(|(_, request)| request);
        let reading = self.readings.iter().chain(&self.lists).map(|reading| &reading.request);
        let queued = held.chain(&self.requests).chain(reading).map(|request| &**request);
        self.proposals.requests().chain(deferred).chain(self.proposals.all_followers()).chain(queued)
    }

    pub fn check(&self) {
        assert_eq!(
            self.counted_requests().map(Request::bytes).sum::<usize>(),
            self.request_bytes,
            "requests"
        );
        self.table.check();
        self.proposals.check(&self.table);
        self.explanations.check();
        self.waits.check();
        self.summary.check();
    }
}
