//! The ledger's commands, from their proposal until the ledger has acted on their outcome.
//!
//! The table shows only applied records. A command that adds a task or changes its step therefore locks that
//! id: later requests for it wait behind the command, and are decided on its result.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use compact_str::CompactString;

use super::id_map::IdMap;
use super::queue::Queue;
use super::table::Table;
use super::task::Place;
use super::tenants::Tenant;
use crate::base::headers::with_header;
use crate::base::task_protocol::{CAPABILITY, CURRENT_STEP, ERRORS, FINAL};
use crate::base::task_relay::JobName;
use crate::machine::command::{ChildLink, Command, Message, Outcome, TaskRecords};
use crate::stream::tasks::records::link_headers;
use crate::stream::tasks::request::Request;
use crate::stream::tasks::site::Site;
use crate::stream::tasks::step::Step;
use crate::stream::waiters::Waiter;

const PROPOSAL_BYTES: usize = 256;

#[derive(Debug)]
pub enum Purpose {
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
pub struct Proposal {
    /// The position is that which the command expects.
    pub place: Place,
    pub purpose: Purpose,
    /// Later requests for the id that the command has locked.
    pub followers: VecDeque<Box<Request>>,
}

#[derive(Debug, Default)]
pub struct Proposals {
    /// By proposal number.
    undecided: BTreeMap<u64, Proposal>,
    /// The outcomes of some of those, until the ledger has read their records.
    decided: VecDeque<(u64, Outcome)>,
    /// The ids for which a record `submitted` or `step` is proposed, each with its proposal number.
    locked: IdMap<u64>,
}

impl Proposals {
    pub fn new(seed: u64) -> Proposals {
        Proposals { locked: IdMap::new(seed), ..Proposals::default() }
    }

    /// Proposes a final record without a result.
    pub fn end(
        &mut self,
        table: &mut Table,
        place: Place,
        headers: &[u8],
        purpose: Purpose,
        site: &mut Site<'_, '_>,
    ) {
        let id = &table[place.queue].tasks[&place.position].id.clone();
        let stored = vec![Message { subject: FINAL, headers, payload: b"" }];
        let records = TaskRecords { id, submitted: place.position, stored, ..TaskRecords::default() };
        self.propose(table, place.queue, records, purpose, site);
    }

