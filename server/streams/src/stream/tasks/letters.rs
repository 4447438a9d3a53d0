//! The leader of an account's dead letters removes those of deleted and expired tasks, because a letter has
//! its task's input and headers. Times are monotonic.

use std::collections::BTreeSet;
use std::task::{Poll, ready};

use twox_hash::XxHash3_64;

use super::age_inquiry::AgeInquiry;
use super::erasures::{Erasures, is_protected, release};
use super::site::{Site, read_in_order};
use crate::base::scheduler::earliest;
use crate::base::task_protocol::{ID, JOBS, TENANT};
use crate::base::task_relay::{Body, Erasure, Relay, header_text};
use crate::base::time::SECOND;
use crate::index::messages::Messages;
use crate::index::page::Entry;

const STEPS: i64 = 4096;
const RELEASED_MAX: usize = 1024;
/// The age of the records may be lowered at any time, and the index is dropped when it is unused so long.
const REVIEW_NANOS: u64 = 60 * SECOND;
const INDEXED_BYTES: usize = 32;

/// The capability of the task whose letter this is.
fn capability_of(letter: Entry, messages: &Messages) -> Option<&str> {
    messages.subject(letter).splitn(3, '.').nth(2)?.strip_prefix(JOBS)
}

/// Finds letters by a header. Without it, each task of a selection would read the whole stream.
#[derive(Debug, Default)]
struct Index {
    /// The hash of an id or a tenant, and the sequence of a letter.
    letters: BTreeSet<(u64, u64)>,
    next: u64,
    drop_at: Option<u64>,
}

#[derive(Debug, Default)]
struct Progress {
    /// The number of tasks that are done. The tenant follows the last.
    tasks: usize,
    /// The sequence at which the search continues.
    next: u64,
    command: u64,
    /// The stream has such letters, but is protected.
    is_refused: bool,
}

#[derive(Debug, Default)]
pub struct Letters {
    erasures: Erasures<Progress>,
    index: Index,
    inquiry: AgeInquiry,
    /// The age at which `TASKS` removes a task, while letters are being compared with it.
    max_age: Option<u64>,
    /// No task has a letter before this sequence.
    first: u64,
    command: u64,
    review_at: u64,
}

fn hash(header: &str, value: &str, site: &Site<'_, '_>) -> u64 {
    XxHash3_64::oneshot_with_seed(site.machine.birth.seed, [header, value].join(" ").as_bytes())
}

impl Index {
    fn update(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        self.drop_at = Some(site.turn.clock.now + REVIEW_NANOS);
        while let Some(entry) = ready!(site.machine.messages.at_least(self.next)) {
            let sequence = capability_of(entry, &site.machine.messages).map(|_| entry.sequence);
            if let Some(letter) = ready!(read_in_order(&mut site.machine.messages, sequence)) {
                let values = [ID, TENANT].map(|name| header_text(letter.parts().0, name).map(str::to_owned));
                for (name, value) in [ID, TENANT].into_iter().zip(values) {
                    self.letters.extend(value.map(|value| (hash(name, &value, site), entry.sequence)));
                }
            }
            self.next = entry.sequence + 1;
            ready!(site.turn.budget.take(8));
        }
        Poll::Ready(())
    }

    fn erase(&mut self, erasure: &Erasure, progress: &mut Progress, site: &mut Site<'_, '_>) -> Poll<()> {
        if progress.is_refused && is_protected(site) {
            return Poll::Pending;
        }
        ready!(self.update(site));
        let mut found = Vec::new();
        let search = self.search(erasure, progress, &mut found, site);
        if !found.is_empty() {
            if is_protected(site) {
                *progress = Progress { is_refused: true, ..Progress::default() };
                return Poll::Pending;
            }
            progress.command = release(found, site);
        }
        ready!(search);
        if progress.command == 0 {
            return Poll::Ready(());
        }
        // Another search shows that the removals have worked.
        if site.log.has_applied(progress.command) {
            *progress = Progress::default();
            return self.erase(erasure, progress, site);
        }
        Poll::Pending
    }

