//! The unanswered calls of one shard's connections, by reply subject, inbox, caller and age.
//!
//! Time is counted in ticks, so that a shard that was paused reads its input before it fails a call.

use crate::base::ids::{AccountId, ConnectionId};
use crate::budget::memory_accounting::may_have;
use crate::registry::notes::{Asker, Choice, Loss};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;

/// Limit on calls with the same reply subject and correlation id, all of which a reply examines.
const ALIKE_MAX: usize = 64;
/// Memory of a call with its indexes and the engine's count, excluding its texts.
const CALL_BYTES: usize = 768;

#[derive(Debug)]
pub struct Followed {
    pub asker: Asker,
    pub reply: Rc<str>,
    pub choice: Choice,
    /// The inbox had a presence marker when the call was sent.
    pub is_marked: bool,
    /// The shard holds interest in the reply subject.
    pub is_watched: bool,
    /// The tick at which the call is forgotten.
    pub until: u64,
}

impl Followed {
    fn bytes(&self) -> usize {
        let Choice { subject, callee, .. } = &self.choice;
        let names = callee.account.len() + callee.inbox.len() + callee.id.len();
        CALL_BYTES + subject.len() + 3 * (self.reply.len() + names)
    }

    fn reply_key(&self, number: u64) -> (AccountId, Rc<str>, u64, u64) {
        (self.asker.account, Rc::clone(&self.reply), self.asker.correlation_id, number)
    }

    fn inbox_key(&self, number: u64) -> (AccountId, Rc<str>, u64) {
        (self.asker.account, self.choice.callee.inbox.as_str().into(), number)
    }
}

/// A piece of timer work.
#[derive(Debug)]
pub enum Due {
    TooOld(u64),
    Lost(u64, Loss),
    /// A loss has no further calls.
    Settled,
}

#[derive(Default, Debug)]
pub struct Calls {
    pub ticks: u64,
    /// The message being published answers no call: it is the registry's own, or was counted before.
    pub ignores_replies: bool,
    all: BTreeMap<u64, Followed>,
    next_number: u64,
    /// Account, reply subject, correlation id and number.
    by_reply: BTreeSet<(AccountId, Rc<str>, u64, u64)>,
    by_inbox: BTreeSet<(AccountId, Rc<str>, u64)>,
    by_caller: BTreeSet<(ConnectionId, u64)>,
    by_age: BTreeSet<(u64, u64)>,
    /// The numbers of the calls to an inbox that fail at a tick, unless they are answered first.
    losses: BTreeMap<(u64, AccountId, Rc<str>, Loss), Range<u64>>,
    caller_bytes: BTreeMap<ConnectionId, usize>,
    bytes: usize,
}

impl Calls {
    pub fn count(&self) -> usize {
        self.all.len()
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn get(&self, number: u64) -> &Followed {
        &self.all[&number]
    }

    /// Returns the call's number, or `None` at a limit.
    pub fn insert(&mut self, call: Followed, bytes_max: usize) -> Option<u64> {
        let (caller, bytes, number) = (call.asker.client.connection, call.bytes(), self.next_number);
        let own = self.caller_bytes.get(&caller).copied().unwrap_or(0);
        let alike = self.by_reply.range(call.reply_key(0)..call.reply_key(u64::MAX)).count();
        if alike >= ALIKE_MAX || !may_have(own, bytes, self.bytes, bytes_max) {
            return None;
        }
        self.next_number += 1;
        self.bytes += bytes;
        self.caller_bytes.insert(caller, own + bytes);
        self.by_reply.insert(call.reply_key(number));
        self.by_inbox.insert(call.inbox_key(number));
        self.by_caller.insert((caller, number));
        self.by_age.insert((call.until, number));
        self.all.insert(number, call);
        Some(number)
    }

    pub fn remove(&mut self, number: u64) -> Option<Followed> {
        let call = self.all.remove(&number)?;
        let (caller, bytes) = (call.asker.client.connection, call.bytes());
        self.bytes -= bytes;
        match self.caller_bytes[&caller] - bytes {
            0 => self.caller_bytes.remove(&caller),
            left => self.caller_bytes.insert(caller, left),
        };
        self.by_reply.remove(&call.reply_key(number));
        self.by_inbox.remove(&call.inbox_key(number));
        self.by_caller.remove(&(caller, number));
        self.by_age.remove(&(call.until, number));
        Some(call)
    }

    /// The calls that a reply may answer. It does not name its sender, so if several calls fit, it counts for
    /// the oldest to each inbox: a failure may then be missed, but none is reported wrongly.
    pub fn answered_by(&self, account: AccountId, subject: &str, correlation_id: u64) -> Vec<u64> {
        if self.all.is_empty() || self.ignores_replies {
            return Vec::new();
        }
        let subject = Rc::<str>::from(subject);
        let key = |id, number| (account, Rc::clone(&subject), id, number);
        let with_ids = |first, last| self.by_reply.range(key(first, 0)..key(last, u64::MAX));
        let mut fitting = with_ids(correlation_id, correlation_id);
        if fitting.clone().next().is_none() {
            // A NATS agent need not repeat the id, and a call without one takes any reply.
            fitting = with_ids(0, if correlation_id == 0 { u64::MAX } else { 0 });
        }
        let (numbers, mut inboxes) = (fitting.take(ALIKE_MAX).map(|key| key.3), BTreeSet::new());
        numbers.filter(|number| inboxes.insert(&self.all[number].choice.callee.inbox)).collect()
    }

    pub fn first_of(&self, caller: ConnectionId) -> Option<u64> {
        self.by_caller.range((caller, 0)..(caller, u64::MAX)).next().map(|&(_, number)| number)
    }

    /// Schedules the failure of the current calls to an inbox.
    pub fn lose(&mut self, account: AccountId, inbox: &str, loss: Loss, after_ticks: u64) {
        let (inbox, numbers) = (Rc::<str>::from(inbox), 0..self.next_number);
        if first_to(&self.by_inbox, account, &inbox, &numbers).is_some() {
            self.losses.insert((self.ticks + after_ticks, account, inbox, loss), numbers);
        }
    }

    /// The caller must remove a call that is too old.
    pub fn next_due(&mut self) -> Option<Due> {
        if let Some(&(_, number)) = self.by_age.first().filter(|(until, _)| *until <= self.ticks) {
            return Some(Due::TooOld(number));
        }
        let mut entry = self.losses.first_entry().filter(|entry| entry.key().0 <= self.ticks)?;
        let (_, account, inbox, loss) = entry.key().clone();
        let Some(number) = first_to(&self.by_inbox, account, &inbox, entry.get()) else {
            entry.remove();
            return Some(Due::Settled);
        };
        entry.get_mut().start = number + 1;
        Some(Due::Lost(number, loss))
    }

    /// Verifies the running totals and indexes by recounting.
    pub fn check(&self) {
        let indexed = [self.by_reply.len(), self.by_inbox.len(), self.by_caller.len(), self.by_age.len()];
        assert_eq!(indexed, [self.all.len(); 4], "every call is in every index");
        assert_eq!(self.bytes, self.all.values().map(Followed::bytes).sum::<usize>(), "memory of calls");
        assert_eq!(self.bytes, self.caller_bytes.values().sum::<usize>(), "memory by caller");
    }
}

fn first_to(
    by_inbox: &BTreeSet<(AccountId, Rc<str>, u64)>,
    account: AccountId,
    inbox: &Rc<str>,
    numbers: &Range<u64>,
) -> Option<u64> {
    let key = |number| (account, Rc::clone(inbox), number);
    by_inbox.range(key(numbers.start)..key(numbers.end)).next().map(|key| key.2)
}
