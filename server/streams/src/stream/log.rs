//! The entries of one stream between proposing and applying. An entry is gathered, handed to a flush, written
//! and applied, and several entries can be in each of these stages.

use crate::host::Reply;
use crate::machine::command::{self, Command};
use crate::store::flush::{HardState, Mark, Record};
use crate::store::frame;
use crate::store::replica::Replica;
use std::collections::VecDeque;

/// Who is told the outcome of a command.
#[derive(Debug)]
pub enum Waiter {
    Nobody,
    Publisher(Reply),
    Copier(u64),
    Acknowledger(Reply),
    Caller,
    Importer(Reply),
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
        matches!(self, Waiter::Publisher(_) | Waiter::Copier(_) | Waiter::Importer(_))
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
    term: u64,
    pub commands: Vec<u8>,
    /// One for each command that was proposed here, with its number among all of those.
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
    batches: VecDeque<Batch>,
    /// The index of the last applied entry.
    applied: u64,
    /// How many of the batches were handed to a flush, and how many of those are written.
    handed: usize,
    written: usize,
    follower: Option<Box<Follower>>,
    /// Bytes and commands of the entry that was last handed over: the next will be like it.
    last: (usize, usize),
    pub proposed: u64,
    pub bytes: usize,
}

/// The state of a log that receives its entries from a leader.
#[derive(Debug, Default)]
struct Follower {
    hard_state: HardState,
    /// The hard state as last handed to a flush, and the commit index as last written.
    handed: HardState,
    commit: u64,
    applied_term: u64,
}

impl Log {
    pub fn new(entry_bytes_max: usize, applied: u64) -> Log {
        Log { entry_bytes_max, applied, ..Log::default() }
    }

    /// Makes an empty log a follower's, with the given durable state.
    pub fn follow(&mut self, Replica { hard_state, applied_term, tail, .. }: Replica) {
        let commit = hard_state.commit;
        self.follower = Some(Box::new(Follower { hard_state, handed: hard_state, commit, applied_term }));
        tail.into_iter().for_each(|(term, commands)| self.push_replicated(term, commands.into_vec()));
        (self.handed, self.written) = (self.batches.len(), self.batches.len());
    }

    pub fn is_follower(&self) -> bool {
        self.follower.is_some()
    }

    fn push_replicated(&mut self, term: u64, commands: Vec<u8>) {
        let bytes = commands.len();
        self.bytes += bytes;
        self.batches.push_back(Batch {
            term,
            commands,
            need: Need::Sync,
            has_messages: true,
            bytes,
            ..Batch::default()
        });
    }

    /// Takes a record from the leader. Returns false, and changes nothing, if the record is malformed, leaves
    /// a gap, or would undo something committed.
    pub fn append(&mut self, record: Record<'_>) -> bool {
        let last = self.applied + self.batches.len() as u64;
        let Some(Follower { hard_state, .. }) = self.follower.as_deref_mut() else { return false };
        let commit = hard_state.commit.max(self.applied);
        match record {
            Record::HardState(new)
                if new.term >= hard_state.term && (commit..=last).contains(&new.commit) =>
            {
                *hard_state = new;
            }
            Record::Entry { term: term @ 1.., index, commands }
                if (commit + 1..=last + 1).contains(&index) && command::are_valid(commands) =>
            {
                self.truncate((index - self.applied - 1) as usize);
                self.push_replicated(term, commands.to_vec());
            }
            _ => return false,
        }
        true
    }

    fn truncate(&mut self, kept: usize) -> VecDeque<Batch> {
        let dropped = self.batches.split_off(kept);
        self.bytes -= dropped.iter().map(|batch| batch.bytes).sum::<usize>();
        (self.handed, self.written) = (self.handed.min(kept), self.written.min(kept));
        dropped
    }

