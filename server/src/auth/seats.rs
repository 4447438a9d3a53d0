//! Counts the connections of accounts that a configuration file limits.

use super::output::Output;
use ringbolt_shard::control::{ControlCommand, Seat};
use ringbolt_shard::{AccountId, Nanos, PublisherId};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct Seats {
    held: BTreeMap<PublisherId, Seat>,
    /// By account and whether they are leaf nodes, oldest first.
    holders: BTreeMap<(AccountId, bool), BTreeSet<(Nanos, PublisherId)>>,
}

impl Seats {
    /// Replaces a connection's seat. A login to a full account is refused. After a reload every connection
    /// claims its seat again, and the newest ones above the limit lose theirs.
    pub fn claim(&mut self, at: PublisherId, seat: Option<Seat>, is_login: bool) -> Vec<Output> {
        let answer = |to: PublisherId, is_granted| {
            Output::To(to.shard, ControlCommand::Seat(to.connection, is_granted))
        };
        self.release(at);
        let Some(seat) = seat else { return Vec::new() };
        let (holders, limit) =
            (self.holders.entry((seat.account, seat.is_leaf)).or_default(), seat.limit as usize);
        if is_login && holders.len() >= limit {
            return vec![answer(at, false)];
        }
        holders.insert((seat.opened_at, at));
        self.held.insert(at, seat);
        let mut answers = Vec::from_iter(is_login.then(|| answer(at, true)));
        while holders.len() > limit
            && let Some((_, newest)) = holders.pop_last()
        {
            self.held.remove(&newest);
            answers.push(answer(newest, false));
        }
        answers
    }

    fn release(&mut self, at: PublisherId) {
        if let Some(seat) = self.held.remove(&at) {
            self.holders.entry((seat.account, seat.is_leaf)).or_default().remove(&(seat.opened_at, at));
        }
    }
}
