//! Applies a logged command to the stream: dispatches on the command, then finishes the removals that it
//! started.

use std::collections::BTreeSet;
use std::task::{Poll, ready};

use super::bookmarks::{Change, ERASURES, EXPIRY_END, Erasures, is_bookmark};
use super::command::{Command, Outcome, Purge};
use super::state::{Cleanup, Counters, Machine};
use crate::base::budget::Budget;
use crate::base::error::Error;
use crate::base::filter::Filter;
use crate::base::group_protocol::GROUP_CONSUMER;
use crate::base::{codes, json};
use crate::config::source::Source;
use crate::config::stream::{Storage, StreamConfig};
use crate::consumer::progress::{Standing, Update};
use crate::consumer::state::Definition;
use crate::index::page::Entry;

impl Machine {
    /// Applies a command that was ordered at Unix time `time`. After `Pending`, call this again with the same
    /// command.
    pub fn apply(&mut self, time: u64, command: &Command<'_>, budget: &mut Budget) -> Poll<Outcome> {
        self.derived.clear();
        if self.outcome.is_none() {
            // Local entries have no time.
            if time > 0 && self.has_stepped_back(time) {
                self.counters.stepped = (self.counters.last, time);
            }
            self.outcome = Some(ready!(self.begin(time, command, budget)));
            self.cursor = None;
        }
        ready!(self.run_cleanup(budget));
        if matches!(command, Command::Purge(_)) {
            self.consumers.purged(self.first(), budget);
        }
        Poll::Ready(self.outcome.take().expect("the command has an outcome"))
    }

    /// Runs the command itself, without the removals that it leaves in [`Machine::cleanup`].
    fn begin(&mut self, time: u64, command: &Command<'_>, budget: &mut Budget) -> Poll<Outcome> {
        if self.is_deleted {
            return Poll::Ready(Outcome::Refused(crate::base::error::NO_STREAM));
        }
        match *command {
            Command::Publish(message) => return self.publish(time, message, budget),
            Command::Copy { origin, after, at, message } => {
                return self.copy(time, origin, after, at, message, budget);
            }
            Command::Batch(messages) => return self.batch(time, messages, budget),
            Command::Append(batch, message) => return self.append(time, batch, message, budget),
            Command::TaskRecords(ref records) => return self.change_task(time, records, budget),
            Command::TaskJob(job) => return self.store_task_job(time, job, budget),
            Command::Bookmarks(ref changes) => self.set_bookmarks(changes, budget),
            Command::TenantLimits(tenant, ref limits) => self.set_tenant_limits(tenant, limits, budget),
            Command::ForgetBatch(batch) => self.forget_batch(batch),
            Command::Totals(ref totals) => self.set_totals(totals, budget),
            Command::Fire { schedule, fired_to, message } => {
                ready!(self.fire(time, schedule, fired_to, message, budget));
            }
            Command::Remove(sequence) => {
                return self
                    .find_for_removal(sequence, budget)
                    .map(|entry| self.remove_one(sequence, entry, budget));
            }
            Command::Erase(sequence) => return self.erase(sequence, budget),
            Command::Release(ref sequences) => ready!(self.release(sequences, budget)),
            Command::Purge(ref purge) => return Poll::Ready(self.purge(purge)),
            Command::Expire => self.cleanup = Some(self.begin_expiry(time)),
            Command::ExpirePortion => self.cleanup = Some(self.begin_expiry_in_portions(time)),
            Command::ForgetChild(link, headers) => ready!(self.forget_child(time, link, headers, budget)),
            Command::EraseRemoved(token) => self.erase_with_token(token, budget),
            Command::LimitExpiry(end) => EXPIRY_END.set(&mut self.counters.positions, end),
            Command::Clock { reached } => self.apply_clock(time, reached),
            Command::ClockJump { first, nanos } => self.apply_jump(time, first, nanos),
            Command::Create(..) => {}
            Command::Cluster(ref command) => ready!(self.apply_cluster_command(time, command, budget)),
            Command::Configure(text) => self.configure(text, time, budget),
            Command::Delete => self.is_deleted = true,
            Command::Reset(ref definition) => return Poll::Ready(self.reset(definition, budget)),
            Command::Define(ref definition) => {
                budget.charge(json::steps(definition.config.len()));
                return Poll::Ready(Outcome::Defined(self.consumers.define(definition.clone(), true)));
            }
            Command::Dismiss(name) => {
                if name == GROUP_CONSUMER {
                    ready!(self.remove_tenant_limits(budget));
                }
                return Poll::Ready(self.consumers.remove(name).map_or(Outcome::Done, Outcome::Dismissed));
            }
            Command::Progress(name, ref update) => {
                if let Some(key) = self.consumers.find(name) {
                    ready!(self.commit_progress(key, update, budget));
                    if self.consumers.all[key].has_staged() {
                        self.consumers.scheduler.wake(key);
                    }
                }
            }
            Command::Import(records) => {
                return self
                    .import(records, budget)
                    .map(|done| done.err().map_or(Outcome::Done, Outcome::Refused));
            }
            Command::Handover(ref held, ref examined) => {
                budget.charge(held.len() + 4 * examined.len());
                let first = self.first();
                for &sequence in held {
                    if sequence >= first {
                        self.handover.held.insert(sequence);
                    }
                }
                self.handover.examined.clone_from(examined);
            }
            Command::Copiers(ref patterns) => {
                budget.charge(4 * patterns.len());
                self.set_counters(Counters { copied: patterns.clone(), ..self.counters.clone() });
            }
        }
        Poll::Ready(Outcome::Done)
    }

