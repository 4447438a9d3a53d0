//! The work budget of a turn, and the queues of deferred clients.
//!
//! Each connection has a budget of steps, and so has the whole turn. An operation that starts always
//! finishes. A client that overspends waits one turn per multiple of its budget, with its input deferred, so
//! that it cannot delay the others.

use crate::base::ids::{ConnectionId, Nanos};
use crate::budget::steps::{RESERVE_SHARE_STEPS, TurnLength};
use crate::limits::Limits;
use std::collections::VecDeque;

#[derive(Debug)]
pub struct TurnBudget {
    /// The budgets of the turn and of one connection. The last operation may exceed them.
    turn_steps: i64,
    client_steps: i64,
    /// The start of the current turn. All its events carry this time.
    began: Nanos,
    /// Remaining steps.
    left: i64,
    /// The reserve for small inputs: its size, its remainder in a given turn, and the connection that may use
    /// it next.
    reserve_steps: i64,
    reserve: (Nanos, i64),
    brief: Option<(Nanos, ConnectionId)>,
    /// The reduction of the client budget while the reserve is in use.
    withheld: i64,
    /// Deferred clients that are within their budget.
    fresh: VecDeque<ConnectionId>,
    /// Clients that are over budget.
    over_budget: VecDeque<ConnectionId>,
    /// Connections with unfinished teardown.
    leaving: VecDeque<ConnectionId>,
    /// The number of turns that started with deferred work.
    turns: u64,
}

/// At this interval, clients over budget go first so that they cannot starve.
const OVER_BUDGET_FIRST_EVERY: u64 = 4;

impl TurnBudget {
    pub fn new(limits: &Limits) -> TurnBudget {
        let (turn_steps, client_steps) = (limits.turn_steps.into(), limits.client_steps.into());
        let (fresh, over_budget, leaving) = (VecDeque::new(), VecDeque::new(), VecDeque::new());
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
            over_budget,
            leaving,
            turns: 0,
        }
    }

    /// The turn budget changes with the next turn, and the client budget at once.
    pub fn change_length(&mut self, length: TurnLength, limits: &Limits) {
        self.turn_steps = length.of_bulk(limits.turn_steps as usize) as i64;
        self.reserve_steps = length.of(limits.turn_steps as usize) as i64;
        self.client_steps = length.of_bulk(limits.client_steps as usize) as i64;
    }

    pub fn expect_brief(&mut self, now: Nanos, id: ConnectionId) {
        self.brief = Some((now, id));
    }

    /// Switches to the reserve if this connection may use it and some is left. Returns whether it did.
    pub fn open_reserve(&mut self, id: ConnectionId) -> bool {
        debug_assert!(self.is_spent(), "the budget is not spent");
        if self.brief.take() != Some((self.began, id)) {
            return false;
        }
        self.left = if self.reserve.0 == self.began { self.reserve.1 } else { self.reserve_steps };
        if !self.is_spent() {
            self.withheld = (self.client_steps - RESERVE_SHARE_STEPS as i64).max(0);
            self.client_steps -= self.withheld;
        }
        !self.is_spent()
    }

    pub fn close_reserve(&mut self) {
        self.reserve = (self.began, std::mem::take(&mut self.left));
        self.client_steps += std::mem::take(&mut self.withheld);
    }

    /// The debt for overspending, measured against the normal budget even while the reserve is in use.
    pub fn debt(&self, overspent: i64) -> i64 {
        (overspent - self.withheld).max(0)
    }

    #[inline]
    fn begin(&mut self, now: Nanos) {
        (self.began, self.left) = (now, self.turn_steps);
    }

    /// Queues a connection for a later turn, behind the others if it is over budget.
    pub fn schedule(&mut self, id: ConnectionId, is_over_budget: bool) {
        let queue = if is_over_budget { &mut self.over_budget } else { &mut self.fresh };
        queue.push_back(id);
    }

    /// Whether the turn at `now` has budget left. If so, a connection may use its full share.
    #[inline]
    pub fn has_left(&mut self, now: Nanos) -> bool {
        if self.began != now {
            self.begin(now);
        }
        !self.is_spent()
    }

    pub fn queue_teardown(&mut self, id: ConnectionId) {
        self.leaving.push_back(id);
    }

    pub fn next_teardown(&mut self) -> Option<ConnectionId> {
        self.leaving.pop_front()
    }

    pub fn leaving(&self) -> impl ExactSizeIterator<Item = ConnectionId> {
        self.leaving.iter().copied()
    }

    pub fn left(&self) -> i64 {
        self.left
    }

    /// The steps guaranteed to each kind of deferred work: input, teardown, large fan-outs and reloads.
    pub fn min_share(&self) -> i64 {
        (self.turn_steps / 4).max(1)
    }

    /// Starts a turn of deferred work. Returns the numbers of clients within and over budget.
    pub fn begin_with_waiting(&mut self, now: Nanos) -> (usize, usize) {
        self.begin(now);
        self.turns += 1;
        (self.fresh.len(), self.over_budget.len())
    }

    pub fn over_budget(&self) -> impl Iterator<Item = ConnectionId> {
        self.over_budget.iter().copied()
    }

    /// The budget of one connection.
    #[inline]
    pub fn share(&self) -> i64 {
        self.client_steps
    }

    #[inline]
    pub fn spend(&mut self, steps: i64) {
        self.left -= steps;
    }

    /// Restores the guaranteed fraction of the turn, regardless of earlier work.
    pub fn restore_min_share(&mut self) {
        self.left = self.left.max(self.min_share());
    }

    /// Charges work other than client input.
    pub fn spend_at(&mut self, now: Nanos, steps: i64) {
        self.has_left(now);
        self.spend(steps);
    }

    /// Whether any connection waits for a turn.
    #[inline]
    pub fn is_behind(&self) -> bool {
        !self.fresh.is_empty() || !self.over_budget.is_empty() || !self.leaving.is_empty()
    }

    pub fn is_spent(&self) -> bool {
        self.left <= 0
    }

    /// Whether the turn at `now` has started and spent its budget.
    pub fn is_spent_at(&self, now: Nanos) -> bool {
        self.began == now && self.is_spent()
    }

    /// The next deferred client. Those within budget usually go first.
    pub fn next(&mut self, fresh_left: &mut usize, over_budget_left: &mut usize) -> Option<ConnectionId> {
        let over_budget_first = self.turns.is_multiple_of(OVER_BUDGET_FIRST_EVERY);
        let is_over_budget = *fresh_left == 0 || (over_budget_first && *over_budget_left > 0);
        let (queue, left) = if is_over_budget {
            (&mut self.over_budget, over_budget_left)
        } else {
            (&mut self.fresh, fresh_left)
        };
        *left = left.checked_sub(1)?;
        queue.pop_front()
    }

    /// All queued clients, for verification.
    pub fn waiting(&self) -> impl Iterator<Item = ConnectionId> {
        self.fresh.iter().chain(&self.over_budget).copied()
    }
}
