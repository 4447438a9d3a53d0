//! The queue's side of a session: it stores and drops jobs as the ledger orders, and reports what happens to
//! them. Times are monotonic, in nanoseconds.

mod erasure;
mod limits;
mod pause_log;
mod provenance;
mod reporter;
mod stalls;
mod start_log;

use std::collections::VecDeque;
use std::ops::Range;
use std::task::{Poll, ready};

use compact_str::CompactString;
use ringbolt_protocol::headers;

use self::pause_log::PauseLog;
use self::reporter::Reporter;
use self::stalls::StallWatch;
use self::start_log::StartLog;
use super::erasures::Erasures;
use super::question::Question;
use super::request::Sent;
use super::session::{Session, next_period, next_second, post};
use super::site::{Site, read, read_in_order};
use super::tombstones::Tombstones;
use crate::base::scheduler::earliest;
use crate::base::task_relay::{Body, JobEvent, JobName, Order, Parts, Relay, Report};
use crate::base::time::SECOND;
use crate::consumer::delivery::StreamView;
use crate::consumer::lanes::parse_deadline;
use crate::consumer::state::Consumer;
use crate::consumer::task_jobs::{HOLD_NANOS, Note, TaskJobs, UNTIL_RECONCILED};
use crate::context::turn::Turn;
use crate::machine::command::{Command, Message};
use crate::machine::state::Machine;
use crate::stream::interest_retention::Releases;
use crate::stream::log::Log;
use crate::stream::waiters::Waiter;

const STEPS: i64 = 4096;
/// How long a purge waits for a session.
const REMOVAL_NANOS: u64 = 4 * SECOND;
const REMOVAL_SESSIONS_MAX: u8 = 3;
/// How much longer it waits for a ledger that answers.
const CANCELLATION_NANOS: u64 = 60 * SECOND;

/// A purge or a deletion that waits until its tasks are canceled.
#[derive(Debug)]
struct Removal {
    jobs: Range<u64>,
    until: u64,
    /// The sessions that have opened meanwhile. A ledger that cannot write opens one after another.
    sessions: u8,
}

#[derive(Debug)]
pub struct Feed {
    capability: CompactString,
    /// The key and the tenure of the queue's consumer.
    consumer: usize,
    tenure: u64,
    reporter: Option<Reporter>,
    /// The request for a session, which has no number.
    knocks: Question,
    /// After a refused write, the feed accepts no session until this time.
    paused_until: u64,
    /// This cluster had no stream of records for the last message.
    lacks_ledger: bool,
    /// Settled jobs that are still in the stream.
    settled: Vec<u64>,
    release_at: Option<u64>,
    removal: Option<Removal>,
    /// The held keys are those of an earlier session, or of records that no longer exist.
    has_stale_keys: bool,
    stalls: StallWatch,
    starts: StartLog,
    pauses: PauseLog,
    erasures: Erasures<erasure::Progress>,
    tombstones: Tombstones,
}

impl Feed {
    pub fn new(capability: &str, consumer: usize, tenure: u64) -> Feed {
        Feed {
            capability: capability.into(),
            consumer,
            tenure,
            reporter: None,
            knocks: Question::default(),
            paused_until: 0,
            lacks_ledger: false,
            settled: Vec::new(),
            release_at: None,
            removal: None,
            has_stale_keys: false,
            stalls: StallWatch::default(),
            starts: StartLog::default(),
            pauses: PauseLog::default(),
            erasures: Erasures::default(),
            tombstones: Tombstones::default(),
        }
    }

    pub fn bytes(&self) -> usize {
        let relayed = self.reporter.as_ref().map_or(0, |reporter| reporter.session.bytes());
        let deletions = self.erasures.bytes() + self.tombstones.bytes();
        size_of::<Feed>() + relayed + deletions + self.settled.len() * size_of::<u64>()
    }

    /// Whether the consumer still has the state that this feed has reported on.
    pub fn is_current(&self, machine: &Machine) -> bool {
        let group = machine.consumers.all.get(self.consumer).and_then(|consumer| consumer.dispatch.as_ref());
        group.is_some_and(|group| group.tenure == self.tenure && group.tasks.is_some())
            && machine.config.subjects.len() == 1
    }

    /// Ends the session, so that the ledger compares all jobs again.
    pub fn restart(&mut self) {
        self.reporter = None;
        self.knocks = Question::new(0, self.paused_until);
    }

    pub fn on_refused_write(&mut self, now: u64) {
        self.paused_until = now + SECOND;
        self.starts.on_refused_write();
        self.restart();
    }

