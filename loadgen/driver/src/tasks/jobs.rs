//! The publishers and workers of a run. A worker is a connection and a timer, so work takes no CPU time.
//!
//! The workers have the first connections, and the publishers the rest.

use crate::client::{Change, Client, Load, PATIENCE, SILENT, Session, token, unexpected};
use crate::dialect::Message;
use crate::histogram::new_histogram;
use crate::payload::{Pattern, Stamp};
use crate::sequence::Spread;
use crate::workload::{Pacing, Workload};
use hdrhistogram::Histogram;
use ringbolt_protocol::nats::client::encode;
use ringbolt_protocol::tasks::headers::{ID, TENANT};
use ringbolt_protocol::{decimal, headers};
use std::collections::VecDeque;
use std::time::Duration;

/// Subscriptions: of a worker, and of a publisher.
const JOBS: u32 = 1;
const STORED: u32 = 2;
const RESULTS: u32 = 3;
/// Where a worker of tasks gets the confirmations of its results.
const SETTLED: u32 = 4;
const RESULT_HEADERS: &[u8] = b"NATS/1.0\r\nRingbolt-Ack: result\r\n\r\n";
/// A result is this and the job's payload, so that it never reads as an acknowledgement verb.
const RESULT_PREFIX: &[u8] = b"=";
/// The silence after which the missing jobs of an in-memory group count as lost.
const MEMORY_PATIENCE: Duration = Duration::from_secs(5);
const GIVE_UP_NANOS: u64 = 1_000_000_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Queue {
    Memory,
    Durable,
    Pull,
    /// The queue of a capability, whose jobs are submitted with `call`.
    #[value(skip)]
    Tasks,
}

/// Where jobs and results go, and who works on them.
pub struct Setup {
    pub queue: Queue,
    /// The time for a job, by worker.
    pub workers: Vec<Duration>,
    pub publishers: usize,
    pub prefetch: u32,
    pub has_results: bool,
    /// Unique to the run. All other names contain it.
    pub own: String,
    pub jobs: String,
    /// Where publishers send a job.
    pub submissions: String,
    /// The group with its options, or none for a pull consumer.
    pub group: Option<String>,
    /// Where workers ask a pull consumer for a job.
    pub pull: String,
    /// The publisher's number and the job's follow.
    pub results: String,
    pub tenant: Option<String>,
}

pub struct Jobs<'p> {
    setup: &'p Setup,
    workload: &'p Workload,
    pub figures: Figures,
    /// These count from the start of the warm-up.
    pub published: u64,
    /// The load ends early once it has published so many.
    pub last_job: u64,
    pub delivered: Spread,
    pub results: Spread,
    /// A closed loop no longer waits for the jobs before this one, because an outage may have lost them.
    awaited_from: u64,
    /// Of the jobs from that one on.
    finished: u64,
    /// When a drill gives up the jobs that are under way then.
    gives_up_at: Option<u64>,
    confirmed: u64,
    /// What each worker holds. It works on the first.
    held: Vec<VecDeque<Job>>,
    /// When each worker has last answered a job.
    answered_at: Vec<u64>,
    /// The inbox of each connection.
    inboxes: Vec<String>,
    payload_bytes: usize,
    pattern: Pattern,
    /// When it stops publishing.
    ends_at: u64,
    header_block: Vec<u8>,
    result_subject: Vec<u8>,
}

/// What was measured since the warm-up. Times are in nanoseconds.
#[derive(Clone)]
pub struct Figures {
    /// From the time a job was due to the start of work.
    pub waiting: Histogram<u64>,
    /// With one job at a time: from a worker's answer to its next job, if that was due before the answer.
    pub trip: Histogram<u64>,
    pub workers: Vec<WorkerFigures>,
}

#[derive(Clone, Copy, Default)]
pub struct WorkerFigures {
    pub jobs: u64,
    pub busy_nanos: u64,
}

struct Job {
    stamp: Stamp,
    is_first_delivery: bool,
    ack_subject: Vec<u8>,
    /// Meaningful only while the job is the first that its worker holds.
    started_at: u64,
}

impl Figures {
    pub fn new(workers: usize) -> Figures {
        let workers = vec![WorkerFigures::default(); workers];
        Figures { waiting: new_histogram(), trip: new_histogram(), workers }
    }
}

