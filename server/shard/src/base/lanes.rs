//! The five priority lanes and their scheduler.
//!
//! Higher priority goes first, but each backlogged lane has a minimum share. A lane earns credit from every
//! byte served while it waits, and goes first once the credit covers its next item. While `n` bytes are
//! served, a continuously backlogged lane gets its share of `n`, less [`SLACK_HEADS`] times the largest item
//! at the head of any lane.

pub use crate::limits::LANES;
use crate::limits::Shares;
use ringbolt_protocol::command::{Flags, Priority};

/// How many items a lane may lag its share: one of its own, and one for each other lane that was due.
pub const SLACK_HEADS: u64 = LANES as u64;

/// Lanes in descending priority.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[repr(u8)]
pub enum Lane {
    Critical,
    High,
    Normal,
    Low,
    Background,
}

impl Lane {
    pub const ALL: [Lane; LANES] = [Lane::Critical, Lane::High, Lane::Normal, Lane::Low, Lane::Background];

    /// Indexed by the priority bits of a message's flags.
    const BY_NUMBER: [Lane; 8] = {
        let mut lanes = [Lane::Normal; 8];
        lanes[Priority::Critical as usize] = Lane::Critical;
        lanes[Priority::High as usize] = Lane::High;
        lanes[Priority::Low as usize] = Lane::Low;
        lanes[Priority::Background as usize] = Lane::Background;
        lanes
    };

    #[inline]
    pub fn of(flags: Flags) -> Lane {
        Lane::BY_NUMBER[usize::from(flags.0 & 7)]
    }
}

const _: () = assert!(Lane::Critical as usize == 0 && Lane::Background as usize == LANES - 1);
const _: () = assert!(Lane::BY_NUMBER[Priority::Normal as usize] as u8 == Lane::Normal as u8);
// Unassigned priority values map to the normal lane.
const _: () = assert!(Lane::BY_NUMBER[7] as u8 == Lane::Normal as u8);
const _: () = assert!(Shares::SUM_MAX <= 1000, "shares exceed 100 %");

/// Checks the share guarantee by tracking how far each backlogged lane lags.
#[derive(Clone, Copy, Default, Debug)]
pub struct ShareCheck {
    /// Bytes guaranteed minus bytes served, in thousandths, and the minimum of that so far.
    behind: [(i64, i64); LANES],
    largest: i64,
}

impl ShareCheck {
    /// Records that `bytes` were served from a lane, and returns whether the guarantee holds. `heads` are the
    /// head sizes before; `waits` marks the lanes that are backlogged after.
    pub fn served(
        &mut self,
        lane: Lane,
        bytes: usize,
        (heads, waits): ([usize; LANES], [bool; LANES]),
        shares: Shares,
    ) -> bool {
        // A lane's wait grows with the size of its next item.
        self.largest =
            heads.into_iter().chain([bytes]).map(|bytes| bytes as i64).fold(self.largest, i64::max);
        for place in 0..LANES {
            let (behind, least) = &mut self.behind[place];
            if heads[place] == 0 || !waits[place] {
                (*behind, *least) = (0, 0);
                continue;
            }
            *behind += i64::from(shares.0[place]) * bytes as i64;
            *behind -= if place == lane as usize { 1000 * bytes as i64 } else { 0 };
            *least = (*least).min(*behind);
        }
        let most = self.behind.iter().map(|(behind, least)| behind - least).max().unwrap_or(0);
        most <= 1000 * SLACK_HEADS as i64 * self.largest
    }
}

/// Credit of the lanes, in thousandths of bytes.
#[derive(Clone, Copy, Default, Debug)]
pub struct Scheduler {
    credit: [u64; LANES],
}

impl Scheduler {
    /// The lane to serve, given the size of each lane's next item (0 if empty).
    pub fn next(&self, heads: &[usize; LANES]) -> Option<Lane> {
        let waits = |lane: &Lane| heads[*lane as usize] > 0;
        let due = |lane: &Lane| self.credit[*lane as usize] >= 1000 * heads[*lane as usize] as u64;
        let overdue = Lane::ALL.into_iter().filter(waits).filter(due);
        let next = overdue.max_by_key(|&lane| self.credit[lane as usize]);
        let next = next.or_else(|| Lane::ALL.into_iter().find(waits));
        debug_assert!(next.is_some() || heads.iter().all(|&head| head == 0), "a backlog was not served");
        next
    }

    /// Accounts for `bytes` served from a lane. `waits` marks the lanes that are still backlogged.
    pub fn served(&mut self, lane: Lane, bytes: usize, waits: [bool; LANES], shares: Shares) {
        debug_assert!(bytes > 0, "the size must not be zero");
        for (place, credit) in self.credit.iter_mut().enumerate() {
            if place == lane as usize {
                // Service beyond the share does not create debt.
                *credit = credit.saturating_sub(1000 * bytes as u64);
            }
            *credit = if waits[place] { *credit + u64::from(shares.0[place]) * bytes as u64 } else { 0 };
        }
    }
}