    fn set_bookmarks(&mut self, changes: &[Change], budget: &mut Budget) {
        budget.charge(4 * changes.len());
        for (name, position) in changes {
            match position {
                Some(position) => self.counters.positions.insert(name.clone(), *position),
                None => self.counters.positions.remove(name),
            };
        }
    }

    fn release(&mut self, sequences: &[u64], budget: &mut Budget) -> Poll<()> {
        for (position, &sequence) in sequences.iter().enumerate().skip(self.cursor.unwrap_or(0) as usize) {
            self.cursor = Some(position as u64);
            ready!(budget.take(1));
            if let Some(entry) = ready!(self.messages.get(sequence)) {
                self.remove(entry, budget);
            }
        }
        // A client of version 0.3.0 sends its task's id as the message id, and a deletion must leave none.
        if !self.counters.last_id.is_empty()
            && self.config.task_capability().is_some()
            && sequences.contains(&self.counters.last)
        {
            self.counters.last_id.clear();
        }
        Poll::Ready(())
    }

    fn reset(&mut self, definition: &Definition, budget: &mut Budget) -> Outcome {
        budget.charge(json::steps(definition.config.len()));
        Outcome::Defined(self.consumers.reset(definition.clone(), true))
    }

    /// Applies an update, then settles the messages that were removed after the update was proposed.
    fn commit_progress(&mut self, key: usize, update: &Update, budget: &mut Budget) -> Poll<()> {
        let Machine { consumers, messages, cursor, counters, .. } = self;
        consumers.change(key, |consumer| {
            let progress = consumer.committed_mut();
            let standings = &update.standings;
            // One cursor covers three phases: set each state, set the positions, check each message.
            for step in cursor.unwrap_or(0) as usize..=2 * standings.len() {
                *cursor = Some(step as u64);
                ready!(budget.take(2));
                match step.checked_sub(standings.len()) {
                    None => {
                        let (sequence, standing) = standings[step];
                        progress.set(sequence, standing);
                    }
                    Some(0) => {
                        progress.delivered = update.delivered;
                        progress.floor = update.floor;
                    }
                    Some(checked) => {
                        let (sequence, standing) = standings[checked - 1];
                        let is_open = !matches!(standing, Standing::Settled) && sequence <= counters.last;
                        if is_open && !ready!(messages.contains(sequence)) {
                            progress.set(sequence, Standing::Settled);
                        }
                    }
                }
            }
            Poll::Ready(())
        })
    }