    pub fn on_absent_ledger(&mut self) {
        self.has_stale_keys |= !self.lacks_ledger;
        self.lacks_ledger = true;
        // A session that went on would not list the keys again.
        self.reporter = None;
    }

    pub fn receive(&mut self, relay: Relay, log: &Log, turn: &mut Turn<'_>) {
        let now = turn.clock.now;
        self.lacks_ledger = false;
        match relay.body {
            _ if now < self.paused_until => {}
            Body::Open => {
                self.has_stale_keys = true;
                if let Some(removal) = &mut self.removal {
                    removal.sessions = removal.sessions.saturating_add(1);
                }
                self.reporter = Some(Reporter {
                    session: Session::new(relay.session, relay.via, now),
                    limits: None,
                    next_tenant: Some(0),
                    keeps: false,
                    is_served: false,
                    next_job: 0,
                    earlier_command: log.proposed,
                    listed_in: None,
                    is_reconciled: false,
                    notes: VecDeque::new(),
                    removal_in: None,
                });
            }
            Body::Erase(erasure) => self.erasures.receive((relay.session, relay.via), erasure, now),
            Body::Orders(batch) => {
                let own = self.reporter.as_mut().filter(|reporter| reporter.session.id() == relay.session);
                if !own.is_some_and(|reporter| reporter.session.receive(batch, now)) {
                    post(&self.capability, relay.session, relay.via, Body::Knock, turn);
                }
            }
            _ => {}
        }
    }

    /// Whether a request may have been sent before its tenant was deleted.
    pub fn may_precede_deletion(&self, sent: Sent, tenant: &str, site: &Site<'_, '_>) -> bool {
        self.tombstones.may_precede_tenant(sent, tenant, "", site)
    }

    /// Has the tasks of these jobs canceled. Returns whether that is done, or false if it cannot be.
    pub fn prepare_removal(&mut self, jobs: &Range<u64>, is_disk_full: bool, now: u64) -> Poll<bool> {
        let removal = self.removal.get_or_insert(Removal {
            jobs: jobs.clone(),
            until: now + REMOVAL_NANOS,
            sessions: 0,
        });
        let is_done = match &mut self.reporter {
            Some(Reporter { session, removal_in, .. }) => {
                removal_in.take_if(|batch| session.is_confirmed(*batch)).is_some()
            }
            None => self.lacks_ledger,
        };
        let may_succeed = self.reporter.is_some() && removal.sessions < REMOVAL_SESSIONS_MAX && !is_disk_full;
        let until = removal.until + if may_succeed { CANCELLATION_NANOS } else { 0 };
        if !is_done && now < until {
            return Poll::Pending;
        }
        // The caller removes these jobs, and counts or erases them. The next session releases any that stay.
        self.settled.retain(|sequence| !jobs.contains(sequence));
        self.removal = None;
        Poll::Ready(is_done)
    }

    /// Carries out the ledger's orders. Returns whether more are waiting.
    pub fn obey(&mut self, site: &mut Site<'_, '_>) -> bool {
        self.stalls.check(site);
        if self.stalls.doubts_leadership(site) {
            let until = Some(site.turn.clock.now + HOLD_NANOS);
            self.change_jobs(site.machine, |jobs| jobs.held_until = jobs.held_until.max(until));
        }
        self.starts.confirm(self.consumer, site);
        self.pauses.load(self.consumer, site);
        if !self.tombstones.is_loaded() && site.run(STEPS, |site| self.tombstones.load(site)).is_some() {
            return true;
        }
        if std::mem::take(&mut self.has_stale_keys) {
            self.change_keys(site, Consumer::forget_held_keys);
            if self.lacks_ledger {
                self.change_keys(site, Consumer::on_keys_listed);
            }
        }
        site.run(STEPS, |site| {
            while let Some(reporter) = &mut self.reporter
                && let Some(order) = reporter.session.pop(site.log)
            {
                if matches!(order, Order::Flush | Order::Commit) {
                    reporter.session.confirm_promptly();
                }
                self.carry_out(order, site);
                ready!(site.turn.budget.take(8));
            }
            Poll::Ready(())
        })
        .is_some()
    }