impl<'p> Jobs<'p> {
    pub fn new(setup: &'p Setup, workload: &'p Workload) -> Jobs<'p> {
        let connections = setup.workers.len() + setup.publishers;
        Jobs {
            setup,
            workload,
            figures: Figures::new(setup.workers.len()),
            published: 0,
            last_job: u64::MAX,
            delivered: Spread::default(),
            results: Spread::default(),
            awaited_from: 0,
            finished: 0,
            gives_up_at: None,
            confirmed: 0,
            held: setup.workers.iter().map(|_| VecDeque::new()).collect(),
            answered_at: vec![0; setup.workers.len()],
            inboxes: (0..connections).map(|index| format!("{}.own.{index}", workload.prefix)).collect(),
            pattern: Pattern::new(workload.payload.largest()),
            payload_bytes: workload.payload.largest(),
            ends_at: 0,
            header_block: Vec::new(),
            result_subject: Vec::new(),
        }
    }

    pub fn subscribe(&mut self, client: &mut Client) -> Result<(), String> {
        let (jobs, group) = (&self.setup.jobs, self.setup.group.as_deref());
        for (index, inbox) in self.inboxes.iter().enumerate() {
            let session = client.session.select(index);
            let Some(publisher) = index.checked_sub(self.held.len()) else {
                session.subscribe(JOBS, if group.is_some() { jobs } else { inbox }, group);
                if self.setup.queue == Queue::Tasks {
                    session.subscribe(SETTLED, inbox, None);
                }
                continue;
            };
            session.subscribe(STORED, inbox, None);
            if self.setup.has_results {
                session.subscribe(RESULTS, &format!("{}.{publisher}.*", self.setup.results), None);
            }
        }
        client.flush(self)
    }

    /// Sends the first requests to a pull consumer. Its node must know the workers' inboxes by now.
    pub fn begin_pulling(&mut self, client: &mut Client) -> Result<(), String> {
        for worker in 0..self.held.len() {
            (0..self.setup.prefetch).for_each(|_| self.pull(client.session.select(worker)));
        }
        client.flush(self)
    }

    /// Publishes for so long or until a signal comes, then waits until all jobs are finished or nothing
    /// happens any more. It is a fault if they are not.
    pub fn run(&mut self, client: &mut Client, time: Duration) -> Result<(), String> {
        client.patience = if self.setup.queue != Queue::Memory { PATIENCE } else { MEMORY_PATIENCE };
        self.ends_at = client.session.read_clock().saturating_add(time.as_nanos() as u64);
        let pressed = client.press(self, time);
        self.ends_at = client.session.now;
        match pressed.and_then(|()| client.settle(self)) {
            Ok(()) => client.flush(self)?,
            Err(error) if error.starts_with(SILENT) => {}
            Err(error) => return Err(error),
        }
        self.shortfall()
            .map_or(Ok(()), |(stage, count)| Err(format!("{count} of {} jobs {stage}", self.published)))
    }

    /// How long the load has waited in vain at its end.
    pub fn silence(&self, session: &mut Session) -> Duration {
        Duration::from_nanos(self.shortfall().map_or(0, |_| session.read_clock() - session.heard_at))
    }

    /// The first stage that not all jobs have reached, and how many have not.
    pub fn shortfall(&self) -> Option<(&'static str, u64)> {
        let stages = [
            (true, "reached no worker", self.delivered.distinct),
            (self.setup.queue != Queue::Memory, "were not confirmed as stored", self.confirmed),
            (self.setup.has_results, "have no result", self.results.distinct),
        ];
        let short = stages.into_iter().find(|&(applies, _, count)| applies && count < self.published);
        short.map(|(_, stage, count)| (stage, self.published - count))
    }

    fn finish(&mut self, job: Stamp) {
        self.finished += u64::from(u64::from(job.sequence) >= self.awaited_from);
    }

    fn publish(&mut self, index: usize, due: u64, session: &mut Session) -> Result<(), String> {
        let sequence = u32::try_from(self.published).map_err(|_| "a run has at most 2^32 jobs")?;
        if self.setup.has_results {
            self.address_result(index - self.held.len(), sequence);
        }
        let (out, bytes) = (session.select(index).out(), self.payload_bytes);
        let reply = match self.setup.queue {
            Queue::Memory => None,
            Queue::Durable | Queue::Pull => Some(self.inboxes[index].as_bytes()),
            Queue::Tasks => Some(&self.result_subject[..]),
        };
        let subject = self.setup.submissions.as_bytes();
        encode::publish_head_unchecked(out, subject, reply, &self.header_block, bytes);
        Stamp { intended: due, lateness: 0, sequence, publisher: 0 }.write(0, bytes, &self.pattern, out);
        out.extend_from_slice(encode::CRLF);
        self.published += 1;
        Ok(())
    }

    /// Writes the subject of a job's result, and the job's headers.
    fn address_result(&mut self, publisher: usize, sequence: u32) {
        let subject = &mut self.result_subject;
        subject.clear();
        subject.extend_from_slice(self.setup.results.as_bytes());
        for number in [publisher as u64, sequence.into()] {
            subject.push(b'.');
            decimal::put(subject, number);
        }
        let block = &mut self.header_block;
        block.clear();
        block.extend_from_slice(b"NATS/1.0\r\n");
        if self.setup.queue == Queue::Tasks {
            for part in [ID, ": ", &self.setup.own, "-"] {
                block.extend_from_slice(part.as_bytes());
            }
            decimal::put(block, u64::from(sequence));
            for part in self.setup.tenant.iter().flat_map(|tenant| ["\r\n", TENANT, ": ", tenant]) {
                block.extend_from_slice(part.as_bytes());
            }
        } else {
            for part in [headers::RESULT.as_bytes(), b": ", subject] {
                block.extend_from_slice(part);
            }
        }
        block.extend_from_slice(b"\r\n\r\n");
    }

    /// The stamp of a job's payload, if it is whole and of this run.
    fn read(&self, payload: &[u8]) -> Option<Stamp> {
        let stamp = Stamp::read(payload, 0, &self.pattern)?;
        (payload.len() == self.payload_bytes && u64::from(stamp.sequence) < self.published).then_some(stamp)
    }

    fn take_job(
        &mut self,
        worker: usize,
        message: &Message<'_>,
        session: &mut Session,
    ) -> Result<(), String> {
        let (Some(stamp), Some(ack_subject)) = (self.read(message.payload), message.reply) else {
            return Err(unexpected("a job with a reply subject", message));
        };
        let (now, prefetch) = (session.now, self.setup.prefetch);
        if self.held[worker].len() >= prefetch as usize {
            return Err(format!("worker {worker} was given more than {prefetch} unacknowledged jobs"));
        }
        let is_first_delivery = self.delivered.enter(stamp.sequence);
        if self.held[worker].is_empty() && is_first_delivery {
            self.start_job(stamp.intended, session);
        }
        if prefetch == 1 && stamp.intended < self.answered_at[worker] {
            self.figures.trip.saturating_record(now.saturating_sub(self.answered_at[worker]));
        }
        if self.setup.workers[worker].is_zero() {
            self.answer(stamp, is_first_delivery, ack_subject, session);
        } else {
            let ack_subject = ack_subject.to_vec();
            self.held[worker].push_back(Job { stamp, is_first_delivery, ack_subject, started_at: now });
        }
        Ok(())
    }

    /// A run without results measures the time until a job starts.
    fn start_job(&mut self, due: u64, session: &mut Session) {
        self.figures.waiting.saturating_record(session.now.saturating_sub(due));
        if !self.setup.has_results {
            session.record(due, 1, self.payload_bytes);
        }
    }

    /// Answers the jobs that are done and starts the next. Returns when another will be done.
    fn finish_work(&mut self, session: &mut Session) -> Option<u64> {
        let (now, mut next_done) = (session.now, None);
        for (worker, work) in self.setup.workers.iter().enumerate() {
            let done_at = |job: &Job| job.started_at + work.as_nanos() as u64;
            let is_done = self.held[worker].front().is_some_and(|job| done_at(job) <= now);
            if is_done && let Some(job) = self.held[worker].pop_front() {
                self.figures.workers[worker].busy_nanos += now - job.started_at;
                self.answer(job.stamp, job.is_first_delivery, &job.ack_subject, session.select(worker));
                if let Some(next) = self.held[worker].front_mut() {
                    next.started_at = now;
                    if let Some(due) = next.is_first_delivery.then_some(next.stamp.intended) {
                        self.start_job(due, session);
                    }
                }
            }
            next_done = next_done.into_iter().chain(self.held[worker].front().map(done_at)).min();
        }
        next_done
    }

    fn answer(&mut self, stamp: Stamp, is_first: bool, subject: &[u8], session: &mut Session) {
        let worker = session.selected();
        self.answered_at[worker] = session.now;
        if self.setup.has_results {
            let (out, bytes) = (session.out(), self.payload_bytes);
            let reply = (self.setup.queue == Queue::Tasks).then(|| self.inboxes[worker].as_bytes());
            let block = if reply.is_some() { RESULT_HEADERS } else { b"" };
            encode::publish_head_unchecked(out, subject, reply, block, RESULT_PREFIX.len() + bytes);
            out.extend_from_slice(RESULT_PREFIX);
            stamp.write(0, bytes, &self.pattern, out);
            out.extend_from_slice(encode::CRLF);
        } else {
            session.publish(subject, None, b"", b"");
        }
        self.pull(session);
        self.figures.workers[worker].jobs += 1;
        if is_first && !self.setup.has_results {
            self.finish(stamp);
        }
    }

    /// Asks for one job, if the queue is a pull consumer.
    fn pull(&self, session: &mut Session) {
        if self.setup.group.is_none() {
            let inbox = Some(self.inboxes[session.selected()].as_bytes());
            session.publish(self.setup.pull.as_bytes(), inbox, b"", br#"{"batch":1}"#);
        }
    }

    fn take_result(&mut self, message: &Message<'_>, session: &mut Session) -> Result<(), String> {
        let stamp = message.payload.strip_prefix(RESULT_PREFIX).and_then(|payload| self.read(payload));
        let stamp = stamp
            .filter(|stamp| token(message.subject) == Some(stamp.sequence.into()))
            .ok_or_else(|| unexpected("the result of the job that the subject names", message))?;
        if self.results.enter(stamp.sequence) {
            session.record(stamp.intended, 1, self.payload_bytes);
            self.finish(stamp);
        }
        Ok(())
    }
}

