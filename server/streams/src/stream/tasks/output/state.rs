//! The table of channels, their turns, and the questions to the ledger. Times are monotonic, in nanoseconds.

use std::collections::BTreeMap;
use std::task::{Poll, ready};

use compact_str::CompactString;
use slab::Slab;

use super::channel::Channel;
use super::erasure;
use super::expiry::{Expiry, subjects_max};
use super::orphans::Orphans;
use super::request::Request;
use super::writes::{RESULT_NANOS, Rules};
use crate::base::error::TOO_MANY_REQUESTS;
use crate::base::node::NodeId;
use crate::base::scheduler::{Scheduler, earliest};
use crate::base::task_relay::{Body, Relay, ToldTask};
use crate::base::time::SECOND;
use crate::context::turn::Turn;
use crate::machine::command::{Command, Outcome, Purge};
use crate::machine::state::Machine;
use crate::stream::tasks::answers::{Refusal, send_repeat};
use crate::stream::tasks::erasures::Erasures;
use crate::stream::tasks::question::Question;
use crate::stream::tasks::session::{next_second, post};
use crate::stream::tasks::site::Site;

const STEPS: i64 = 8192;
/// How long a channel without requests stays while its task is unfinished, or lacks the record `output`.
const IDLE_NANOS: u64 = 5 * SECOND;
const UNMARKED_NANOS: u64 = 600 * SECOND;
/// Viewers are refused once the channels take this fraction of the memory for streams, and writes at twice
/// as much.
const MEMORY_DIVISOR: usize = 8;
/// At the memory limit, the channels may still take this much.
const LOW_MEMORY_BYTES: usize = 1 << 20;
/// A write wakes all viewers of its task at once, so each task has a limit for them.
const VIEWER_BYTES_MAX: usize = 4 << 20;

#[derive(Debug, Default)]
pub struct Output {
    channels: Slab<Channel>,
    keys: BTreeMap<CompactString, usize>,
    scheduler: Scheduler<usize>,
    /// The channels that wait for the disk, and so are woken in each turn.
    stalled: Vec<usize>,
    /// The channel of each write in the log, by proposal number.
    proposals: BTreeMap<u64, usize>,
    first_sequence: u64,
    /// The initial [`Channel::result_due`], because the previous leader may have just confirmed a last write.
    result_due: u64,
    /// Each message has the next number. They start at random, so that no other tenure's answer fits.
    question: Question,
    /// The ids for this turn's messages to the ledger.
    asked: Vec<CompactString>,
    marked: Vec<CompactString>,
    /// The proposal number of the last purge.
    purge: u64,
    erasures: Erasures<erasure::Progress>,
    orphans: Orphans,
    expiry: Expiry,
    bytes: usize,
    write_bytes: usize,
}

impl Output {
    /// `end` is the stream's next sequence.
    pub fn new(end: u64, turn: &mut Turn<'_>) -> Output {
        let result_due = if end > 1 { turn.clock.now + RESULT_NANOS } else { 0 };
        let question = Question::new(turn.random() >> 1, 0);
        Output { first_sequence: end, result_due, question, ..Output::default() }
    }

    pub fn bytes(&self) -> usize {
        self.bytes + self.erasures.bytes() + self.expiry.bytes()
    }

    pub fn write_bytes(&self) -> usize {
        self.write_bytes
    }

    pub fn push(&mut self, id: &str, request: Request, turn: &Turn<'_>) -> Result<(), Refusal> {
        let now = turn.clock.now;
        let known = self.keys.get(id).copied();
        let share = if turn.common.is_out_of_memory { 0 } else { turn.common.memory_bytes_max() };
        let bytes_max = LOW_MEMORY_BYTES.max(share / MEMORY_DIVISOR);
        TOO_MANY_REQUESTS.when(match &request {
            Request::Write(write) => self.bytes > 2 * bytes_max || write.shortage == Some(TOO_MANY_REQUESTS),
            Request::Output(_) => {
                self.bytes > bytes_max
                    || known.is_some_and(|key| self.channels[key].viewer_bytes > VIEWER_BYTES_MAX)
            }
        })?;
        let key = known.unwrap_or_else(|| self.open(id, now));
        let question = self.question.number();
        self.change(key, |channel| {
            channel.active_at = now;
            match request {
                Request::Write(mut write) => {
                    write.caller.after_question = question;
                    channel.write_bytes += write.bytes();
                    channel.writes.push_back(write);
                }
                Request::Output(mut viewer) => {
                    viewer.caller.after_question = question;
                    channel.viewer_bytes += viewer.bytes();
                    channel.viewers.push_back(Box::new(viewer));
                }
            }
        });
        self.scheduler.wake(key);
        Ok(())
    }