    fn carry_out(&mut self, order: Order, site: &mut Site<'_, '_>) {
        let waiter = Waiter::Tasks { number: 0, is_new: false };
        match &order {
            Order::Ping | Order::Flush => return,
            &Order::HoldKey { key, task } => {
                return self.change_keys(site, |consumer| consumer.task_lanes_mut().hold_key(key, task));
            }
            &Order::ReleaseKey { key, task } => {
                return self.change_keys(site, |consumer| consumer.task_lanes_mut().release_key(key, task));
            }
            &Order::Extend(sequence) => return self.change_keys(site, |consumer| consumer.extend(sequence)),
            Order::KeysListed => return self.change_keys(site, Consumer::on_keys_listed),
            &Order::Drop { sequence, has_outcome } => {
                return self
                    .end_job(site, |it, origin, turn| it.drop_task_job(sequence, has_outcome, origin, turn));
            }
            &Order::Withhold(sequence) => {
                return self.end_job(site, |it, origin, turn| it.withhold_task_job(sequence, origin, turn));
            }
            &Order::Explain(inquiry) => {
                let cause = site.machine.consumers.all[self.consumer].explain_wait(inquiry, site.turn.clock);
                let session = &mut self.reporter.as_mut().expect("the order is of a session").session;
                session.push(Report::Explained(inquiry.question, cause), 0);
                return;
            }
            Order::Commit => site.propose(Command::Release(Vec::new()), None, waiter),
            Order::Add(job) => {
                site.turn.budget.charge_bytes(job.bytes());
                let subject = &CompactString::from(&site.machine.config.subjects[0]);
                let message = Message { subject, headers: job.headers(), payload: job.payload() };
                site.propose(Command::TaskJob(message), Some(&job.whole), waiter);
            }
        }
        self.release_at = Some(0);
    }

    fn change_keys(&self, site: &mut Site<'_, '_>, change: impl FnOnce(&mut Consumer)) {
        site.machine.consumers.change(self.consumer, change);
        site.machine.consumers.scheduler.wake(self.consumer);
    }

    fn end_job(
        &mut self,
        site: &mut Site<'_, '_>,
        change: impl FnOnce(&mut Consumer, &mut StreamView<'_>, &mut Turn<'_>),
    ) {
        let end = site.machine.end();
        let is_clearing = site.machine.is_clearing();
        let Machine { birth, config, traits, jumps, messages, consumers, .. } = site.machine;
        let settled = &mut self.settled;
        let origin = &mut StreamView {
            account: &birth.account,
            name: &config.name,
            config,
            traits,
            jumps: jumps.as_deref(),
            messages,
            end,
            is_clearing,
            settled,
        };
        consumers.change(self.consumer, |consumer| change(consumer, origin, site.turn));
        consumers.scheduler.wake(self.consumer);
    }

    /// Reports jobs and their events, and passes finished jobs on to `releases`. Returns when to run again.
    pub fn report(&mut self, releases: &mut Releases, site: &mut Site<'_, '_>) -> Option<u64> {
        if !limits::are_read(site.machine, self.consumer)
            && site.run(STEPS, |site| limits::read(self.consumer, site)).is_some()
        {
            return Some(0);
        }
        let now = site.turn.clock.now;
        let has_lost_job = self.jobs(site.machine).has_lost_job;
        if has_lost_job {
            self.change_jobs(site.machine, |jobs| jobs.has_lost_job = false);
        }
        let is_silent = self.reporter.as_ref().is_some_and(|reporter| reporter.session.is_silent(now));
        if has_lost_job || is_silent {
            self.restart();
        }
        if self.reporter.is_none() {
            self.hold_without_session(is_silent, site.machine);
        }
        let mut erasures_due = self.tombstones.expire(site);
        if !self.erasures.is_empty() {
            let due = self.erasures.serve(site, |erasure, progress, site| {
                if !erasure.tenant.is_empty() {
                    ready!(self.tombstones.close_tenant(
                        (&erasure.tenant, ""),
                        &mut progress.closed_at,
                        site
                    ));
                }
                let settled = self.settled.iter().copied().chain(releases.waiting());
                erasure::erase(erasure, progress, (self.reporter.as_mut(), self.consumer), settled, site)
            });
            erasures_due = earliest([erasures_due, due]);
        }
        let is_needed = site.machine.messages.count > 0 || self.removal.is_some();
        let due = match self.reporter.take() {
            Some(mut reporter) => {
                let more = self.fill(&mut reporter, site);
                let due = reporter.session.send(&self.capability, is_needed, Body::Reports, site.turn);
                self.reporter = Some(reporter);
                earliest([due, more.then_some(0)])
            }
            None => {
                limits::forget_changes(site.machine, self.consumer);
                self.knock(is_needed, site.turn)
            }
        };
        // The removal of a finished job waits for another write, so that it needs no sync of its own.
        let release_at = self.release_at.take().unwrap_or_else(|| next_period(now));
        if !self.settled.is_empty() && self.removal.is_none() {
            match release_at <= now || !self.erasures.is_empty() || site.turn.common.is_shutting_down {
                true => releases.settled.append(&mut self.settled),
                false => self.release_at = Some(release_at),
            }
        }
        let starts_due = if now < self.paused_until {
            Some(self.paused_until)
        } else {
            self.starts.serve(self.consumer, site)
        };
        let due = earliest([
            due,
            self.release_at,
            starts_due,
            erasures_due,
            self.pauses.serve(self.consumer, site),
        ]);
        self.stalls.expect_turn(due, now);
        due
    }