impl Load for Jobs<'_> {
    fn ask(&mut self, session: &mut Session) -> Result<(), String> {
        let last = match self.workload.pacing {
            Pacing::Closed { .. } if session.now >= self.ends_at => 0,
            Pacing::Closed { window } => {
                self.last_job.min(self.awaited_from + self.finished + u64::from(window))
            }
            Pacing::Open { .. } => self.last_job,
        };
        // The publishers take turns.
        let (workers, publishers) = (self.held.len(), self.inboxes.len() - self.held.len());
        while self.published < last
            && let Some(index) = session.next_ready(workers, publishers, self.published as usize)
            && let Some(due) = session.meter.take_due(session.now, 1)
        {
            self.publish(index, due, session)?;
        }
        Ok(())
    }

    fn hear(&mut self, message: &Message<'_>, session: &mut Session) -> Result<(), String> {
        // A worker's times are short beside that for a whole buffer.
        session.read_clock();
        let index = session.selected();
        let is_error = || memchr::memmem::find(message.payload, br#""error""#).is_some();
        let is_confirmation = match message.subscription {
            JOBS if index < self.held.len() => return self.take_job(index, message, session),
            RESULTS => return self.take_result(message, session),
            STORED => message.payload.starts_with(br#"{"stream":"#) && !is_error(),
            other => other == SETTLED && !message.headers.starts_with(b"NATS/1.0 "),
        };
        self.confirmed += u64::from(is_confirmation);
        if is_confirmation { Ok(()) } else { Err(unexpected("the confirmation of a stored job", message)) }
    }

    fn notice(&mut self, change: Change<'_>, session: &mut Session) {
        let jobs = self.held.get_mut(session.selected());
        match change {
            Change::WrongAnswer => self.gives_up_at = self.gives_up_at.or(Some(session.now + GIVE_UP_NANOS)),
            // A worker that moves drops its jobs, like one that has crashed.
            Change::Lost { .. } => jobs.into_iter().for_each(VecDeque::clear),
            Change::Admitted { .. } => {
                (0..jobs.map_or(0, |_| self.setup.prefetch)).for_each(|_| self.pull(session));
                (self.gives_up_at, self.finished) = (Some(session.now), 0);
            }
            Change::Connected | Change::Confirmed { .. } => {}
        }
    }

    fn settled(&self) -> bool {
        self.shortfall().is_none() && self.held.iter().all(VecDeque::is_empty)
    }

    fn is_exhausted(&self) -> bool {
        self.published == self.last_job
    }

    fn tend(&mut self, session: &mut Session) -> Result<Option<u64>, String> {
        if self.gives_up_at.is_some_and(|at| at <= session.now) {
            // The next jobs may be lost too, until the cluster has its leaders again.
            self.gives_up_at = (self.finished == 0).then_some(session.now + GIVE_UP_NANOS);
            (self.awaited_from, self.finished) = (self.published, 0);
        }
        let done_at = self.finish_work(session);
        match done_at.is_none() && session.gives_up(session.heard_at.max(self.ends_at)) {
            true => Err(format!("{SILENT} the last jobs of a drill")),
            false => Ok(done_at),
        }
    }
}
