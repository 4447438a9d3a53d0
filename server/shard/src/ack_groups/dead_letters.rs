//! The in-memory store of dead letters, for listing, replay and purging.

use crate::base::ids::{AccountId, ConnectionId, Nanos};
use crate::base::timestamp;
use crate::budget::step_check;
use crate::message::HeaderOptions;
use crate::message::dead_letter_reason::DeadLetterReason;
use crate::message::retained::{Onward, Task};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;

/// A message that was not delivered, and why.
#[derive(Debug)]
pub struct DeadLetter {
    pub reason: DeadLetterReason,
    /// When the message became a dead letter.
    pub buried: Nanos,
    pub task: Box<Task>,
}

impl DeadLetter {
    /// Whether a group has confirmed the job, and its publisher has not asked for it to expire.
    fn is_confirmed(&self) -> bool {
        let was_in_a_group = self.reason != DeadLetterReason::Unroutable || self.task.onward != Onward::No;
        was_in_a_group
            && self.reason != DeadLetterReason::Expired
            && HeaderOptions::read(self.task.parts().0, 0).confirm.is_some()
    }
}

/// A shard's dead letters by number. At the limit, the account that uses the most memory loses its oldest
/// unroutable message or, if it has none, its oldest failed job.
///
/// A confirmed job is never dropped. It stays outside that limit, and keeps the room that it had in its
/// group.
#[derive(Debug, Default)]
pub struct DeadLetters {
    kept: BTreeMap<u64, DeadLetter>,
    numbers: u64,
    bytes: usize,
    /// The part of those that confirmed jobs take, in all and by account.
    confirmed_bytes: usize,
    confirmed: BTreeMap<AccountId, usize>,
    /// The other dead letters.
    shares: BTreeMap<AccountId, Share>,
    /// The accounts in `shares`, by their bytes.
    by_size: BTreeSet<(usize, AccountId)>,
}

/// One account's dead letters.
#[derive(Debug, Default)]
struct Share {
    bytes: usize,
    unroutable: BTreeSet<u64>,
    failed: BTreeSet<u64>,
}

impl Share {
    fn numbers(&mut self, reason: DeadLetterReason) -> &mut BTreeSet<u64> {
        if reason == DeadLetterReason::Unroutable { &mut self.unroutable } else { &mut self.failed }
    }
}

/// Dead letters that wait to be published, and the clients paused because of them.
#[derive(Debug, Default)]
pub struct Unpublished {
    waiting: VecDeque<DeadLetter>,
    /// Memory of the queue, including messages that are about to enter it.
    bytes: usize,
    /// The size above which clients that cause dead letters are paused.
    pub bytes_max: usize,
    paused: BTreeSet<ConnectionId>,
}

impl Unpublished {
    /// Accounts for a message that is about to become a dead letter.
    pub fn expect(&mut self, task: &Task) {
        self.bytes += task.weight();
    }

    pub fn push(&mut self, letter: DeadLetter) {
        self.waiting.push_back(letter);
        debug_assert!(self.waiting.len() > 1 || self.bytes > 0, "accounting underflow");
    }

    pub fn first(&self) -> Option<&DeadLetter> {
        self.waiting.front()
    }

    pub fn pop(&mut self) -> Option<DeadLetter> {
        self.waiting.pop_front()
    }

    /// Releases the accounting for a published or discarded dead letter.
    pub fn done(&mut self, task: &Task) {
        assert!(task.weight() <= self.bytes, "accounting underflow");
        self.bytes -= task.weight();
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether to pause a connection that caused a dead letter.
    pub fn pause(&mut self, connection: ConnectionId) -> bool {
        self.bytes > self.bytes_max && self.paused.insert(connection)
    }

    /// Takes the connections to resume, if the queue is short enough.
    pub fn resume(&mut self) -> BTreeSet<ConnectionId> {
        if self.bytes <= self.bytes_max / 2 { std::mem::take(&mut self.paused) } else { BTreeSet::new() }
    }

    /// Whether ack groups with this memory limit may accept more messages, which could also fail.
    pub fn leave_room(&self, bytes_max: usize) -> bool {
        self.bytes <= self.bytes_max + bytes_max / 2
    }

    /// Verifies the totals. Valid only between events.
    pub fn check(&self) {
        let bytes = self.waiting.iter().map(|letter| letter.task.weight()).sum::<usize>();
        assert_eq!(self.bytes, bytes, "bytes of unpublished dead letters");
        let waits = !self.paused.is_empty();
        assert!(!waits || self.bytes > self.bytes_max / 2, "clients were not resumed");
    }
}

/// A dead letter as shown by the admin API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetterReport {
    pub number: u64,
    pub reason: &'static str,
    pub class: &'static str,
    pub subject: String,
    pub account: u16,
    pub deliveries: u16,
    /// RFC 3339.
    pub accepted: String,
    pub delivered: Option<String>,
    pub buried: String,
    pub error: Option<String>,
    pub reply: Option<String>,
    /// Length of headers and payload.
    pub bytes: usize,
    /// The header block and the body, if requested.
    pub contents: Option<(Vec<u8>, Vec<u8>)>,
}