    /// A queue that the ledger cannot reach starts no job, because its tasks may be canceled or deleted.
    fn hold_without_session(&self, is_silent: bool, machine: &mut Machine) {
        if self.lacks_ledger {
            if self.change_jobs(machine, |jobs| jobs.held_until.take()).is_some() {
                machine.consumers.scheduler.wake(self.consumer);
            }
        } else if is_silent || self.knocks.attempts() > 1 {
            self.change_jobs(machine, |jobs| jobs.held_until = Some(UNTIL_RECONCILED));
        }
    }

    fn jobs<'m>(&self, machine: &'m Machine) -> &'m TaskJobs {
        machine.consumers.all[self.consumer].tasks().expect("the feed is current")
    }

    /// This recounts the consumer's memory, so a turn without a change should not call it.
    fn change_jobs<R>(&self, machine: &mut Machine, change: impl FnOnce(&mut TaskJobs) -> R) -> R {
        machine
            .consumers
            .change(self.consumer, |consumer| change(consumer.tasks_mut().expect("the feed is current")))
    }

    /// The first knock tells the ledger that its session is over, even if the queue is empty.
    fn knock(&mut self, is_needed: bool, turn: &mut Turn<'_>) -> Option<u64> {
        if !is_needed && self.knocks.attempts() > 0 {
            return None;
        }
        if self.knocks.attempt(next_second(turn.clock.now + SECOND / 2), turn) {
            self.knocks.post(&self.capability, Body::Knock, turn);
        }
        Some(self.knocks.due())
    }

    /// Fills the next batch. Returns whether more can be done at once.
    fn fill(&mut self, reporter: &mut Reporter, site: &mut Site<'_, '_>) -> bool {
        self.on_confirmations(reporter, site);
        let TaskJobs { options, .. } = self.jobs(site.machine);
        if options.keeps != reporter.keeps {
            reporter.keeps = options.keeps;
            reporter.session.push(Report::Keeps(options.keeps), 0);
        }
        let is_served = site.machine.consumers.all[self.consumer].has_members();
        if is_served != reporter.is_served {
            reporter.is_served = is_served;
            reporter.session.push(Report::Served(is_served), 0);
        }
        let limited = site.run(STEPS, |site| limits::report(reporter, self.consumer, site));
        let noted = site.run(STEPS, |site| self.report_notes(reporter, site));
        let listed = site.run(STEPS, |site| self.list(reporter, site));
        let session = &mut reporter.session;
        if listed.is_none() && site.log.has_applied(reporter.earlier_command) {
            reporter.listed_in.get_or_insert_with(|| session.push(Report::Listed, 0));
        }
        if listed.is_none() && !site.conditions.is_behind_disk {
            session.confirm(site.log, site.turn.clock.now);
        }
        let mut has_removal_ended = false;
        if let Some(removal) = self.removal.as_ref().filter(|_| reporter.listed_in.is_some()) {
            let report = || session.push(Report::Removing(removal.jobs.clone()), 0);
            let batch = *reporter.removal_in.get_or_insert_with(report);
            has_removal_ended = session.is_confirmed(batch);
        }
        [limited, noted, listed].contains(&Some(true)) || has_removal_ended
    }

    fn on_confirmations(&self, reporter: &mut Reporter, site: &mut Site<'_, '_>) {
        let is_unsure = self.stalls.doubts_leadership(site);
        let machine = &mut *site.machine;
        let session = &reporter.session;
        let confirmed = reporter.notes.iter().take_while(|&&batch| session.is_confirmed(batch)).count();
        let is_reconciled = reporter.listed_in.is_some_and(|batch| session.is_confirmed(batch));
        reporter.notes.drain(..confirmed);
        // No job starts while its records or its progress cannot be stored.
        let must_hold =
            is_unsure || site.conditions.lacks_log_space() || reporter.listed_in.is_some() && !is_reconciled;
        let has_change = confirmed > 0 || must_hold || self.jobs(machine).held_until.is_some();
        let may_resume = has_change
            && self.change_jobs(machine, |jobs| {
                let was_paused = !jobs.may_deliver();
                jobs.confirm_notes(confirmed);
                if must_hold {
                    jobs.held_until = jobs.held_until.max(Some(site.turn.clock.now + HOLD_NANOS));
                } else if is_reconciled {
                    jobs.held_until = None;
                }
                was_paused && jobs.may_deliver()
            });
        if may_resume {
            machine.consumers.scheduler.wake(self.consumer);
        }
        if is_reconciled && !std::mem::replace(&mut reporter.is_reconciled, true) {
            provenance::forget_restore(&self.settled, site);
        }
    }

    /// Reports the jobs that were stored since the last call, by the ledger or by a client.
    fn list(&mut self, reporter: &mut Reporter, site: &mut Site<'_, '_>) -> Poll<()> {
        let source = provenance::Source::of(reporter, site);
        let Machine { messages, consumers, counters, .. } = site.machine;
        while reporter.next_job <= counters.last
            && let Some(entry) = ready!(messages.at_least(reporter.next_job))
        {
            if !reporter.session.has_room() {
                return Poll::Pending;
            }
            ready!(site.turn.budget.take(8));
            let sequence = entry.sequence;
            if consumers.all[self.consumer].has_settled(sequence) {
                // A crash may have come between the consumer's progress and the job's removal.
                self.settled.push(sequence);
            } else if !consumers.all[self.consumer].is_job_dropped(sequence)
                && let Some(job) = ready!(read_in_order(messages, Some(sequence)))
                && let Some(name) = JobName::read(sequence, job.parts().0)
            {
                // A job that the ledger has just added needs no adoption, and so no deadline.
                let may_need_record = name.ticket == 0 || reporter.listed_in.is_none();
                let text = may_need_record.then(|| headers::find(job.parts().0, headers::DEADLINE)).flatten();
                source.report(&name, job.parts().0, &mut reporter.session, site.turn.clock.now);
                let report = Report::Job(name, JobEvent::Stored(text.and_then(parse_deadline)));
                reporter.session.push_lazily(report, 0, site.turn.clock.now);
            }
            reporter.next_job = sequence + 1;
        }
        reporter.next_job = counters.last + 1;
        Poll::Ready(())
    }

    fn report_notes(&self, reporter: &mut Reporter, site: &mut Site<'_, '_>) -> Poll<()> {
        let source = provenance::Source::of(reporter, site);
        let Machine { messages, consumers, .. } = site.machine;
        let consumer = &consumers.all[self.consumer];
        let Some((group, jobs)) = consumer.dispatch.as_ref().zip(consumer.tasks()) else {
            return Poll::Ready(());
        };
        let session = &mut reporter.session;
        while let Some(&(sequence, ref note)) =
            jobs.notes().get(reporter.notes.len()).filter(|_| session.has_room())
        {
            ready!(site.turn.budget.take(8));
            let job = ready!(read(messages, Some(sequence).filter(|_| !consumer.has_settled(sequence))));
            let named = job.and_then(|job| Some((job, JobName::read(sequence, job.parts().0)?)));
            if let Some((job, name)) = &named {
                source.report(name, job.parts().0, session, site.turn.clock.now);
            }
            let batch = named.and_then(|(job, name)| match note {
                &Note::Started { attempt, ref worker, time } => {
                    let event = JobEvent::StartedAt { attempt, worker: worker.clone(), time };
                    Some(session.push_lazily(Report::Job(name, event), 0, site.turn.clock.now))
                }
                Note::AttemptFailed(failure) => Some(
                    session.push(Report::Job(name, JobEvent::AttemptFailed(failure.clone())), note.bytes()),
                ),
                Note::Ended => {
                    let outcome = group.outcomes.get(&sequence)?;
                    let (event, bytes) = if outcome.is_failure {
                        (
                            JobEvent::Failed(outcome.headers.clone().into(), Parts::new(job.parts())),
                            job.whole.len(),
                        )
                    } else if outcome.is_suspension {
                        let parts =
                            (Parts::new((&outcome.headers, &outcome.payload)), Parts::new(job.parts()));
                        (JobEvent::Suspended(Box::new(parts)), outcome.payload.len() + job.whole.len())
                    } else {
                        (
                            JobEvent::Completed(Parts::new((&outcome.headers, &outcome.payload))),
                            outcome.payload.len(),
                        )
                    };
                    site.turn.budget.charge_bytes(bytes);
                    Some(session.push(Report::Job(name, event), outcome.headers.len() + bytes))
                }
            });
            reporter.notes.push_back(batch.unwrap_or(0));
        }
        Poll::Ready(())
    }

    pub fn check(&self) {
        self.reporter.iter().for_each(|reporter| reporter.session.check());
    }
}