    /// What a checkpoint saves of a follower's log. `reflects` is the last flush that was started.
    pub fn replica(&self, reflects: Mark) -> Option<Replica> {
        let &Follower { hard_state, applied_term, .. } = self.follower.as_deref()?;
        let tail = self.batches.iter().map(|batch| (batch.term, batch.commands.clone().into())).collect();
        Some(Replica { hard_state, applied_term, tail, reflects })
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

    /// Makes the last proposed command wait for a sync, whatever the policy.
    pub fn require_sync(&mut self) {
        self.batches.back_mut().into_iter().for_each(|batch| batch.need = Need::Sync);
    }

    fn add(&mut self, number: u64, time: u64, command: &Command<'_>, waiter: Waiter) {
        let is_open = self.batches.len() > self.handed;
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
            Command::Progress(..) | Command::Handover(..) => Need::Write,
            Command::Publish(_) | Command::Copy { .. } | Command::Release(_) | Command::Expire => {
                Need::Policy
            }
            _ => Need::Sync,
        });
        batch.has_messages |= waiter.adds_message();
        batch.waiters.push_back((number, waiter));
        (batch.bytes, self.bytes) = (batch.bytes + bytes, self.bytes + bytes);
    }

    /// The next record for a flush, what commits it, and whether it adds messages.
    pub fn offered(&self) -> Option<(Record<'_>, Need, bool)> {
        let last = self.applied + self.handed as u64;
        // The first entry creates the stream, and a commit index must follow the entries that it covers.
        if let Some(follower) = self.follower.as_ref().filter(|_| last > 0) {
            let hard_state =
                HardState { commit: follower.hard_state.commit.min(last), ..follower.hard_state };
            if hard_state != follower.handed {
                return Some((Record::HardState(hard_state), Need::Sync, false));
            }
        }
        let Batch { term, commands, need, has_messages, .. } = self.batches.get(self.handed)?;
        Some((Record::Entry { term: *term, index: last + 1, commands }, *need, *has_messages))
    }

    /// A flush has taken the offered record.
    pub fn hand_over(&mut self) {
        if let Some((Record::HardState(hard_state), ..)) = self.offered() {
            return self.follower.as_mut().expect("only a follower has a hard state").handed = hard_state;
        }
        let batch = &self.batches[self.handed];
        self.last = (batch.commands.len().min(self.entry_bytes_max), batch.waiters.len());
        self.handed += 1;
    }

    /// Everything that was handed over is written.
    pub fn flushed(&mut self) {
        self.written = self.handed;
        self.follower.iter_mut().for_each(|follower| follower.commit = follower.handed.commit);
    }

    /// The index of the last entry that may be applied.
    pub fn commit_index(&self) -> u64 {
        (self.applied + self.written as u64)
            .min(self.follower.as_ref().map_or(u64::MAX, |follower| follower.commit))
    }

    /// The next entry to apply.
    pub fn committed(&mut self) -> Option<&mut Batch> {
        (self.commit_index() > self.applied).then(|| &mut self.batches[0])
    }

    /// The first entry is applied.
    pub fn finish(&mut self) {
        let batch = self.batches.pop_front().expect("an entry was being applied");
        (self.bytes, self.applied) = (self.bytes - batch.bytes, self.applied + 1);
        (self.handed, self.written) = (self.handed - 1, self.written - 1);
        self.follower.iter_mut().for_each(|follower| follower.applied_term = batch.term);
    }

    /// Gives up the entries in flight, which may or may not be on disk, and with `all` the written ones too.
    /// Returns whether an API call waited for one of them.
    pub fn abandon(&mut self, all: bool) -> bool {
        let mut unsent = self.batches.split_off(self.handed);
        let abandoned = self.truncate(if all { 0 } else { self.written });
        self.batches.append(&mut unsent);
        abandoned.iter().flat_map(|batch| &batch.waiters).any(|(_, waiter)| matches!(waiter, Waiter::Caller))
    }

    /// Takes back the commands that were not handed over and whose waiters are such.
    pub fn withdraw(&mut self, goes: impl Fn(&Waiter) -> bool) -> Vec<Waiter> {
        let mut gone = Vec::new();
        // A follower never skips a command.
        for batch in self.truncate(if self.is_follower() { self.batches.len() } else { self.handed }) {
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
