//! Dead letters that are kept, so that they can be looked at, published anew, or thrown away.

use crate::base::ids::{ConnectionId, Nanos};
use crate::base::timestamp;
use crate::budget::step_check;
use crate::message::dead_letter_reason::DeadLetterReason;
use crate::message::retained::Task;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;

/// A message that was not delivered, and why.
#[derive(Debug)]
pub struct DeadLetter {
    pub death: DeadLetterReason,
    /// When it died.
    pub buried: Nanos,
    pub task: Box<Task>,
}

/// The letters of one shard by number, the oldest first. The oldest is forgotten where there is no room.
#[derive(Debug, Default)]
pub struct DeadLetters {
    kept: BTreeMap<u64, DeadLetter>,
    numbers: u64,
    bytes: usize,
}

/// Letters that wait until those who read them can be told, and who waits for that.
#[derive(Debug, Default)]
pub struct Unpublished {
    waiting: VecDeque<DeadLetter>,
    /// Memory of these, and of messages that have just died.
    bytes: usize,
    /// What they may take before a client that causes more of them waits.
    pub bytes_max: usize,
    /// Connections that made messages die.
    held_back: BTreeSet<ConnectionId>,
}

impl Unpublished {
    /// A message died: its letter comes.
    pub fn expect(&mut self, task: &Task) {
        self.bytes += task.weight();
    }

    pub fn push(&mut self, letter: DeadLetter) {
        self.waiting.push_back(letter);
        debug_assert!(self.waiting.len() > 1 || self.bytes > 0, "it was expected");
    }

    pub fn first(&self) -> Option<&DeadLetter> {
        self.waiting.front()
    }

    pub fn pop(&mut self) -> Option<DeadLetter> {
        self.waiting.pop_front()
    }

    /// It was published, or needs not be.
    pub fn done(&mut self, task: &Task) {
        assert!(task.weight() <= self.bytes, "it was expected");
        self.bytes -= task.weight();
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// A connection made a message die. Returns whether it is to be held back.
    pub fn hold_back(&mut self, connection: ConnectionId) -> bool {
        self.bytes > self.bytes_max && self.held_back.insert(connection)
    }

    /// Whoever goes on now that little waits.
    pub fn let_go(&mut self) -> BTreeSet<ConnectionId> {
        if self.bytes <= self.bytes_max / 2 { std::mem::take(&mut self.held_back) } else { BTreeSet::new() }
    }

    /// Whether groups, whose messages may take so much, may have more that could die.
    pub fn leave_room(&self, bytes_max: usize) -> bool {
        self.bytes <= self.bytes_max + bytes_max / 2
    }

    /// Recounts the bytes, between two events.
    pub fn check(&self) {
        let bytes = self.waiting.iter().map(|letter| letter.task.weight()).sum::<usize>();
        assert_eq!(self.bytes, bytes, "bytes of letters that are yet to be published");
        let waits = !self.held_back.is_empty();
        assert!(!waits || self.bytes > self.bytes_max / 2, "who waits for little goes on");
    }
}

/// One letter, told.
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
    /// Asked for only: the block of headers, and the payload behind it.
    pub contents: Option<(Vec<u8>, Vec<u8>)>,
}

impl DeadLetters {
    /// Keeps a letter within `bytes_max`. Returns how many were forgotten for it, itself included.
    pub fn keep(&mut self, letter: DeadLetter, bytes_max: usize) -> u64 {
        let needed = letter.task.weight();
        if needed > bytes_max {
            return 1;
        }
        let mut forgotten = 0;
        while self.bytes + needed > bytes_max
            && let Some((&oldest, _)) = self.kept.first_key_value()
        {
            self.take(oldest);
            forgotten += 1;
        }
        self.numbers += 1;
        self.bytes += needed;
        self.kept.insert(self.numbers, letter);
        assert!(self.bytes <= bytes_max, "what is kept is bounded");
        forgotten
    }

    pub fn get(&self, number: u64) -> Option<&DeadLetter> {
        self.kept.get(&number)
    }

    pub fn take(&mut self, number: u64) -> Option<DeadLetter> {
        step_check::did(2);
        let letter = self.kept.remove(&number)?;
        assert!(letter.task.weight() <= self.bytes, "it was counted when it was kept");
        self.bytes -= letter.task.weight();
        Some(letter)
    }

    /// Puts back what was taken.
    pub fn put_back(&mut self, number: u64, letter: DeadLetter) {
        debug_assert!(number <= self.numbers, "it was kept before");
        self.bytes += letter.task.weight();
        let other = self.kept.insert(number, letter);
        debug_assert!(other.is_none(), "a number is given once");
    }

    /// Recounts the bytes.
    pub fn check(&self) {
        let bytes = self.kept.values().map(|letter| letter.task.weight()).sum::<usize>();
        assert_eq!(self.bytes, bytes, "bytes of dead letters");
        assert!(self.kept.keys().all(|&number| number <= self.numbers), "numbers are counted up");
    }

    /// The first of these that is there.
    pub fn first_of(&self, numbers: RangeInclusive<u64>) -> Option<u64> {
        self.kept.range(numbers).next().map(|(&number, _)| number)
    }

    /// Letters that were ever kept: the number of the last.
    pub fn last(&self) -> u64 {
        self.numbers
    }

    pub fn count(&self) -> usize {
        self.kept.len()
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Up to `most` letters from number `from` on.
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
                reason: letter.death.name(),
                class: letter.death.class(task.overload),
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
