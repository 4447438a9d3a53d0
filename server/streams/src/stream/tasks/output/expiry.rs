//! Applies the stream's `max_age` to tasks instead of messages: output expires that long after its task has
//! ended, or sooner if the stream is crowded. So the draft for which a task awaits an approval stays, and a
//! stream that is full of such drafts cuts new output instead. Times are monotonic.

use std::task::{Poll, ready};

use compact_str::CompactString;

use crate::base::task_protocol::OUTPUT_SUBJECTS;
use crate::base::time::{MILLISECOND, SECOND};
use crate::machine::bookmarks::OWN_EXPIRY;
use crate::stream::tasks::age_inquiry::AgeInquiry;
use crate::stream::tasks::erasures::release;
use crate::stream::tasks::site::Site;

/// The subjects of stored output may take this fraction of the memory for streams.
const MEMORY_DIVISOR: usize = 8;
const SUBJECT_BYTES: usize = 256;
const STEPS: i64 = 4096;
/// The messages and the tasks of one question to the ledger.
const MESSAGES_MAX: usize = 4096;
const IDS_MAX: usize = 512;
const PAUSE_NANOS_MIN: u64 = 100 * MILLISECOND;
const PAUSE_NANOS_MAX: u64 = 60 * SECOND;
/// Each pass looks at all spared messages again, so each lengthens the pause.
const SPARED_NANOS: u64 = MILLISECOND / 10;

#[derive(Debug, Default)]
pub struct Expiry {
    pub inquiry: AgeInquiry,
    /// The sequence at which this pass continues, and the messages that it has spared.
    next: u64,
    spared: u64,
    /// Old messages, each with the index of its task's id. They are complete once the ledger is asked.
    messages: Vec<(u64, usize)>,
    ids: Vec<CompactString>,
    is_asking: bool,
    command: u64,
    /// The time of the next pass, and the age for which that was computed.
    pass_at: u64,
    max_age: u64,
    /// A crowded stream may start a pass from this time on.
    rested_at: u64,
    /// The messages were collected to make room, whatever their age.
    is_making_room: bool,
    /// The age of the records, once this pass has asked for it. Output that outlasted its task could not be
    /// read or deleted.
    records_age: Option<u64>,
}

fn unlimited_if_zero(age: u64) -> u64 {
    if age == 0 { i64::MAX as u64 } else { age }
}

/// The most tasks that may have output, because each takes memory for its subject.
pub fn subjects_max(site: &Site<'_, '_>) -> usize {
    site.turn.common.memory_bytes_max() / MEMORY_DIVISOR / SUBJECT_BYTES
}

/// The bytes and the subjects beyond three quarters of the stream's limits.
fn excess(site: &Site<'_, '_>) -> (u64, usize) {
    let (messages, bytes_max) = (&site.machine.messages, site.machine.config.max_bytes);
    let bytes = if bytes_max > 0 { messages.bytes.saturating_sub(bytes_max as u64 / 4 * 3) } else { 0 };
    (bytes, messages.subjects.count().saturating_sub(subjects_max(site) / 4 * 3))
}

impl Expiry {
    pub fn bytes(&self) -> usize {
        self.messages.len() * size_of::<(u64, usize)>()
            + self.ids.iter().map(|id| 32 + id.len()).sum::<usize>()
    }

    /// Returns when to run again.
    pub fn work(&mut self, site: &mut Site<'_, '_>) -> Option<u64> {
        let now = site.turn.clock.now;
        let max_age = unlimited_if_zero(site.machine.config.max_age.max(0) as u64);
        if std::mem::replace(&mut self.max_age, max_age) != max_age {
            self.pass_at = 0;
        }
        if !site.log.has_applied(self.command) {
            return None;
        }
        if !site.machine.has_own_expiry() {
            return Some(self.mark(site));
        }
        if site.machine.messages.count == 0 {
            return None;
        }
        if excess(site) != (0, 0) {
            self.pass_at = self.pass_at.min(self.rested_at);
        }
        if self.pass_at <= now
            && let Some(can_continue) = site.run(STEPS, |site| self.continue_pass(site))
        {
            return Some(if can_continue { 0 } else { now + SECOND });
        }
        Some(self.pass_at)
    }

