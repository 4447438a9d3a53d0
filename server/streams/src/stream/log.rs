//! The seam between ordering and applying. Commands are proposed, gathered into entries, and applied once
//! their entry is committed: by a flush, or at once for a stream in memory.

use crate::host::Reply;
use crate::machine::command::{self, Command};
use crate::store::frame;
use std::collections::VecDeque;

/// Who is told the outcome of a command.
#[derive(Debug)]
pub enum Waiter {
    Nobody,
    Publisher(Reply),
    Copier(u64),
    Acknowledger(Reply),
    Caller,
}

impl Waiter {
    fn bytes(&self) -> usize {
        let own = if let Waiter::Publisher(reply) | Waiter::Acknowledger(reply) = self {
            reply.subject.len()
        } else {
            0
        };
        size_of::<Waiter>() + own
    }

    pub fn adds_message(&self) -> bool {
        matches!(self, Waiter::Publisher(_) | Waiter::Copier(_))
    }
}

/// What commits an entry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Need {
    #[default]
    Write,
    /// A sync, unless the server or the stream is lazy.
    Policy,
    Sync,
}

#[derive(Debug, Default)]
pub struct Batch {
    pub commands: Vec<u8>,
    /// One for each command, with its number among all that the stream has proposed.
    pub waiters: VecDeque<(u64, Waiter)>,
    pub need: Need,
    pub has_messages: bool,
    /// Bytes of commands that were applied.
    pub applied: usize,
    bytes: usize,
}

#[derive(Debug, Default)]
pub struct Log {
    pub entry_bytes_max: usize,
    /// The first may be in flight or committed; then nothing is added to it.
    batches: VecDeque<Batch>,
    stage: Stage,
    /// Bytes and commands of the entry that was last handed over: the next will be like it.
    last: (usize, usize),
    pub proposed: u64,
    pub bytes: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Stage {
    #[default]
    Gathering,
    Flushing,
    Committed,
}

impl Log {
    pub fn new(entry_bytes_max: usize) -> Log {
        Log { entry_bytes_max, ..Log::default() }
    }

    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Whether the command of that number, and all before, are done with.
    pub fn has_applied(&self, number: u64) -> bool {
        self.batches.iter().find_map(|batch| batch.waiters.front()).is_none_or(|&(first, _)| first > number)
    }

    /// Returns its number.
    pub fn propose(&mut self, time: u64, command: &Command<'_>, waiter: Waiter) -> u64 {
        self.proposed += 1;
        self.add(self.proposed, time, command, waiter);
        self.proposed
    }

    fn add(&mut self, number: u64, time: u64, command: &Command<'_>, waiter: Waiter) {
        let is_open = self.batches.len() > usize::from(self.stage != Stage::Gathering);
        if !is_open || self.batches.back().is_some_and(|last| last.commands.len() >= self.entry_bytes_max) {
            let (bytes, count) = self.last;
            self.batches.push_back(Batch {
                commands: Vec::with_capacity(bytes),
                waiters: VecDeque::with_capacity(count),
                ..Batch::default()
            });
        }
        let batch = self.batches.back_mut().expect("one is open");
        let before = batch.commands.len();
        frame::append(&(time, command), &mut batch.commands);
        let bytes = batch.commands.len() - before + waiter.bytes();
        batch.need = batch.need.max(match command {
            Command::Progress(..) => Need::Write,
            Command::Publish(_) | Command::Copy { .. } | Command::Release(_) | Command::Expire => {
                Need::Policy
            }
            _ => Need::Sync,
        });
        batch.has_messages |= waiter.adds_message();
        batch.waiters.push_back((number, waiter));
        (batch.bytes, self.bytes) = (batch.bytes + bytes, self.bytes + bytes);
    }

    /// The next entry, once all before it are applied: only then is its anchor known.
    pub fn offered(&self) -> Option<&Batch> {
        self.batches.front().filter(|_| self.stage == Stage::Gathering)
    }

    pub fn hand_over(&mut self) {
        assert!(self.offered().is_some(), "one entry of a stream is in flight");
        self.last = (self.batches[0].commands.len().min(self.entry_bytes_max), self.batches[0].waiters.len());
        self.stage = Stage::Flushing;
    }

    pub fn commit(&mut self) {
        assert_eq!(self.stage, Stage::Flushing, "what is committed was handed over");
        self.stage = Stage::Committed;
    }

    pub fn is_applying(&self) -> bool {
        self.stage == Stage::Committed
    }

    pub fn committed(&mut self) -> Option<&mut Batch> {
        self.batches.front_mut().filter(|_| self.stage == Stage::Committed)
    }

    pub fn finish(&mut self) -> Batch {
        let batch = self.batches.pop_front().expect("there is one");
        (self.bytes, self.stage) = (self.bytes - batch.bytes, Stage::Gathering);
        batch
    }

    /// Gives up the entry in flight, which may or may not be on disk.
    pub fn abandon(&mut self) -> Option<Batch> {
        (self.stage == Stage::Flushing).then(|| self.finish())
    }

    /// Takes back the commands that were not handed over and whose waiters are such.
    pub fn withdraw(&mut self, goes: impl Fn(&Waiter) -> bool) -> Vec<Waiter> {
        let mut gone = Vec::new();
        for batch in self.batches.split_off(usize::from(self.stage != Stage::Gathering)) {
            self.bytes -= batch.bytes;
            let mut rest = &batch.commands[..];
            for (number, waiter) in batch.waiters {
                let ((time, command), more) = command::read(rest);
                if goes(&waiter) {
                    gone.push(waiter);
                } else {
                    self.add(number, time, &command, waiter);
                }
                rest = more;
            }
        }
        gone
    }
}
