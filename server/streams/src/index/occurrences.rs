//! The sequences of a subject's messages, in bounded memory: the newest are listed, and a range covers the
//! rest.

use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::collections::VecDeque;
use std::ops::Range;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub enum Occurrences {
    #[default]
    None,
    One(u64),
    Many(Box<Many>),
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Many {
    /// The number of messages that are older than the listed ones.
    older: u64,
    /// `start..end` contains the sequences of the older messages. Searches narrow the range.
    start: Cell<u64>,
    end: Cell<u64>,
    /// The sequences of the newest messages, in ascending order.
    listed: VecDeque<u64>,
}

/// Where to look for a subject's next message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Hint {
    /// The message has this sequence.
    At(u64),
    /// The range has to be scanned, and may hold no message of the subject.
    Within(Range<u64>),
}

impl Hint {
    pub fn range(self) -> Range<u64> {
        match self {
            Hint::At(sequence) => sequence..sequence + 1,
            Hint::Within(range) => range,
        }
    }
}

impl Many {
    /// The part of `start..end` that may hold unlisted messages.
    fn older_in(&self, start: u64, end: u64) -> Option<Hint> {
        let range = self.start.get().max(start)..self.end.get().min(end);
        (self.older > 0 && !range.is_empty()).then_some(Hint::Within(range))
    }

    /// The number of listed sequences below `sequence`.
    fn rank(&self, sequence: u64) -> usize {
        self.listed.partition_point(|&listed| listed < sequence)
    }
}

impl Occurrences {
    pub fn count(&self) -> u64 {
        match self {
            Occurrences::None => 0,
            Occurrences::One(_) => 1,
            Occurrences::Many(many) => many.older + many.listed.len() as u64,
        }
    }

    pub fn heap_bytes(&self) -> usize {
        if let Occurrences::Many(many) = self { size_of::<Many>() + 8 * many.listed.capacity() } else { 0 }
    }

    /// Adds a sequence above all others.
    #[inline]
    pub fn push(&mut self, sequence: u64, listed_max: usize) {
        match self {
            Occurrences::None => *self = Occurrences::One(sequence),
            Occurrences::One(only) => {
                *self =
                    Occurrences::Many(Box::new(Many { listed: [*only, sequence].into(), ..Many::default() }));
            }
            Occurrences::Many(many) => {
                if many.listed.len() >= listed_max
                    && let Some(oldest) = many.listed.pop_front()
                {
                    if many.older == 0 {
                        many.start.set(oldest);
                    }
                    many.end.set(oldest + 1);
                    many.older += 1;
                }
                many.listed.push_back(sequence);
            }
        }
    }

    /// Removes a sequence that was pushed.
    pub fn remove(&mut self, sequence: u64) {
        let Occurrences::Many(many) = self else {
            assert!(
                matches!(*self, Occurrences::One(only) if only == sequence),
                "the subject has the message"
            );
            *self = Occurrences::None;
            return;
        };
        if many.older_in(sequence, sequence + 1).is_some() {
            many.older -= 1;
            many.start.update(|start| start + u64::from(start == sequence));
        } else {
            assert_eq!(
                many.listed.remove(many.rank(sequence)),
                Some(sequence),
                "the subject has the message"
            );
        }
        if many.older == 0 && many.listed.len() <= 1 {
            *self = many.listed.front().map_or(Occurrences::None, |&only| Occurrences::One(only));
        }
    }

    /// Where to look for the first message at or after `start`. `None` if there is no such message.
    pub fn at_least(&self, start: u64) -> Option<Hint> {
        match self {
            Occurrences::None => None,
            Occurrences::One(only) => (*only >= start).then_some(Hint::At(*only)),
            Occurrences::Many(many) => {
                many.older_in(start, u64::MAX).or_else(|| Some(Hint::At(*many.listed.get(many.rank(start))?)))
            }
        }
    }

    /// Ascending ranges that together contain all messages.
    pub fn spans(&self) -> impl Iterator<Item = Range<u64>> {
        let from = |start| self.at_least(start).map(Hint::range);
        std::iter::successors(from(0), move |span| from(span.end))
    }

    /// Where to look for the last message before `end`. `None` if there is no such message.
    pub fn before(&self, end: u64) -> Option<Hint> {
        match self {
            Occurrences::None => None,
            Occurrences::One(only) => (*only < end).then_some(Hint::At(*only)),
            Occurrences::Many(many) => match many.rank(end) {
                0 => many.older_in(0, end),
                rank => Some(Hint::At(many.listed[rank - 1])),
            },
        }
    }

    /// Records that all of the subject's messages are within `range`.
    pub fn narrow(&self, range: Range<u64>) {
        if let Occurrences::Many(many) = self {
            many.start.update(|start| start.max(range.start));
            many.end.update(|end| end.min(range.end));
        }
    }
}