    /// Tells the replicas that the leader removes old messages. Returns when to try again.
    fn mark(&mut self, site: &mut Site<'_, '_>) -> u64 {
        let now = site.turn.clock.now;
        // After a refusal, the pause keeps the command from being repeated in each turn.
        if self.pass_at <= now {
            self.command = site.set_bookmarks(vec![OWN_EXPIRY.change(Some(()))]);
            self.pass_at = now + SECOND;
        }
        self.pass_at
    }

    fn continue_pass(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        while site.log.has_applied(self.command) {
            if let Some(records_age) = self.records_age.filter(|_| !self.is_asking) {
                let age = records_age.min(self.max_age);
                let wait = ready!(self.collect(age, site));
                if self.messages.is_empty() {
                    self.end_pass(if self.spared > 0 { age / 16 } else { wait }, site.turn.clock.now);
                    return Poll::Ready(());
                }
                self.is_asking = true;
            }
            let Some(ages) = self.inquiry.poll(&self.ids, site) else { break };
            self.records_age = Some(unlimited_if_zero(ages.max_age));
            let age = if self.is_making_room { 1 } else { self.max_age };
            let is_over = |task: usize| ages.ended_for.get(task).is_none_or(|&nanos| nanos >= age);
            let expired = self.messages.iter().filter(|&&(_, task)| is_over(task));
            let expired = Vec::from_iter(expired.map(|&(sequence, _)| sequence));
            self.spared += (self.messages.len() - expired.len()) as u64;
            self.messages.clear();
            self.ids.clear();
            self.is_asking = false;
            if !expired.is_empty() {
                self.command = release(expired, site);
            }
        }
        Poll::Pending
    }

    /// Collects the messages that are old or in excess. Returns the time until the next one is old enough.
    fn collect(&mut self, age: u64, site: &mut Site<'_, '_>) -> Poll<u64> {
        let (mut bytes, subjects) = excess(site);
        if self.messages.is_empty() {
            self.is_making_room = (bytes, subjects) != (0, 0);
        }
        while self.messages.len() < MESSAGES_MAX && self.ids.len() < IDS_MAX {
            let Some(entry) = ready!(site.machine.messages.at_least(self.next)) else {
                return Poll::Ready(age);
            };
            let wait = site.nanos_to_age(entry, age);
            if wait > 0 && !(self.is_making_room && (bytes > 0 || self.ids.len() <= subjects && subjects > 0))
            {
                return Poll::Ready(wait);
            }
            bytes = bytes.saturating_sub(site.machine.messages.size_of(entry));
            let name = site.machine.messages.subject(entry).strip_prefix(OUTPUT_SUBJECTS);
            let id = name.and_then(|name| name.split('.').next()).unwrap_or_default();
            let task = self.ids.iter().rposition(|known| known == id).unwrap_or_else(|| {
                self.ids.push(id.into());
                self.ids.len() - 1
            });
            self.messages.push((entry.sequence, task));
            self.next = entry.sequence + 1;
            ready!(site.turn.budget.take(2 + (self.ids.len() - task) / 16));
        }
        Poll::Ready(0)
    }

    fn end_pass(&mut self, wait: u64, now: u64) {
        self.records_age = None;
        self.pass_at = now + wait.clamp(PAUSE_NANOS_MIN, PAUSE_NANOS_MAX) + self.spared * SPARED_NANOS;
        self.rested_at = now + PAUSE_NANOS_MIN + self.spared * SPARED_NANOS;
        self.next = 0;
        self.spared = 0;
    }
}
