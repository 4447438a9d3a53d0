//! The entries of one stream between proposing and applying. An entry is gathered, handed to a flush, written
//! and applied, and several entries can be in each of these stages.

use crate::base::frame;
use crate::context::reply::Reply;
use crate::machine::command::{self, Command};
use crate::store::flush::{HardState, Mark, Record};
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
    /// The stream itself, which adapts to its new assignment.
    Assigner,
    Committer(Box<Committer>),
    /// The token of a fast batch, and the message's sequence and operation in it.
    Appender((u64, u64, u8)),
    Scheduler,
}

/// The publisher of an atomic batch.
#[derive(Debug)]
pub struct Committer {
    pub reply: Reply,
    pub id: String,
    pub count: u64,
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
        matches!(
            self,
            Waiter::Publisher(_)
                | Waiter::Copier(_)
                | Waiter::Importer(_)
                | Waiter::Committer(_)
                | Waiter::Appender(_)
                | Waiter::Scheduler
        )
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
    /// It is neither written nor replicated until it has its [`Command::Totals`].
    lacks_totals: bool,
    /// It takes no more commands, because the totals would not cover them.
    is_complete: bool,
    bytes: usize,
}

#[derive(Debug, Default)]
pub struct Log {
    pub entry_bytes_max: usize,
    /// Its messages may use the room that a full write-ahead log keeps for deletions.
    pub uses_reserve: bool,
    /// It is the log of a counter stream.
    pub needs_totals: bool,
    batches: VecDeque<Batch>,
    /// The index of the last applied entry.
    applied: u64,
    /// How many of the batches were handed to a flush, and how many of those are written.
    handed: usize,
    written: usize,
    replicated: Option<Box<Replicated>>,
    /// Bytes and commands of the entry that was last handed over: the next will be like it.
    last: (usize, usize),
    pub proposed: u64,
    pub bytes: usize,
}

/// The state of a replicated log. Its indexes are the replica's own, not Raft's.
#[derive(Debug, Default)]
struct Replicated {
    hard_state: HardState,
    /// The hard state as last handed to a flush, and as last written.
    handed: HardState,
    written: HardState,
    /// The commit index is to be written even if no entry follows.
    flushes_commit: bool,
    applied_term: u64,
    /// How many of the last batches Raft has not taken yet.
    unsealed: usize,
    /// No checkpoint has this state.
    is_unsaved: bool,
}

impl Log {
    pub fn new(entry_bytes_max: usize, applied: u64) -> Log {
        Log { entry_bytes_max, applied, ..Log::default() }
    }

    /// Makes an empty log a replicated one, with the given durable state.
    pub fn follow(&mut self, Replica { mut hard_state, applied_term, tail, .. }: Replica) {
        hard_state.commit = hard_state.commit.clamp(self.applied, self.applied + tail.len() as u64);
        let (handed, written) = (hard_state, hard_state);
        self.replicated = Some(Box::new(Replicated {
            hard_state,
            handed,
            written,
            applied_term,
            is_unsaved: true,
            ..Replicated::default()
        }));
        tail.into_iter().for_each(|(term, commands)| self.push_replicated(term, commands.into_vec()));
        (self.handed, self.written) = (self.batches.len(), self.batches.len());
    }

    pub fn is_replicated(&self) -> bool {
        self.replicated.is_some()
    }

    fn push_replicated(&mut self, term: u64, commands: Vec<u8>) {
        let (bytes, has_messages) = (commands.len(), !self.uses_reserve && command::add_messages(&commands));
        self.bytes += bytes;
        self.batches.push_back(Batch {
            term,
            commands,
            need: Need::Sync,
            has_messages,
            bytes,
            ..Batch::default()
        });
    }

    fn replicated(&mut self) -> &mut Replicated {
        self.replicated.as_deref_mut().expect("the log is replicated")
    }

    /// Adds an entry of Raft, unless it is there already. It replaces all from its index on.
    pub fn put(&mut self, term: u64, index: u64, commands: &[u8]) {
        let position = (index - self.applied - 1) as usize;
        if self.batches.get(position).is_none_or(|batch| batch.term != term) {
            assert!(index > self.hard_state().commit, "entry {index} is committed and cannot be replaced");
            self.truncate(position);
            self.push_replicated(term, commands.to_vec());
        }
    }

