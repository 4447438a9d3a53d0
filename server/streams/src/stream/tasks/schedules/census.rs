//! Counts the stopped schedules of each capability. Times are monotonic.
//!
//! A firing would show a stop only when its time is lost already. So the authors of all plans stay in memory,
//! and are checked every few seconds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::{Poll, ready};

use compact_str::CompactString;
use ringbolt_protocol::headers;

use super::plan::{PLAN, capability_of, split, stop_reason};
use crate::base::task_protocol::AUTHORS;
use crate::base::time::{MILLISECOND, SECOND};
use crate::stream::tasks::damage::read_record_in_order;
use crate::stream::tasks::records::Block;
use crate::stream::tasks::site::Site;

/// The pause between two counts, and what each plan adds to it.
const PAUSE_NANOS: u64 = 5 * SECOND;
const PLAN_NANOS: u64 = MILLISECOND;
const PLAN_BYTES: usize = 40;
const KIND_BYTES: usize = 256;

/// What the plans that stop together have in common.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Kind {
    capability: CompactString,
    /// A header block with their authors, or `None` if they are unreadable.
    authors: Option<Vec<u8>>,
}

impl Kind {
    fn bytes(&self) -> usize {
        KIND_BYTES + self.authors.as_ref().map_or(0, Vec::capacity)
    }
}

type Counts = BTreeMap<CompactString, u64>;

#[derive(Debug, Default)]
pub struct Census {
    /// The next message to examine.
    next: u64,
    /// The plans that can stop, by sequence. A count drops those that are gone.
    plans: BTreeMap<u64, Arc<Kind>>,
    kinds: BTreeSet<Arc<Kind>>,
    kind_bytes: usize,
    /// The start of the next count, the next plan in it, and its result so far.
    count_at: u64,
    next_counted: u64,
    counted: Counts,
    stopped: Counts,
}

impl Census {
    pub fn bytes(&self) -> usize {
        self.plans.len() * PLAN_BYTES + self.kind_bytes
    }

    pub fn due(&self) -> Option<u64> {
        (!self.plans.is_empty()).then_some(self.count_at)
    }

    /// The result of the last count, without the capabilities that have no stopped schedule.
    pub fn stopped(&self) -> impl Iterator<Item = (&str, u64)> {
        self.stopped.iter().map(|(capability, &count)| (capability.as_str(), count))
    }

    pub fn work(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        while let Some(entry) = ready!(site.machine.messages.at_least(self.next)) {
            let subject = site.machine.messages.subject(entry);
            if matches!(split(subject), Some((PLAN, _))) {
                ready!(self.read_plan(entry.sequence, capability_of(subject).into(), site));
            }
            self.next = entry.sequence + 1;
            ready!(site.turn.budget.take(4));
        }
        if self.count_at <= site.turn.clock.now {
            ready!(self.count(site));
        }
        Poll::Ready(())
    }

    fn read_plan(&mut self, sequence: u64, capability: CompactString, site: &mut Site<'_, '_>) -> Poll<()> {
        let plan = ready!(read_record_in_order(&mut site.machine.messages, PLAN, Some(sequence)));
        let authors = match plan.map(|plan| plan.map(|plan| plan.parts().0)) {
            Ok(Some(block)) if headers::find(block, AUTHORS).is_some() => {
                site.turn.budget.charge_bytes(16 * block.len());
                Some(Block::new(0).copy(block, |name| name == AUTHORS).finish())
            }
            Ok(_) => return Poll::Ready(()),
            Err(_) => None,
        };
        let kind = Kind { capability, authors };
        let shared = self.kinds.get(&kind).cloned().unwrap_or_else(|| {
            self.kind_bytes += kind.bytes();
            Arc::new(kind)
        });
        self.kinds.insert(Arc::clone(&shared));
        self.plans.insert(sequence, shared);
        Poll::Ready(())
    }

    fn count(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        while let Some((&sequence, kind)) = self.plans.range(self.next_counted..).next() {
            let account = &site.machine.birth.account;
            if ready!(site.machine.messages.get(sequence)).is_none() {
                self.forget(sequence);
            } else if kind.authors.as_ref().is_none_or(|it| stop_reason(it, account, site.turn).is_some()) {
                *self.counted.entry(kind.capability.clone()).or_default() += 1;
            }
            self.next_counted = sequence + 1;
            ready!(site.turn.budget.take(8));
        }
        self.stopped = std::mem::take(&mut self.counted);
        self.next_counted = 0;
        self.count_at = site.turn.clock.now + PAUSE_NANOS + self.plans.len() as u64 * PLAN_NANOS;
        Poll::Ready(())
    }

    fn forget(&mut self, sequence: u64) {
        // The other reference is that in `kinds`.
        if let Some(kind) = self.plans.remove(&sequence).filter(|kind| Arc::strong_count(kind) == 2) {
            self.kind_bytes -= kind.bytes();
            self.kinds.remove(&kind);
        }
    }
}