impl DeadLetters {
    /// Stores a dead letter within `bytes_max`. Returns the number evicted, which may include this one.
    pub fn keep(&mut self, letter: DeadLetter, bytes_max: usize) -> u64 {
        if letter.task.weight() > bytes_max && !letter.is_confirmed() {
            return 1;
        }
        self.numbers += 1;
        self.put_back(self.numbers, letter);
        let mut forgotten = 0;
        while self.bytes - self.confirmed_bytes > bytes_max {
            let &(_, largest) = self.by_size.last().expect("an account has dead letters");
            let share = &self.shares[&largest];
            let &number = share.unroutable.first().or(share.failed.first()).expect("a share is not empty");
            self.take(number);
            forgotten += 1;
        }
        forgotten
    }

    fn change_share(&mut self, account: AccountId, change: impl FnOnce(&mut Share)) {
        let share = self.shares.entry(account).or_default();
        self.by_size.remove(&(share.bytes, account));
        change(share);
        if share.bytes == 0 {
            self.shares.remove(&account);
        } else {
            self.by_size.insert((share.bytes, account));
        }
    }

    pub fn get(&self, number: u64) -> Option<&DeadLetter> {
        self.kept.get(&number)
    }

    pub fn take(&mut self, number: u64) -> Option<DeadLetter> {
        step_check::record(2);
        let letter = self.kept.remove(&number)?;
        assert!(letter.task.weight() <= self.bytes, "accounting underflow");
        self.bytes -= letter.task.weight();
        if letter.is_confirmed() {
            self.confirmed_bytes -= letter.task.weight();
            *self.confirmed.entry(letter.task.account).or_default() -= letter.task.weight();
        } else {
            self.change_share(letter.task.account, |share| {
                share.bytes -= letter.task.weight();
                share.numbers(letter.reason).remove(&number);
            });
        }
        Some(letter)
    }

    /// Restores a dead letter that was taken.
    pub fn put_back(&mut self, number: u64, letter: DeadLetter) {
        debug_assert!(number <= self.numbers, "the number was not issued");
        self.bytes += letter.task.weight();
        if letter.is_confirmed() {
            self.confirmed_bytes += letter.task.weight();
            *self.confirmed.entry(letter.task.account).or_default() += letter.task.weight();
        } else {
            self.change_share(letter.task.account, |share| {
                share.bytes += letter.task.weight();
                share.numbers(letter.reason).insert(number);
            });
        }
        let other = self.kept.insert(number, letter);
        debug_assert!(other.is_none(), "duplicate id");
    }

    /// Verifies the running totals and indexes by recounting.
    pub fn check(&self) {
        let bytes = self.kept.values().map(|letter| letter.task.weight()).sum::<usize>();
        assert_eq!(self.bytes, bytes, "bytes of dead letters");
        assert!(self.kept.keys().all(|&number| number <= self.numbers), "the number was not issued");
        let confirmed = self.kept.values().filter(|letter| letter.is_confirmed());
        let bytes = confirmed.clone().map(|letter| letter.task.weight()).sum::<usize>();
        assert_eq!(
            [self.confirmed_bytes, self.confirmed.values().sum()],
            [bytes; 2],
            "bytes of confirmed jobs"
        );
        let mut count = confirmed.count();
        for (&account, share) in &self.shares {
            let numbers = share.unroutable.iter().chain(&share.failed);
            let bytes = numbers.map(|number| self.kept[number].task.weight()).sum::<usize>();
            assert_eq!(share.bytes, bytes, "bytes of an account's dead letters");
            assert!(self.by_size.contains(&(bytes, account)), "the account is not ranked");
            count += share.unroutable.len() + share.failed.len();
        }
        assert_eq!((count, self.by_size.len()), (self.kept.len(), self.shares.len()), "index entries");
    }

    /// The first stored number in a range.
    pub fn first_of(&self, numbers: RangeInclusive<u64>) -> Option<u64> {
        self.kept.range(numbers).next().map(|(&number, _)| number)
    }

    /// The last number issued.
    pub fn last(&self) -> u64 {
        self.numbers
    }

    pub fn count(&self) -> usize {
        self.kept.len()
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The bytes that count towards `work_bytes_max`.
    pub fn confirmed_bytes(&self) -> usize {
        self.confirmed_bytes
    }

    pub fn confirmed_bytes_of(&self, account: AccountId) -> usize {
        self.confirmed.get(&account).copied().unwrap_or(0)
    }

    /// Lists up to `most` dead letters starting at number `from`, optionally with their contents.
    pub fn report(
        &self,
        from: u64,
        most: usize,
        contents: bool,
        unix_epoch_nanos: u64,
    ) -> Vec<DeadLetterReport> {
        let time = |at: Nanos| timestamp::text(unix_epoch_nanos.saturating_add(at.0));
        let told = |(&number, letter): (&u64, &DeadLetter)| {
            let task = &letter.task;
            let (block, payload) = task.parts();
            DeadLetterReport {
                number,
                reason: letter.reason.name(),
                class: letter.reason.class(task.overload),
                subject: task.subject.to_string(),
                account: task.account.0,
                deliveries: task.attempts,
                accepted: time(task.accepted),
                delivered: (task.attempts > 0).then(|| time(task.delivered)),
                buried: time(letter.buried),
                error: task.error.as_deref().map(str::to_owned),
                reply: task.reply.as_deref().map(|reply| String::from_utf8_lossy(reply).into_owned()),
                bytes: task.payload.len(),
                contents: contents.then(|| (block.to_vec(), payload.to_vec())),
            }
        };
        self.kept.range(from..).take(most).map(told).collect()
    }
}
