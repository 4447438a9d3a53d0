//! Submits the tasks of stored firings. Each schedule has one under way, so its tasks keep their order. Times
//! are monotonic unless they are due times.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Arguments;
use std::task::{Poll, ready};

use super::plan::{FIRING, PLAN, UNREADABLE, split, stop_reason, subject};
use crate::base::headers::with_header;
use crate::base::node::NodeId;
use crate::base::task_protocol::{ID, REQUESTS, SINCE, ScheduledTask, UNLOADED_ACCOUNT, decode};
use crate::base::task_relay::header_number;
use crate::base::time::{SECOND, Time};
use crate::context::host::Incident;
use crate::context::turn::Turn;
use crate::machine::command::{Command, Outcome};
use crate::machine::state::Machine;
use crate::stream::log::Log;
use crate::stream::tasks::damage::read_record;
use crate::stream::tasks::erasures::release;
use crate::stream::tasks::records::{Block, job_in};
use crate::stream::tasks::session::detour;
use crate::stream::tasks::site::{Site, read};
use crate::stream::waiters::Waiter;

/// The header of a firing, with its due time in Unix nanoseconds.
const DUE: &str = "Task-Due";
/// A schedule that is later than this fires once for all the times that it has missed.
const CATCH_UP_NANOS: u64 = 600 * SECOND;
/// A shorter wait for the store is not logged.
const STALL_NANOS: u64 = 5 * SECOND;
/// A schedule skips its times while it has this many firings.
const BACKLOG_MAX: u64 = 1000;
const FIRING_BYTES: u64 = 512;
/// The submissions that are under way at a time.
const WINDOW: usize = 32;
/// After this many submissions in a row that have not reached `TASKS`, another node should try.
const UNREACHED_MAX: u64 = 3;

/// The time after which a schedule that was due at `due` is due next.
pub fn fired_until(due: u64, turn: &Turn<'_>) -> u64 {
    let delay = turn.clock.unix - due;
    let step = turn.common.wall_clock.jumped_at();
    let has_jumped = step.is_some_and(|at| turn.clock.now.saturating_sub(at) < delay);
    if delay > CATCH_UP_NANOS || has_jumped { turn.clock.unix } else { due }
}

/// The headers of a firing on the subject `target`, or `None` if there is no room for it.
pub fn firing(target: &str, due: u64, machine: &Machine, log: &Log, turn: &mut Turn<'_>) -> Option<Vec<u8>> {
    let bytes = machine.messages.bytes + log.bytes as u64 + FIRING_BYTES;
    if machine.messages.count_of(target) < BACKLOG_MAX && bytes <= machine.config.max_bytes as u64 {
        return Some(Block::new(0).number(DUE, due).finish());
    }
    let text = format_args!("skips {}, because too many of its tasks are not accepted yet", Time(due));
    report(split(target)?.1, text, machine, turn);
    None
}

/// Call this while a stream cannot store the output of a schedule that was due at `due`.
pub fn report_stall(due: u64, machine: &Machine, turn: &mut Turn<'_>) {
    if machine.config.holds_task_schedules() && due + STALL_NANOS < turn.clock.unix {
        let account = &machine.birth.account;
        let text = format_args!("the schedules of account {account:?} wait, because the store is full");
        turn.host.report(Incident::Refused, text);
    }
}

pub(super) fn report(key: &str, text: Arguments<'_>, machine: &Machine, turn: &mut Turn<'_>) {
    let (name, capability) = key.split_once('.').unwrap_or((key, ""));
    let name = decode(name.as_bytes());
    let account = &machine.birth.account;
    let text = format_args!("schedule {name:?} of {capability} in account {account:?} {text}");
    turn.host.report(Incident::Refused, text);
}

/// The encoded form of `CAPABILITY:NAME:20270101T083000Z`. No schedule is due twice in a second.
fn task_id(capability: &str, name: &str, due: u64) -> String {
    let time = Time(due / SECOND * SECOND).to_string().replace(['-', ':'], "");
    format!("{}%3A{name}%3A{time}", capability.replace('.', "%2E"))
}

/// The key of the schedule that may have given a task this id.
pub fn key_for(id: &str) -> Option<String> {
    let (capability, rest) = id.split_once("%3A")?;
    let (name, _) = rest.rsplit_once("%3A")?;
    Some(format!("{name}.{}", capability.replace("%2E", ".")))
}

/// The sequence of a schedule's oldest firing. No other has been submitted.
fn first_firing(key: &str, site: &mut Site<'_, '_>) -> Poll<Option<u64>> {
    let messages = &site.machine.messages;
    let Some(number) = messages.subjects.number(&subject(FIRING, key)) else { return Poll::Ready(None) };
    messages.first_of(number, &mut site.turn.budget).map(|first| first.map(|entry| entry.sequence))
}