    /// The index of the next local entry.
    pub fn next_local_index(&self) -> u64 {
        self.hard_state().commit + 1
    }

    /// Replaces the uncommitted entries with a local one, which is committed once it is written.
    pub fn put_local(&mut self, commands: Vec<u8>) {
        self.truncate((self.hard_state().commit - self.applied) as usize);
        self.push_replicated(0, commands);
        self.replicated().hard_state.commit += 1;
    }

    pub fn commit_all(&mut self) {
        self.replicated().hard_state.commit = self.applied + self.sealed() as u64;
    }

    pub fn hard_state(&self) -> HardState {
        self.replicated.as_ref().map(|state| state.hard_state).unwrap_or_default()
    }

    pub fn set_hard_state(&mut self, hard_state: HardState) {
        let old = self.hard_state();
        assert!(hard_state.term >= old.term, "the term decreases from {old:?} to {hard_state:?}");
        assert!(
            (old.commit..=self.last_index()).contains(&hard_state.commit),
            "the commit index decreases or leaves the log, from {old:?} to {hard_state:?}"
        );
        self.replicated().hard_state = hard_state;
    }

    pub fn written_hard_state(&self) -> HardState {
        self.replicated.as_ref().map(|state| state.written).unwrap_or_default()
    }

    pub fn applied_index(&self) -> u64 {
        self.applied
    }

    pub fn last_index(&self) -> u64 {
        self.applied + self.batches.len() as u64
    }

    pub fn written_index(&self) -> u64 {
        self.applied + self.written as u64
    }

    /// Whether a restart would apply all that is applied now.
    pub fn is_commit_written(&self) -> bool {
        self.replicated.as_ref().is_none_or(|state| state.written.commit >= self.applied)
    }

    pub fn flush_commit(&mut self) {
        let state = self.replicated();
        state.flushes_commit = state.hard_state != state.handed;
    }

    /// Whether the disk or the state machine has work to do on this log.
    pub fn is_draining(&self) -> bool {
        self.written < self.sealed() || self.commit_index() > self.applied
    }

    /// The sequences that unapplied commands erase.
    pub fn pending_erasures(&self) -> impl Iterator<Item = u64> {
        let commands = self.batches.iter().flat_map(|batch| command::read_all(&batch.commands));
        commands.filter_map(|own| if let Command::Erase(sequence) = own { Some(sequence) } else { None })
    }

    pub fn has_sealed_messages(&self) -> bool {
        self.batches.range(..self.sealed()).any(|batch| command::add_messages(&batch.commands))
    }

    /// How many batches may be handed to a flush.
    fn sealed(&self) -> usize {
        self.batches.len() - self.replicated.as_ref().map_or(0, |state| state.unsealed)
    }

    /// How many batches take no more commands.
    fn closed(&self) -> usize {
        if self.is_replicated() { self.sealed() } else { self.handed }
    }

    /// Closes the next batch of a leader, unless it is the last and `may_wait` for more commands.
    pub fn seal(&mut self, term: u64, may_wait: bool) -> Option<&[u8]> {
        let position = self.sealed();
        self.batches.get(position).filter(|batch| !batch.lacks_totals)?;
        let unsealed = &mut self.replicated().unsealed;
        *unsealed = unsealed.checked_sub(1).filter(|&left| left > 0 || !may_wait)?;
        let batch = &mut self.batches[position];
        (batch.term, batch.need) = (term, Need::Sync);
        Some(&batch.commands)
    }

    /// Stops telling API calls and copiers their outcomes. Publishers are still told if their entry commits.
    pub fn forget_callers(&mut self) {
        let waiters = self.batches.iter_mut().flat_map(|batch| &mut batch.waiters);
        waiters
            .filter(|(_, waiter)| matches!(waiter, Waiter::Caller | Waiter::Copier(_)))
            .for_each(|own| own.1 = Waiter::Nobody);
    }

    pub fn mark_saved(&mut self) {
        self.replicated.iter_mut().for_each(|state| state.is_unsaved = false);
    }

