//! Orders a durable group's waiting messages by priority and deadline.

use super::progress::Progress;
use crate::base::budget::Budget;
use crate::context::turn::Turn;
use crate::index::messages::{Messages, Unread};
use crate::index::page::HAS_HEADERS;
use crate::index::sequences::Sequences;
use jiff::Timestamp;
use ringbolt_protocol::command::Priority;
use ringbolt_protocol::headers::ServerHeaders;
use std::collections::BTreeSet;
use std::task::{Poll, ready};

/// How the deliver subjects of durable groups begin.
pub const GROUPS: &str = "$GROUP.";

const PRIORITIES: [Priority; 5] =
    [Priority::Critical, Priority::High, Priority::Normal, Priority::Low, Priority::Background];
pub const PLAIN: Urgency = Urgency { lane: 2, deadline: None };
/// Entries of settled messages are skipped. The lanes are rebuilt when they outnumber the others by this.
const STALE_MAX: usize = 1024;
const DEADLINE_BYTES: usize = 40;
/// The credit that one delivery costs.
const WHOLE_SHARE: u32 = 1000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Urgency {
    pub lane: usize,
    pub deadline: Option<u64>,
}

#[derive(Debug, Default)]
pub struct Lane {
    pub by_deadline: BTreeSet<(u64, u64)>,
    others: Sequences,
}

#[derive(Debug, Default)]
pub struct Lanes {
    pub parked: [Lane; 5],
    /// The deadlines and sequences of delivered messages.
    pub in_flight: BTreeSet<(u64, u64)>,
    /// What each waiting lane has earned towards its minimum share.
    credits: [u32; 5],
    /// Open messages from this sequence on are not indexed yet.
    indexed: u64,
    pub scanned: u64,
    /// The message up to which the backlog is being parked.
    pub found: Option<(u64, Urgency)>,
    /// The last choice, and the credits once it is delivered.
    chosen: Option<(u64, Urgency, [u32; 5])>,
    /// When the next deadline passes, by the monotonic clock.
    pub due: Option<u64>,
}

/// A time without an offset is UTC, as elsewhere in the server.
fn parse_deadline(text: &[u8]) -> Option<u64> {
    let text = str::from_utf8(text).ok()?;
    let time: Timestamp = text.parse().or_else(|_| format!("{text}Z").parse()).ok()?;
    time.as_nanosecond().try_into().ok()
}

pub fn urgency_of(sequence: u64, messages: &mut Messages, budget: &mut Budget) -> Poll<Urgency> {
    budget.charge(2);
    if ready!(messages.get(sequence)).is_none_or(|entry| entry.flags & HAS_HEADERS == 0) {
        return Poll::Ready(PLAIN);
    }
    let block = match messages.read(sequence, true) {
        Ok(message) => message.parts().0,
        Err(Unread::Cold) => return Poll::Pending,
        Err(_) => return Poll::Ready(PLAIN),
    };
    budget.charge(2 + block.len() / 32);
    let headers = ServerHeaders::read(block);
    let lane = PRIORITIES.iter().position(|&own| own == headers.flags.priority()).unwrap_or(PLAIN.lane);
    Poll::Ready(Urgency { lane, deadline: headers.deadline.and_then(parse_deadline) })
}

impl Lane {
    fn first(&self, unix: u64) -> Option<(u64, Option<u64>)> {
        let urgent = self.by_deadline.range((unix + 1, 0)..).next();
        urgent
            .map(|&(end, sequence)| (sequence, Some(end)))
            .or_else(|| Some((self.others.at_least(0)?, None)))
    }

    pub fn insert(&mut self, sequence: u64, deadline: Option<u64>) {
        match deadline {
            Some(deadline) => _ = self.by_deadline.insert((deadline, sequence)),
            None => self.others.insert(sequence),
        }
    }

    fn remove(&mut self, sequence: u64, deadline: Option<u64>) {
        match deadline {
            Some(deadline) => self.by_deadline.remove(&(deadline, sequence)),
            None => self.others.remove(sequence),
        };
    }
}

impl Lanes {
    #[inline(never)]
    pub fn bytes(&self) -> usize {
        let bytes = |lane: &Lane| lane.by_deadline.len() * DEADLINE_BYTES + lane.others.heap_bytes();
        let parked: usize = self.parked.iter().map(bytes).sum();
        size_of::<Lanes>() + self.in_flight.len() * DEADLINE_BYTES + parked
    }

    /// The next message to deliver. `unparked` is the first of the backlog, which is in the normal lane.
    #[inline(never)]
    pub fn choose(
        &mut self,
        unparked: Option<u64>,
        progress: &Progress,
        turn: &mut Turn<'_>,
    ) -> Poll<Option<u64>> {
        if progress.exhausted.count() == 0 {
            return Poll::Ready(unparked);
        }
        let unix = turn.expiry_time();
        for lane in &mut self.parked {
            while let Some((gone, deadline)) =
                lane.first(unix).filter(|first| !progress.exhausted.contains(first.0))
            {
                lane.remove(gone, deadline);
                ready!(turn.budget.take(2));
            }
        }
        let mut heads = self.parked.each_ref().map(|lane| lane.first(unix));
        heads[PLAIN.lane] = heads[PLAIN.lane].or(unparked.map(|sequence| (sequence, None)));
        let mut waiting = heads.iter().enumerate().filter_map(|(lane, head)| Some((lane, (*head)?)));
        let overdue = waiting.clone().find(|&(lane, _)| self.credits[lane] >= WHOLE_SHARE);
        let shares = turn.host.lane_shares();
        self.chosen = overdue.or(waiting.next()).map(|(lane, (sequence, deadline))| {
            let credits = std::array::from_fn(|own| {
                let kept = self.credits[own].saturating_sub(if own == lane { WHOLE_SHARE } else { 0 });
                heads[own].map_or(0, |_| kept + u32::from(shares[own]))
            });
            (sequence, Urgency { lane, deadline }, credits)
        });
        Poll::Ready(self.chosen.map(|chosen| chosen.0))
    }

    #[inline(never)]
    pub fn delivered(&mut self, sequence: u64) {
        if let Some((_, urgency, credits)) = self.chosen.take().filter(|chosen| chosen.0 == sequence) {
            self.parked[urgency.lane].remove(sequence, urgency.deadline);
            self.in_flight.extend(urgency.deadline.map(|deadline| (deadline, sequence)));
            self.credits = credits;
        }
    }

    pub fn index(&mut self, progress: &Progress, messages: &mut Messages, budget: &mut Budget) -> Poll<()> {
        let entries = self.parked.iter().map(|lane| lane.by_deadline.len() + lane.others.count() as usize);
        let open = progress.pending.len() + progress.exhausted.count() as usize;
        if entries.sum::<usize>() + self.in_flight.len() > 2 * open + STALE_MAX {
            (self.parked, self.in_flight, self.indexed) = Default::default();
        }
        while self.indexed < u64::MAX {
            let pending = progress.pending.range(self.indexed..).next().map(|(&sequence, _)| sequence);
            let next = pending.into_iter().chain(progress.exhausted.at_least(self.indexed)).min();
            let Some(sequence) = next else { break };
            ready!(budget.take(2));
            let Urgency { lane, deadline } = ready!(urgency_of(sequence, messages, budget));
            if next == pending {
                self.in_flight.extend(deadline.map(|deadline| (deadline, sequence)));
            } else {
                self.parked[lane].insert(sequence, deadline);
            }
            self.indexed = sequence + 1;
        }
        self.indexed = u64::MAX;
        Poll::Ready(())
    }
}