/// Whether a leader may yet repeat the submission of the task with this id, which may be a substitute.
pub fn may_submit_again(id: &str, site: &mut Site<'_, '_>) -> Poll<bool> {
    let Some(key) = key_for(id) else { return Poll::Ready(false) };
    let first = ready!(first_firing(&key, site));
    let due = ready!(read(&mut site.machine.messages, first)).and_then(|it| header_number(it.parts().0, DUE));
    let named = due.zip(key.split_once('.'));
    Poll::Ready(
        named.is_some_and(|(due, (name, capability))| id.starts_with(&task_id(capability, name, due))),
    )
}

/// The answer to a submission.
#[derive(Debug)]
pub struct Verdict {
    pub ticket: u64,
    /// The status and the description, unless the task exists now.
    pub refusal: Option<(u64, String)>,
}

#[derive(Debug, Default)]
pub struct Firings {
    /// The next message to examine.
    next: u64,
    /// The keys of the schedules that may have firings. Each is in one of the three following tables.
    keys: BTreeSet<String>,
    /// By the time of the next submission.
    waiting: BTreeSet<(u64, String)>,
    /// By ticket, each with the sequence of its firing.
    submitted: BTreeMap<u64, (String, u64)>,
    /// By the proposal number of the firing's removal.
    removing: BTreeMap<u64, String>,
    verdicts: VecDeque<Verdict>,
    unreached: u64,
    /// A commit has shown that this node led at this time, and so knew all removals of firings until then.
    confirmed_at: u64,
    /// The proposal number and the time of the command that confirms a later one.
    probe: Option<(u64, u64)>,
}

impl Firings {
    pub fn bytes(&self) -> usize {
        self.keys.len() * FIRING_BYTES as usize
    }

    pub fn due(&self) -> Option<u64> {
        let due = self.waiting.first().filter(|_| self.submitted.len() < WINDOW).map(|&(due, _)| due);
        due.filter(|&due| self.probe.is_none() || due <= self.confirmed_at)
    }

    /// Whether the schedule with this key may have a submission under way.
    pub fn is_busy_with(&self, key: &str) -> bool {
        self.keys.contains(key)
    }

    pub fn on_verdict(&mut self, verdict: Verdict) {
        self.verdicts.push_back(verdict);
    }

    pub fn on_outcome(&mut self, number: u64, outcome: &Outcome, now: u64) {
        let pause = if matches!(outcome, Outcome::Refused(_)) { SECOND } else { 0 };
        self.waiting.extend(self.removing.remove(&number).map(|key| (now + pause, key)));
    }

    /// The node that should lead instead, because this one may be cut off from the leader of `TASKS`.
    pub fn take_successor(&mut self, turn: &mut Turn<'_>) -> Option<NodeId> {
        if self.unreached < UNREACHED_MAX {
            return None;
        }
        self.unreached = 0;
        detour(turn.random() | 1, turn)
    }

    pub fn work(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        let now = site.turn.clock.now;
        while let Some(verdict) = self.verdicts.pop_front() {
            self.conclude(verdict, site);
        }
        while let Some(entry) = ready!(site.machine.messages.at_least(self.next)) {
            if let Some((FIRING, key)) = split(site.machine.messages.subject(entry))
                && self.keys.insert(key.to_owned())
            {
                self.waiting.insert((now, key.to_owned()));
            }
            self.next = entry.sequence + 1;
            ready!(site.turn.budget.take(4));
        }
        if let Some((_, time)) = self.probe.take_if(|(command, _)| site.log.has_applied(*command)) {
            self.confirmed_at = time;
        }
        while self.due().is_some_and(|due| due <= self.confirmed_at) {
            ready!(self.submit_first(site));
            ready!(site.turn.budget.take(32));
        }
        // A node that has lost the lead unnoticed would submit a task again that was deleted since. So each
        // submission counts as sent at the last confirmed time, which precedes any such deletion.
        if self.due().is_some_and(|due| due <= now) {
            self.probe = Some((release(Vec::new(), site), now));
        }
        Poll::Ready(())
    }

    pub fn check(&self) {
        assert_eq!(self.keys.len(), self.waiting.len() + self.submitted.len() + self.removing.len());
    }