    pub fn receive(&mut self, Relay { session, via, body, .. }: Relay, turn: &mut Turn<'_>) {
        match body {
            Body::Tell(views) => {
                let tasks = views.into_iter().map(|(id, view)| ToldTask { id, view, winner: None });
                self.on_answer(session, via, tasks.collect(), turn);
            }
            Body::TellWinners(tasks) => self.on_answer(session, via, tasks, turn),
            Body::Erase(erasure) => {
                for task in &erasure.tasks {
                    self.wake(&task.id, turn, |channel| {
                        channel.needs_view |= channel.may_write_for(task.origin);
                    });
                }
                self.erasures.receive((session, via), erasure, turn.clock.now);
            }
            Body::TellAges(_, ages) => {
                self.orphans.inquiry.on_answer(session, &ages);
                self.expiry.inquiry.on_answer(session, &ages);
            }
            Body::Ended(ids) => {
                for id in ids {
                    self.wake(&id, turn, |channel| channel.needs_view = true);
                }
            }
            _ => {}
        }
    }

    fn on_answer(&mut self, question: u64, via: Option<NodeId>, tasks: Vec<ToldTask>, turn: &mut Turn<'_>) {
        self.question.on_answer(via);
        for ToldTask { id, view, winner } in tasks {
            self.wake(&id, turn, |channel| channel.on_view(question, view, winner));
        }
    }

    pub fn on_outcome(&mut self, number: u64, outcome: Outcome, machine: &Machine, turn: &mut Turn<'_>) {
        let Some(key) = self.proposals.remove(&number) else { return };
        self.change(key, |channel| channel.on_outcome(outcome, machine, turn));
        if self.channels[key].has_requests() || self.channels[key].needs_mark {
            self.scheduler.wake(key);
        }
    }

    /// Returns when the next turn is due.
    pub fn work(&mut self, site: &mut Site<'_, '_>) -> Option<u64> {
        let now = site.turn.clock.now;
        let rules =
            Rules { limits: site.machine.config.output_limits(), first_sequence: self.first_sequence };
        for key in self.stalled.drain(..) {
            self.scheduler.wake(key);
        }
        site.run(STEPS, |site| {
            while let Some(key) = self.scheduler.next(now) {
                if self.channels.contains(key) {
                    self.serve(key, rules, site);
                }
                ready!(site.turn.budget.take(8));
            }
            Poll::Ready(())
        });
        self.ask(site.turn);
        self.limit_subjects(site);
        let channel_of = |id: &str| self.keys.get(id).map(|&key| &self.channels[key]);
        let erasures = self
            .erasures
            .serve(site, |it, done, site| erasure::erase(it, done, channel_of, &mut self.orphans, site));
        earliest([self.scheduler.due(), erasures, self.expiry.work(site)])
    }

    /// Tells all clients to repeat their requests.
    pub fn resign(&self, account: &str, turn: &mut Turn<'_>) {
        for (_, channel) in &self.channels {
            let writers = channel.writes.iter().map(|write| &write.caller);
            for caller in writers.chain(channel.all_viewers().map(|viewer| &viewer.caller)) {
                send_repeat(caller.reply.within(account), &channel.id, turn);
            }
        }
    }

    pub fn check(&self) {
        let channels = || self.channels.iter().map(|(_, channel)| channel);
        channels().for_each(Channel::check);
        assert_eq!(self.keys.len(), self.channels.len(), "each channel has an id");
        assert_eq!(self.bytes, channels().map(Channel::bytes).sum::<usize>(), "channels");
        assert_eq!(self.write_bytes, channels().map(|channel| channel.write_bytes).sum::<usize>(), "writes");
        assert_eq!(self.proposals.len(), channels().filter_map(|channel| channel.proposed).count());
    }

    fn open(&mut self, id: &str, now: u64) -> usize {
        let key = self.channels.insert(Channel::new(id, self.question.number(), next_second(now)));
        self.channels[key].result_due = self.result_due;
        self.bytes += self.channels[key].bytes();
        self.keys.insert(id.into(), key);
        key
    }