    pub fn is_unsaved(&self) -> bool {
        self.replicated.as_ref().is_some_and(|state| state.is_unsaved)
    }

    fn truncate(&mut self, kept: usize) -> VecDeque<Batch> {
        let dropped = self.batches.split_off(kept);
        self.replicated.iter_mut().for_each(|state| state.unsealed = 0);
        self.bytes -= dropped.iter().map(|batch| batch.bytes).sum::<usize>();
        (self.handed, self.written) = (self.handed.min(kept), self.written.min(kept));
        dropped
    }

    /// What a checkpoint saves of a replicated log. `reflects` is the last flush that was started.
    pub fn replica(&self, reflects: Mark) -> Option<Replica> {
        let &Replicated { mut hard_state, applied_term, .. } = self.replicated.as_deref()?;
        // Replaying an entry that is flushed later cuts the tail after it.
        hard_state.commit = hard_state.commit.min(self.applied + self.handed as u64);
        let tail = self
            .batches
            .range(..self.sealed())
            .map(|batch| (batch.term, batch.commands.clone().into()))
            .collect();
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
        let is_open = self.batches.len() > self.closed();
        if !is_open
            || self
                .batches
                .back()
                .is_some_and(|last| last.is_complete || last.commands.len() >= self.entry_bytes_max)
        {
            let (bytes, count) = self.last;
            self.replicated.iter_mut().for_each(|state| state.unsealed += 1);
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
            Command::Release(_) | Command::Expire | Command::ForgetBatch(_) => Need::Policy,
            _ if command.stores_messages() => Need::Policy,
            _ => Need::Sync,
        });
        if self.needs_totals {
            batch.lacks_totals |= command.stores_messages();
            // An API call may delete a counter's last message, which makes an older total the current one.
            batch.is_complete |= matches!(waiter, Waiter::Caller);
        }
        batch.has_messages |= waiter.adds_message();
        batch.waiters.push_back((number, waiter));
        (batch.bytes, self.bytes) = (batch.bytes + bytes, self.bytes + bytes);
    }

    /// If the first entry waits for its totals: the number of its first command, and its commands.
    pub fn awaiting_totals(&mut self) -> Option<(u64, &[u8])> {
        let batch = self.batches.front_mut().filter(|batch| batch.lacks_totals)?;
        batch.is_complete = true;
        Some((batch.waiters[0].0, &batch.commands))
    }

    pub fn prepend_totals(&mut self, time: u64, totals: &Command<'_>) {
        let (batch, encoded) = (&mut self.batches[0], frame::encode(&(time, totals)));
        (batch.bytes, self.bytes) = (batch.bytes + encoded.len(), self.bytes + encoded.len());
        (batch.commands, batch.lacks_totals) = ([&encoded[..], &batch.commands].concat(), false);
        batch.waiters.push_front((batch.waiters[0].0, Waiter::Nobody));
    }

    /// The next record for a flush, what commits it, and whether it adds messages.
    pub fn offered(&self) -> Option<(Record<'_>, Need, bool)> {
        let last = self.applied + self.handed as u64;
        // The first entry creates the stream, and a commit index must follow the entries that it covers.
        if let Some(state) = self.replicated.as_ref().filter(|_| last > 0) {
            let hard_state = HardState { commit: state.hard_state.commit.min(last), ..state.hard_state };
            let has_voted = (hard_state.term, hard_state.vote) != (state.handed.term, state.handed.vote);
            if hard_state != state.handed
                && (has_voted || state.flushes_commit || self.handed < self.sealed())
            {
                return Some((Record::HardState(hard_state), Need::Sync, false));
            }
        }
        let Batch { term, commands, need, has_messages, .. } = self
            .batches
            .get(self.handed)
            .filter(|batch| self.handed < self.sealed() && !batch.lacks_totals)?;
        Some((Record::Entry { term: *term, index: last + 1, commands }, *need, *has_messages))
    }

    /// A flush has taken the offered record.
    pub fn hand_over(&mut self) {
        self.replicated.iter_mut().for_each(|state| state.is_unsaved = true);
        if let Some((Record::HardState(hard_state), ..)) = self.offered() {
            let state = self.replicated();
            state.flushes_commit &= hard_state != state.hard_state;
            return state.handed = hard_state;
        }
        let batch = &self.batches[self.handed];
        self.last = (batch.commands.len().min(self.entry_bytes_max), batch.waiters.len());
        self.handed += 1;
    }

    /// Everything that was handed over is written.
    pub fn flushed(&mut self) {
        self.written = self.handed;
        self.replicated.iter_mut().for_each(|state| state.written = state.handed);
    }

    /// The index of the last entry that may be applied.
    pub fn commit_index(&self) -> u64 {
        (self.applied + self.written as u64)
            .min(self.replicated.as_ref().map_or(u64::MAX, |state| state.hard_state.commit))
    }

    /// The next entry to apply.
    pub fn committed(&mut self) -> Option<&mut Batch> {
        (self.commit_index() > self.applied).then(|| &mut self.batches[0])
    }

    /// Whether this node has written an entry and, if the log is replicated, a quorum has too.
    pub fn is_durable(&self, index: u64) -> bool {
        index <= self.written_index() && (!self.is_replicated() || index <= self.hard_state().commit)
    }

    /// The first entry is applied.
    pub fn finish(&mut self) {
        assert!(self.is_durable(self.applied + 1), "only written and committed entries are applied");
        let batch = self.batches.pop_front().expect("an entry was being applied");
        (self.bytes, self.applied) = (self.bytes - batch.bytes, self.applied + 1);
        (self.handed, self.written) = (self.handed - 1, self.written - 1);
        self.replicated.iter_mut().for_each(|state| state.applied_term = batch.term);
    }

    /// Gives up the entries in flight, which may or may not be on disk, and with `all` the written ones too.
    /// Returns whether an API call waited for one of them.
    pub fn abandon(&mut self, all: bool) -> bool {
        let mut unsent = self.batches.split_off(self.closed());
        let abandoned = self.truncate(if all { 0 } else { self.written });
        self.replicated.iter_mut().for_each(|state| state.unsealed = unsent.len());
        self.batches.append(&mut unsent);
        abandoned.iter().flat_map(|batch| &batch.waiters).any(|(_, waiter)| matches!(waiter, Waiter::Caller))
    }

    /// Takes back the commands that were not handed over and whose waiters are such.
    pub fn withdraw(&mut self, goes: impl Fn(&Waiter) -> bool) -> Vec<Waiter> {
        let mut gone = Vec::new();
        // Entries that Raft has taken stay. They must not hold up the deletions that free a full disk.
        let closed = self.closed();
        self.batches.range_mut(..closed).for_each(|batch| batch.has_messages = false);
        for batch in self.truncate(closed) {
            let mut rest = &batch.commands[..];
            for (number, waiter) in batch.waiters {
                let ((time, command), more) = command::read(rest);
                if goes(&waiter) {
                    gone.push(waiter);
                } else if !matches!(command, Command::Totals(_)) {
                    self.add(number, time, &command, waiter);
                }
                rest = more;
            }
        }
        gone
    }

    pub fn check(&self) {
        assert!(self.written <= self.handed && self.handed <= self.sealed(), "entries are written in order");
        assert_eq!(
            self.bytes,
            self.batches.iter().map(|batch| batch.bytes).sum::<usize>(),
            "the bytes of a log"
        );
        assert!(self.batches.iter().skip(1).all(|batch| batch.applied == 0), "entries are applied in order");
        let numbers = self.batches.iter().flat_map(|batch| &batch.waiters).map(|&(number, _)| number);
        assert!(numbers.chain([self.proposed]).is_sorted(), "commands keep the order of their proposal");
        if let Some(state) = &self.replicated {
            let stages = [state.written, state.handed, state.hard_state];
            assert!(stages.is_sorted_by_key(|stage| stage.term), "the term decreases: {stages:?}");
            assert!(stages.is_sorted_by_key(|stage| stage.commit), "the commit index decreases: {stages:?}");
            assert!(self.applied <= state.hard_state.commit, "only committed entries are applied");
        }
    }
}