    fn submit_first(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        let (_, key) = self.waiting.first().expect("a schedule is due");
        let sequence = ready!(first_firing(key, site));
        if ready!(awaits_author(key, sequence, site)) {
            let (_, key) = self.waiting.pop_first().expect("a schedule is due");
            self.waiting.insert((site.turn.clock.now + SECOND, key));
            return Poll::Ready(());
        }
        let task = ready!(task_of(key, sequence, self.confirmed_at, site));
        let (_, key) = self.waiting.pop_first().expect("a schedule is due");
        match (sequence, task) {
            (Some(sequence), Some(task)) => {
                self.submitted.insert(task.ticket, (key, sequence));
                site.turn.common.scheduled_tasks.push_back(task);
            }
            (Some(sequence), None) => self.remove(key, sequence, site),
            (None, _) => _ = self.keys.remove(&key),
        }
        Poll::Ready(())
    }

    fn conclude(&mut self, Verdict { ticket, refusal }: Verdict, site: &mut Site<'_, '_>) {
        let Some((key, sequence)) = self.submitted.remove(&ticket) else { return };
        // Another leader would be refused for the clocks as well.
        let is_unreached = matches!(refusal, Some((503, _))) && !site.turn.is_time_vague();
        self.unreached = if is_unreached { self.unreached + 1 } else { 0 };
        site.turn.budget.charge(16);
        match refusal {
            None => self.remove(key, sequence, site),
            Some((400 | 422, why)) => {
                report(&key, format_args!("skips a task: {why}"), site.machine, site.turn);
                self.remove(key, sequence, site);
            }
            Some((status, why)) => {
                if status != 409 {
                    report(&key, format_args!("cannot submit its task yet: {why}"), site.machine, site.turn);
                }
                self.waiting.insert((site.turn.clock.now + SECOND, key));
            }
        }
    }

    fn remove(&mut self, key: String, sequence: u64, site: &mut Site<'_, '_>) {
        let number = site.log.proposed + 1;
        let waiter = Waiter::Tasks { number, is_new: false };
        site.log.propose(site.turn.clock.unix, &Command::Release(vec![sequence]), waiter);
        self.removing.insert(number, key);
    }
}

/// Whether a recent firing must wait, because the account of its author is being loaded.
fn awaits_author(key: &str, firing: Option<u64>, site: &mut Site<'_, '_>) -> Poll<bool> {
    let messages = &mut site.machine.messages;
    let stored_at = ready!(read(messages, firing)).map_or(0, |firing| firing.time);
    let plan = ready!(messages.last_of(&subject(PLAN, key), &mut site.turn.budget));
    let Some(plan) = ready!(read(messages, plan)) else { return Poll::Ready(false) };
    let is_recent = site.turn.clock.unix < stored_at.saturating_add(CATCH_UP_NANOS);
    let why = stop_reason(plan.parts().0, &site.machine.birth.account, site.turn);
    Poll::Ready(is_recent && why.as_deref() == Some(UNLOADED_ACCOUNT))
}

/// The submission for a firing. It is `None` if the firing or its plan is gone, or the plan has stopped.
fn task_of(
    key: &str,
    firing: Option<u64>,
    since: u64,
    site: &mut Site<'_, '_>,
) -> Poll<Option<ScheduledTask>> {
    let messages = &mut site.machine.messages;
    let Ok(firing) = ready!(read_record(messages, FIRING, firing)) else {
        report(key, format_args!("skips a time whose record is unreadable"), site.machine, site.turn);
        return Poll::Ready(None);
    };
    let due = firing.and_then(|firing| header_number(firing.parts().0, DUE));
    let Some((due, (name, capability))) = due.zip(key.split_once('.')) else { return Poll::Ready(None) };
    let plan = ready!(messages.last_of(&subject(PLAN, key), &mut site.turn.budget));
    let Ok(plan) = ready!(read_record(messages, PLAN, plan)) else {
        report(key, format_args!("skips {}, because {UNREADABLE}", Time(due)), site.machine, site.turn);
        return Poll::Ready(None);
    };
    let Some((plan, (options, input))) = plan.zip(plan.and_then(job_in)) else { return Poll::Ready(None) };
    if let Some(why) = stop_reason(plan.parts().0, &site.machine.birth.account, site.turn) {
        report(key, format_args!("skips {}, because {why}", Time(due)), site.machine, site.turn);
        return Poll::Ready(None);
    }
    site.turn.budget.charge_bytes(options.len() + input.len());
    let named = with_header(options, ID, &task_id(capability, name, due));
    Poll::Ready(Some(ScheduledTask {
        account: site.machine.birth.account.clone(),
        ticket: site.turn.random(),
        subject: format!("{REQUESTS}submit.{capability}"),
        headers: with_header(&named, SINCE, &since.to_string()),
        input: input.to_vec(),
    }))
}