    /// Changes a channel, and counts its memory again.
    fn change<R>(&mut self, key: usize, change: impl FnOnce(&mut Channel) -> R) -> R {
        let channel = &mut self.channels[key];
        self.bytes -= channel.bytes();
        self.write_bytes -= channel.write_bytes;
        let result = change(channel);
        self.bytes += channel.bytes();
        self.write_bytes += channel.write_bytes;
        result
    }

    fn wake(&mut self, id: &str, turn: &mut Turn<'_>, change: impl FnOnce(&mut Channel)) {
        turn.budget.charge(4);
        if let Some(&key) = self.keys.get(id) {
            self.change(key, change);
            self.scheduler.wake(key);
        }
    }

    fn serve(&mut self, key: usize, rules: Rules, site: &mut Site<'_, '_>) {
        let now = site.turn.clock.now;
        if self.channels[key].review_at <= now && !self.review(key, now) {
            return;
        }
        let proposed = site.log.proposed;
        let progress = self.change(key, |channel| {
            ready!(channel.read_tail(site));
            ready!(channel.serve_replay(site));
            let writes = channel.serve_writes(rules, site);
            ready!(channel.serve_viewers(site));
            writes
        });
        if site.log.proposed > proposed {
            self.proposals.insert(site.log.proposed, key);
        }
        let channel = &mut self.channels[key];
        if std::mem::take(&mut channel.needs_mark) {
            self.marked.push(channel.id.clone());
        }
        if std::mem::take(&mut channel.needs_view) {
            channel.asked = self.question.number() + 1;
            self.asked.push(channel.id.clone());
        }
        let due = match progress {
            Poll::Ready(()) => channel.parked.first_key_value().map(|(&(until, _), _)| until),
            Poll::Pending if site.turn.budget.is_spent() => Some(0),
            Poll::Pending => {
                self.stalled.push(key);
                None
            }
        };
        let write_due = Some(channel.result_due).filter(|&due| due > now && !channel.writes.is_empty());
        self.scheduler.wake_at(key, earliest([due, write_due, Some(channel.review_at)]), now);
    }

    /// Repeats the messages that may have been lost. Returns false after forgetting an idle channel.
    fn review(&mut self, key: usize, now: u64) -> bool {
        let channel = &mut self.channels[key];
        let is_open = channel.view.as_ref().is_some_and(|view| view.end.is_none());
        let idle_nanos = if is_open { IDLE_NANOS } else { 0 };
        let kept_nanos = if channel.lacks_mark() { UNMARKED_NANOS } else { idle_nanos };
        if !channel.has_requests() && channel.active_at + kept_nanos <= now {
            self.bytes -= channel.bytes();
            self.keys.remove(&self.channels.remove(key).id);
            self.scheduler.forget(key);
            return false;
        }
        channel.needs_mark = channel.lacks_mark();
        channel.needs_view |= is_open || channel.needs_mark || channel.has_requests();
        channel.viewers.append(&mut channel.held);
        channel.review_at = next_second(now);
        true
    }

    fn ask(&mut self, turn: &mut Turn<'_>) {
        if !self.marked.is_empty() {
            post("", 0, self.question.via(), Body::Mark(std::mem::take(&mut self.marked)), turn);
        }
        if !self.asked.is_empty() {
            // New ids do not wait for the next attempt. They take the route of the current one.
            self.question.attempt(turn.clock.now + SECOND / 2, turn);
            self.question.count_up();
            self.question.post("", Body::Ask(std::mem::take(&mut self.asked)), turn);
        }
    }

    /// Discards the oldest output if unfinished tasks alone have so many subjects that new tasks would lack
    /// memory.
    fn limit_subjects(&mut self, site: &mut Site<'_, '_>) {
        let Machine { messages, config, .. } = &*site.machine;
        if messages.subjects.count() > subjects_max(site)
            && site.log.has_applied(self.purge)
            && !(config.deny_purge || site.conditions.lacks_log_space())
            && !self.proposals.is_empty()
        {
            let purge = Purge { seq: site.machine.first() + messages.count.div_ceil(32), ..Purge::default() };
            self.purge = site.log_command(&Command::Purge(purge));
        }
    }
}