    fn search(
        &self,
        erasure: &Erasure,
        progress: &mut Progress,
        found: &mut Vec<u64>,
        site: &mut Site<'_, '_>,
    ) -> Poll<()> {
        loop {
            let (key, capability) = match erasure.tasks.get(progress.tasks) {
                Some(task) => (hash(ID, &task.id, site), &task.capability),
                None if progress.tasks == erasure.tasks.len() && !erasure.tenant.is_empty() => {
                    (hash(TENANT, &erasure.tenant, site), &erasure.capability)
                }
                None => return Poll::Ready(()),
            };
            for &(_, sequence) in self.letters.range((key, progress.next)..=(key, u64::MAX)) {
                let messages = &site.machine.messages;
                let own = ready!(messages.get(sequence)).and_then(|entry| capability_of(entry, messages));
                found.extend(own.filter(|own| capability.is_empty() || own == capability).map(|_| sequence));
                progress.next = sequence + 1;
                ready!(site.turn.budget.take(4));
            }
            progress.tasks += 1;
            progress.next = 0;
            ready!(site.turn.budget.take(4));
        }
    }
}

impl Letters {
    pub fn bytes(&self) -> usize {
        self.erasures.bytes() + self.index.letters.len() * INDEXED_BYTES
    }

    pub fn receive(&mut self, Relay { session, via, body, .. }: Relay, now: u64) {
        match body {
            Body::Erase(erasure) => self.erasures.receive((session, via), erasure, now),
            Body::TellAges(_, ages) => self.inquiry.on_answer(session, &ages),
            _ => {}
        }
    }

    /// Returns when the next turn is due.
    pub fn work(&mut self, site: &mut Site<'_, '_>) -> Option<u64> {
        let now = site.turn.clock.now;
        let erasures = self.erasures.serve(site, |erasure, done, site| self.index.erase(erasure, done, site));
        // A letter has up to two entries, which stay when it is removed.
        let is_stale =
            self.index.letters.len() as u64 > 4 * site.machine.messages.count + RELEASED_MAX as u64;
        if is_stale || self.erasures.is_empty() && self.index.drop_at.is_some_and(|due| due <= now) {
            self.index = Index::default();
        }
        let expiry = if self.review_at > now {
            Some(self.review_at)
        } else {
            match site.run(STEPS, |site| self.expire(site)) {
                None => Some(self.review_at).filter(|&due| due > now),
                Some(can_continue) => Some(if can_continue { 0 } else { now + SECOND }),
            }
        };
        earliest([erasures, expiry, self.index.drop_at.filter(|_| self.erasures.is_empty())])
    }

    /// A letter is stored just after the end of its task, so the same age removes both. A task that was
    /// retried since has its input in its records.
    fn expire(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        if !site.log.has_applied(self.command) {
            return Poll::Pending;
        }
        let mut expired = Vec::new();
        let progress = self.find_expired(&mut expired, site);
        if !expired.is_empty() {
            self.command = release(expired, site);
        }
        progress
    }

    fn find_expired(&mut self, expired: &mut Vec<u64>, site: &mut Site<'_, '_>) -> Poll<()> {
        while let Some(entry) = ready!(site.machine.messages.at_least(self.first)) {
            if capability_of(entry, &site.machine.messages).is_some() {
                let answer = self.max_age.or_else(|| self.inquiry.poll(&[], site).map(|ages| ages.max_age));
                let Some(max_age) = answer else { return Poll::Pending };
                let wait = match max_age {
                    1.. if !is_protected(site) => site.nanos_to_age(entry, max_age),
                    _ => REVIEW_NANOS,
                };
                self.max_age = answer.filter(|_| wait == 0);
                if wait > 0 {
                    self.review_at = site.turn.clock.now + wait.clamp(SECOND, REVIEW_NANOS);
                    return Poll::Ready(());
                }
                expired.push(entry.sequence);
            }
            self.first = entry.sequence + 1;
            ready!(site.turn.budget.take(STEPS as usize / RELEASED_MAX));
        }
        self.max_age = None;
        Poll::Ready(())
    }
}