    /// Stores a step behind the records that it refers to.
    pub fn propose_step(
        &mut self,
        table: &mut Table,
        place: Place,
        step: &Step,
        contents: &[Message<'_>],
        request: Option<Box<Request>>,
        site: &mut Site<'_, '_>,
    ) {
        let id = &table.task(place).id.clone();
        let (headers, payload) = &step.record();
        let stored = [contents, &[Message { subject: CURRENT_STEP, headers, payload }]].concat();
        let records = TaskRecords { id, submitted: place.position, stored, ..TaskRecords::default() };
        self.propose(table, place.queue, records, Purpose::Step(id.clone(), request), site);
    }

    pub fn propose(
        &mut self,
        table: &mut Table,
        queue: usize,
        records: TaskRecords<'_>,
        purpose: Purpose,
        site: &mut Site<'_, '_>,
    ) {
        self.propose_from(table, None, queue, records, purpose, site);
    }

    /// `buffer` may hold the first record. See [`Site::propose`].
    pub fn propose_from(
        &mut self,
        table: &mut Table,
        buffer: Option<&Bytes>,
        queue: usize,
        records: TaskRecords<'_>,
        purpose: Purpose,
        site: &mut Site<'_, '_>,
    ) {
        let place = Place { queue, position: records.submitted };
        let end = records.stored.last().copied().filter(|last| last.subject == FINAL && !purpose.adds_task());
        if end.is_some() {
            table[queue].mark_key(place.position, site);
        }
        let number = site.log.proposed + 1;
        if purpose.locked_id().is_some() {
            self.locked.insert(records.id, number);
        }
        table[queue].reserved += usize::from(purpose.adds_task());
        table[queue].proposed += 1;
        self.undecided.insert(number, Proposal { place, purpose, followers: VecDeque::new() });
        site.turn
            .budget
            .charge_bytes(records.stored.iter().map(|record| 1024 + 2 * record.payload.len()).sum());
        let (named, headers);
        let mut records = records;
        // Each event names its capability, by which the subscribers' permissions filter it. The other records
        // with an event have that header already, and no command stores two of these.
        let is_unnamed = |record: &&mut Message<'_>| matches!(record.subject, FINAL | ERRORS | CURRENT_STEP);
        if let Some(record) = records.stored.iter_mut().find(is_unnamed) {
            named = with_header(record.headers, CAPABILITY, &table[queue].capability);
            record.headers = &named;
        }
        // The end of a child is stored with its parent too.
        if let Some(end) = end.filter(|_| table.has_children())
            && let Some((subject, number)) = table.task(place).parent()
        {
            let Queue { capability, tenants, .. } = &table[queue];
            let tenant = tenants.name(table.task(place).tenant);
            headers = link_headers(records.id, (capability, tenant), Some(end.headers));
            records.link = Some(ChildLink { number, record: Message { subject, headers: &headers, ..end } });
        }
        let waiter = Waiter::Tasks { number, is_new: records.is_new };
        site.propose(Command::TaskRecords(records), buffer, waiter);
    }

    /// Takes the outcome of a command, before its records are read.
    pub fn on_outcome(&mut self, table: &mut Table, number: u64, outcome: Outcome) {
        let Some(Proposal { place, purpose, .. }) = self.undecided.get(&number) else { return };
        if matches!((purpose, &outcome), (Purpose::Outcome, Outcome::Stored(..)))
            && let Some(task) = table[place.queue].tasks.get_mut(&place.position)
        {
            task.has_outcome = true;
        }
        self.decided.push_back((number, outcome));
    }

    /// Takes the next command that has an outcome, and releases what it has locked and reserved.
    pub fn pop_decided(&mut self, table: &mut Table) -> Option<(Proposal, Outcome)> {
        let (number, outcome) = self.decided.pop_front()?;
        let proposal = self.undecided.remove(&number).expect("a command is decided once");
        let Proposal { place, purpose, .. } = &proposal;
        table.on_decided(number);
        if let Some(id) = purpose.locked_id() {
            self.locked.remove(id);
        }
        if let Purpose::Start(_, tenant) = *purpose {
            table.change_tenants(place.queue, |tenants, bytes| tenants.remove(tenant, bytes));
        }
        table[place.queue].reserved -= usize::from(purpose.adds_task());
        table[place.queue].proposed -= 1;
        Some((proposal, outcome))
    }

    /// The requests that wait for the command which has locked this id.
    pub fn followers(&mut self, id: &str) -> Option<&mut VecDeque<Box<Request>>> {
        Some(&mut self.undecided.get_mut(self.locked.get(id)?)?.followers)
    }

    pub fn locks(&self, id: &str) -> bool {
        self.locked.contains_key(id)
    }

    /// The request whose submission or retry of this id is in the log.
    pub fn start_of(&self, id: &str) -> Option<&Request> {
        match &self.undecided[self.locked.get(id)?].purpose {
            Purpose::Start(request, _) => Some(request),
            _ => None,
        }
    }

    /// The requests that have caused the commands.
    pub fn requests(&self) -> impl Iterator<Item = &Request> {
        self.undecided.values().filter_map(Proposal::request)
    }

    pub fn all_followers(&self) -> impl Iterator<Item = &Request> {
        self.undecided.values().flat_map(|proposal| &proposal.followers).map(|request| &**request)
    }

    pub fn bytes(&self) -> usize {
        self.undecided.len() * PROPOSAL_BYTES
    }

    pub fn check(&self, table: &Table) {
        let queues = || table.queues().iter().map(|(_, queue)| queue);
        assert_eq!(queues().map(|queue| queue.proposed).sum::<usize>(), self.undecided.len(), "proposals");
        let purposes = || self.undecided.values().map(|proposal| &proposal.purpose);
        let added = purposes().filter(|purpose| purpose.adds_task()).count();
        assert_eq!(queues().map(|queue| queue.reserved).sum::<usize>(), added, "reservations");
        assert_eq!(purposes().filter_map(Purpose::locked_id).count(), self.locked.len(), "locks");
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
    fn adds_task(&self) -> bool {
        matches!(self, Purpose::Start(..) | Purpose::Adopt(..))
    }

    /// The id about which nothing else is decided until the command is.
    fn locked_id(&self) -> Option<&str> {
        match self {
            Purpose::Start(request, _) => Some(&request.id),
            Purpose::Adopt(JobName { id, .. }, _) | Purpose::Step(id, _) => Some(id),
            Purpose::Cancel { .. } | Purpose::Outcome | Purpose::Record => None,
        }
    }
}