    fn erase(&mut self, sequence: u64, budget: &mut Budget) -> Poll<Outcome> {
        let entry = ready!(self.find_for_removal(sequence, budget));
        if entry.is_some() {
            self.messages.erase(sequence);
            if self.replication.base.is_some() {
                let before = ERASURES.get(&self.counters.positions).unwrap_or_default();
                ERASURES.set(&mut self.counters.positions, Erasures { count: before.count + 1, ..before });
            }
            if sequence == self.counters.last {
                self.erase_last_id();
            }
        }
        Poll::Ready(self.remove_one(sequence, entry, budget))
    }

    fn erase_with_token(&mut self, token: u64, budget: &mut Budget) {
        let before = ERASURES.get(&self.counters.positions).unwrap_or_default();
        ERASURES.set(&mut self.counters.positions, Erasures { token, ..before });
        self.erase_removed(budget);
    }

    /// Schedules the overwriting of every removed message. No command has another effect afterwards, so a
    /// replica may do this on its own.
    pub fn erase_removed(&mut self, budget: &mut Budget) {
        if !self.messages.ends_with(self.counters.last) {
            self.erase_last_id();
        }
        self.messages.erase_all_removed(budget);
    }

    /// Whether the last `Command::EraseRemoved` has had this token.
    pub fn has_erased(&self, token: u64) -> bool {
        ERASURES.get(&self.counters.positions).is_some_and(|erasures| erasures.token == token)
    }

    fn remove_one(&mut self, sequence: u64, entry: Option<Entry>, budget: &mut Budget) -> Outcome {
        match entry {
            Some(entry) => self.remove(entry, budget),
            None if sequence >= self.end() && self.config.storage == Storage::File => {
                return Outcome::Refused(Error::new(codes::DELETE_FAILED, "stream store EOF"));
            }
            None if self.remove_from_lost(&(sequence..sequence.saturating_add(1))) => {}
            None if sequence < self.first() && self.config.storage == Storage::File => {
                return Outcome::Refused(Error::new(codes::DELETE_FAILED, "no message found"));
            }
            None => return Outcome::Refused(Error::new(10043, format!("sequence {sequence} not found"))),
        }
        Outcome::Done
    }

    /// Starts a purge. The cleanup adds the number of removed messages to the outcome.
    fn purge(&mut self, purge: &Purge) -> Outcome {
        let filter = Filter::new([purge.filter.as_str()]);
        let end = if purge.seq > 0 { purge.seq } else { self.end() };
        if filter.is_all() && purge.keep == 0 {
            self.counters.last = self.counters.last.max(end - 1);
            self.remove_from_lost(&(0..end));
            if self.first() < end || self.restored_until().is_some() {
                self.on_removed_open_task();
            }
            self.cleanup = Some(Cleanup::Clear { end, next_consumer: 0 });
            return Outcome::Purged(0);
        }
        self.cleanup = Some(Cleanup::Purge { filter, range: 0..end, keep: purge.keep });
        Outcome::Purged(0)
    }

    pub(super) fn configure(&mut self, text: &str, time: u64, budget: &mut Budget) {
        budget.charge(json::steps(text.len()));
        let config: StreamConfig = json::parse_stored(text).expect("the JSON is a serialized configuration");
        let lowers_subject_limit =
            (config.max_msgs_per_subject as u64) < self.config.max_msgs_per_subject as u64;
        self.cleanup = if lowers_subject_limit {
            Some(Cleanup::LimitSubjects { next_subject: 0 })
        } else {
            // A restore assigns all sequences, so messages expire only after it, when they can leave markers.
            (!config.is_restoring()).then(|| self.begin_expiry(time))
        };
        let origins: BTreeSet<String> = config.origins().map(Source::key).collect();
        self.counters.positions.retain(|name, _| is_bookmark(name) || origins.contains(name));
        self.messages.set_subject_limit(config.max_msgs_per_subject);
        let was_restoring = std::mem::replace(&mut self.is_restoring, config.is_restoring());
        self.config = config;
        if was_restoring && !self.is_restoring {
            self.on_restored();
        }
        self.config_text = text.to_owned();
    }
}
