//! What a turn may cost, and who waits for the next: a client pays for its own work, and nobody waits for all
//! that others have said.
//!
//! Work is counted in steps (`turn.rs`). A connection may spend so many in a turn, and all together so many;
//! an operation that is begun is finished. Who has spent more goes on a turn later for each time over, and
//! what it says meanwhile waits with its sender.

use crate::base::ids::{ConnectionId, Nanos};
use crate::budget::steps::{BRIEF_STEPS, TurnLength};
use crate::limits::Limits;
use std::collections::VecDeque;

/// See the module.
#[derive(Debug)]
pub struct TurnBudget {
    /// Steps that all operations of a turn may take together, and those of one connection; an operation more.
    turn_steps: i64,
    client_steps: i64,
    /// When the turn began that is going on: all its events are of one time.
    began: Nanos,
    /// Steps that are left of it.
    left: i64,
    /// A turn has a reserve for those who say little: its steps, what was left of them in which turn, and who
    /// is next in which.
    reserve_steps: i64,
    reserve: (Nanos, i64),
    brief: Option<(Nanos, ConnectionId)>,
    /// While the reserve is open, what a share of it is less than the usual one.
    withheld: i64,
    /// Who came when the turn was over, and has spent nothing too much.
    fresh: VecDeque<ConnectionId>,
    /// Who has spent more than its share.
    debtors: VecDeque<ConnectionId>,
    /// Who leaves and has more to give back.
    leaving: VecDeque<ConnectionId>,
    /// Turns that began with somebody waiting.
    turns: u64,
}

/// Of a turn those who come next get so much in any case, as one in so many steps.
const NEXT_OF_TURN: i64 = 4;

/// Once in so many turns those who have spent too much come first, or others could keep them waiting.
const DEBTORS_FIRST_EVERY: u64 = 4;

impl TurnBudget {
    pub fn new(limits: &Limits) -> TurnBudget {
        let (turn_steps, client_steps) = (limits.turn_steps.into(), limits.client_steps.into());
        let (fresh, debtors, leaving) = (VecDeque::new(), VecDeque::new(), VecDeque::new());
        TurnBudget {
            turn_steps,
            client_steps,
            began: Nanos(0),
            left: turn_steps,
            brief: None,
            withheld: 0,
            reserve_steps: turn_steps,
            reserve: (Nanos(0), 0),
            fresh,
            debtors,
            leaving,
            turns: 0,
        }
    }

    /// Holds for a turn that has not begun, and for shares of any.
    pub fn change_length(&mut self, length: TurnLength, limits: &Limits) {
        self.turn_steps = length.of_bulk(limits.turn_steps as usize) as i64;
        self.reserve_steps = length.of(limits.turn_steps as usize) as i64;
        self.client_steps = length.of_bulk(limits.client_steps as usize) as i64;
    }

    pub fn expect_brief(&mut self, now: Nanos, id: ConnectionId) {
        self.brief = Some((now, id));
    }

    /// Goes on with the reserve, if it is for that connection and any is left. Returns whether it does.
    pub fn open_reserve(&mut self, id: ConnectionId) -> bool {
        debug_assert!(self.is_spent(), "the reserve comes last");
        if self.brief.take() != Some((self.began, id)) {
            return false;
        }
        self.left = if self.reserve.0 == self.began { self.reserve.1 } else { self.reserve_steps };
        if !self.is_spent() {
            self.withheld = (self.client_steps - BRIEF_STEPS as i64).max(0);
            self.client_steps -= self.withheld;
        }
        !self.is_spent()
    }

    pub fn close_reserve(&mut self) {
        self.reserve = (self.began, std::mem::take(&mut self.left));
        self.client_steps += std::mem::take(&mut self.withheld);
    }

    /// What a connection owes that took so many steps beyond its share: the reserve makes nobody a debtor who
    /// would be none without it.
    pub fn debt(&self, overdrawn: i64) -> i64 {
        (overdrawn - self.withheld).max(0)
    }

    #[inline]
    fn begin(&mut self, now: Nanos) {
        (self.began, self.left) = (now, self.turn_steps);
    }

    /// A connection is heard in a later turn; after all others, if it owes.
    pub fn line_up(&mut self, id: ConnectionId, owes: bool) {
        let queue = if owes { &mut self.debtors } else { &mut self.fresh };
        queue.push_back(id);
    }

    /// Whether anything of the turn of that time is left. What is begun may take what one connection may.
    #[inline]
    pub fn has_left(&mut self, now: Nanos) -> bool {
        if self.began != now {
            self.begin(now);
        }
        !self.is_spent()
    }

    /// Who leaves goes on with that in a later turn.
    pub fn line_up_to_leave(&mut self, id: ConnectionId) {
        self.leaving.push_back(id);
    }

    /// Who is next to go on leaving.
    pub fn next_to_leave(&mut self) -> Option<ConnectionId> {
        self.leaving.pop_front()
    }

    /// All who have more to give back, in turn.
    pub fn leaving(&self) -> impl ExactSizeIterator<Item = ConnectionId> {
        self.leaving.iter().copied()
    }

    /// Steps that are left of the turn, and those it has in all.
    pub fn left_of(&self) -> (i64, i64) {
        (self.left, self.turn_steps)
    }

    /// A turn begins with those who wait. Returns how many owe nothing, and how many do.
    pub fn begin_with_waiting(&mut self, now: Nanos) -> (usize, usize) {
        self.begin(now);
        self.turns += 1;
        (self.fresh.len(), self.debtors.len())
    }

    /// Who owes, in turn.
    pub fn debtors(&self) -> impl Iterator<Item = ConnectionId> {
        self.debtors.iter().copied()
    }

    /// What one connection may take.
    #[inline]
    pub fn share(&self) -> i64 {
        self.client_steps
    }

    #[inline]
    pub fn spend(&mut self, steps: i64) {
        self.left -= steps;
    }

    /// Whoever comes next has a part of the turn in any case, whatever was done before.
    pub fn leave_a_part(&mut self) {
        self.left = self.left.max(self.turn_steps / NEXT_OF_TURN).max(1);
    }

    /// Other work than that of clients was done.
    pub fn spend_at(&mut self, now: Nanos, steps: i64) {
        self.has_left(now);
        self.spend(steps);
    }

    /// Whether somebody waits for the next turn.
    #[inline]
    pub fn is_behind(&self) -> bool {
        !self.fresh.is_empty() || !self.debtors.is_empty() || !self.leaving.is_empty()
    }

    /// Whether a turn's steps are spent.
    pub fn is_spent(&self) -> bool {
        self.left <= 0
    }

    /// Likewise, of the turn of that time, which may not have begun.
    pub fn is_spent_at(&self, now: Nanos) -> bool {
        self.began == now && self.is_spent()
    }

    /// Who waits, in turn: those who have spent too much come after those who have not, mostly.
    pub fn next(&mut self, fresh_left: &mut usize, debtors_left: &mut usize) -> Option<ConnectionId> {
        let debtors_first = self.turns.is_multiple_of(DEBTORS_FIRST_EVERY);
        let debtor = *fresh_left == 0 || (debtors_first && *debtors_left > 0);
        let (queue, left) =
            if debtor { (&mut self.debtors, debtors_left) } else { (&mut self.fresh, fresh_left) };
        *left = left.checked_sub(1)?;
        queue.pop_front()
    }

    /// Connections that wait, for the recount.
    pub fn waiting(&self) -> impl Iterator<Item = ConnectionId> {
        self.fresh.iter().chain(&self.debtors).copied()
    }
}
