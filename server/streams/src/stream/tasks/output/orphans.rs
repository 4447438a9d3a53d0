//! Removes the output whose task has no records, as after a purge of `TASKS`.
//!
//! No viewer can read such output, and it names no tenant. So a deletion that may concern some of it removes
//! all of it. Deletions that ask at the same time share one search.

use std::task::{Poll, ready};

use compact_str::CompactString;

use crate::base::task_protocol::OUTPUT_SUBJECTS;
use crate::machine::command::{Command, Purge};
use crate::stream::tasks::age_inquiry::AgeInquiry;
use crate::stream::tasks::erasures::is_protected;
use crate::stream::tasks::site::Site;
use crate::stream::waiters::Waiter;

/// The tasks of one question to the ledger.
const NAMES_MAX: usize = 512;

#[derive(Debug, Default)]
pub struct Orphans {
    pub inquiry: AgeInquiry,
    /// The searches that have ended, and the number of the subject at which the current one continues.
    searches: u64,
    next: Option<u32>,
    /// The ids and origins about which the ledger is asked, once `is_asking` is set.
    names: Vec<CompactString>,
    is_asking: bool,
    command: u64,
}

impl Orphans {
    /// Is ready after a search that has begun since the first call. `search` keeps the number of that.
    pub fn remove(&mut self, search: &mut Option<u64>, site: &mut Site<'_, '_>) -> Poll<()> {
        let awaited = *search.get_or_insert(self.searches + u64::from(self.next.is_some()));
        while self.searches <= awaited {
            if !site.log.has_applied(self.command) {
                return Poll::Pending;
            }
            if !self.is_asking {
                ready!(self.collect(site));
            }
            if self.names.is_empty() {
                self.searches += 1;
                self.next = None;
            } else {
                ready!(self.purge_unknown(site));
            }
        }
        Poll::Ready(())
    }

    fn collect(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        let subjects = &site.machine.messages.subjects;
        let next = self.next.get_or_insert(0);
        while *next < subjects.numbers() && self.names.len() < NAMES_MAX {
            let name = subjects.name(*next).and_then(|name| name.strip_prefix(OUTPUT_SUBJECTS));
            self.names.extend(name.map(CompactString::from));
            *next += 1;
            ready!(site.turn.budget.take(2));
        }
        Poll::Ready(())
    }

    fn purge_unknown(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        self.is_asking = true;
        let Some(ages) = self.inquiry.poll(&self.names, site) else { return Poll::Pending };
        self.is_asking = false;
        for (name, ended_for) in std::mem::take(&mut self.names).into_iter().zip(ages.ended_for) {
            if ended_for == u64::MAX && !is_protected(site) {
                let purge = Purge { filter: format!("{OUTPUT_SUBJECTS}{name}"), ..Purge::default() };
                self.command = site.log.propose(site.turn.clock.unix, &Command::Purge(purge), Waiter::Nobody);
                site.turn.budget.charge(8);
            }
        }
        Poll::Ready(())
    }
}
