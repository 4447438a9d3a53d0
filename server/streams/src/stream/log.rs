//! A stream's log in memory: the entries that are proposed and not yet applied.
//!
//! An entry is a batch of commands. It collects commands, is handed to a flush, is written, and is applied.
//! Several entries can be in each of these stages. In a replicated log, an entry is also *sealed* (given to
//! Raft) before a flush may take it, and committed by a quorum before it is applied.
//!
//! All indexes here are local: they count this replica's own entries. `Base` maps them to Raft indexes.

use super::commands::Commands;
use super::waiters::{Waiter, Waiters, WaitersSize};
use crate::base::frame;
use crate::base::members::Members;
use crate::base::shared_buffer;
use crate::context::reply::Client;
use crate::machine::command::{self, ClusterCommand, Command, Message};
use crate::store::flush::{self, Draft, HardState, Mark, Record};
use crate::store::replica::Replica;
use bytes::Bytes;
use std::collections::VecDeque;

/// How durable an entry must be before it is committed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Need {
    /// A write to the write-ahead log, without a sync.
    #[default]
    Write,
    /// A sync, unless the server's sync policy or the stream's persist mode defers it.
    Policy,
    /// A sync, whatever the policy.
    Sync,
}

/// The publishes that wait for one entry. They are timed together, so that a message pays only for its count.
#[derive(Clone, Copy, Debug, Default)]
pub struct Publishes {
    pub count: u64,
    /// The Unix time at which the first was proposed. The entry may be older, if it was deferred.
    pub since: u64,
}

impl Publishes {
    #[inline(always)]
    fn add(&mut self, time: u64) {
        if self.count == 0 {
            self.since = time;
        }
        self.count += 1;
    }
}

/// One entry of the log.
#[derive(Debug, Default)]
pub struct Batch {
    /// The Raft term. It is 0 for unreplicated, local and unsealed entries.
    term: u64,
    pub commands: Commands,
    /// Empty if the entry was not proposed on this node.
    pub waiters: Waiters,
    publishes: Publishes,
    /// The highest need among the commands.
    pub need: Need,
    /// The entry adds messages, so it may not use the space that the write-ahead log reserves for deletions.
    pub has_messages: bool,
    /// How many bytes of the outline of `commands` are applied.
    pub applied: usize,
    /// The entry is neither written nor replicated until it has its [`Command::Totals`].
    lacks_totals: bool,
    /// The entry takes no more commands, because the totals would not cover them.
    is_complete: bool,
    /// The memory of the commands and waiters, as counted in [`Log::bytes`].
    bytes: usize,
    /// See [`Log::spare_bytes`].
    spare_bytes: usize,
}

/// A record that is ready for a flush.
#[derive(Clone, Copy, Debug)]
pub enum Offer<'a> {
    HardState(HardState),
    Entry { term: u64, index: u64, commands: &'a Commands },
}

impl Offer<'_> {
    pub fn command_bytes(self) -> usize {
        if let Offer::Entry { commands, .. } = self { commands.length() } else { 0 }
    }

    pub fn append_to(self, stream: u64, Draft { bytes, shared }: &mut Draft) {
        match self {
            Offer::HardState(state) => frame::append(&(stream, Record::HardState(state)), bytes),
            Offer::Entry { term, index, commands } => {
                flush::begin_entry(stream, term, index, commands.length(), bytes);
                commands.append_to(bytes, |offset, buffer| shared.push((offset, buffer.clone())));
            }
        }
    }
}

/// Commands that will never be applied, with their waiters.
#[derive(Debug, Default)]
pub struct Abandoned(VecDeque<Batch>);

impl Abandoned {
    /// Passes on each command with its waiter, in the order of their proposal.
    pub fn for_each(self, mut take: impl FnMut(Command<'_>, Waiter)) {
        for mut batch in self.0 {
            let mut rest = batch.commands.join();
            while let Some((_, waiter)) = batch.waiters.pop() {
                let ((_, command), more) = command::read(rest);
                take(command, waiter);
                rest = more;
            }
        }
    }
}

/// Entries that this node proposed and no longer has in its log. Other replicas may still commit them.
#[derive(Debug)]
struct Displaced {
    /// The index of the first entry.
    index: u64,
    batches: VecDeque<Batch>,
}

#[derive(Debug, Default)]
pub struct Log {
    /// An entry takes no more commands once it has this many bytes of them.
    pub entry_bytes_max: usize,
    /// Messages may use the space that a full write-ahead log reserves for deletions. Set for the metadata.
    pub uses_reserve: bool,
    /// The log belongs to a counter stream, whose entries begin with [`Command::Totals`].
    pub needs_totals: bool,
    /// The entries that are not yet applied. The first has the index `applied + 1`.
    batches: VecDeque<Batch>,
    /// The local index of the last applied entry.
    applied: u64,
    /// How many of `batches`, from the front, were handed to a flush.
    handed: usize,
    /// How many of `batches`, from the front, are written. At most `handed`.
    written: usize,
    /// `None` if the stream runs without Raft.
    replicated: Option<Box<Replicated>>,
    /// The command bytes of the largest recent entry. The next entry is allocated with this capacity.
    last_entry_bytes: usize,
    /// The size of that entry's waiters, for the same purpose.
    last_entry_waiters: WaitersSize,
    /// The proposal number of the last command. Numbers start at 1 and are not stored.
    pub proposed: u64,
    /// The proposal number of the last command that was deferred. See [`Log::defer`].
    deferred: u64,
    /// [`Log::resume`] has not been called since.
    may_defer: bool,
    /// The memory of all entries in `batches`, in bytes.
    pub bytes: usize,
    /// What the shared buffers hold besides their payloads. Unlike `bytes`, it counts for no storage limit.
    pub spare_bytes: usize,
}

/// The additional state of a replicated log. Its commit indexes are local indexes, not Raft's.
#[derive(Debug, Default)]
struct Replicated {
    /// The current term, vote and commit index.
    hard_state: HardState,
    /// The hard state as last handed to a flush.
    handed: HardState,
    /// The hard state as last written.
    written: HardState,
    /// The commit index must be written even if no entry follows.
    flushes_commit: bool,
    /// The term of the last applied entry.
    applied_term: u64,
    /// How many batches, from the back, Raft has not taken yet.
    unsealed: usize,
    /// The log has changed since a checkpoint last saved it.
    is_unsaved: bool,
    displaced: Option<Displaced>,
    /// Displaced entries in whose place another leader's entry was committed.
    overwritten: Abandoned,
}

/// Whether an entry adds messages, or records or jobs of accepted tasks.
pub fn needs_space(commands: &[u8]) -> bool {
    command::may_add_messages(commands) || command::read_all(commands).any(|command| is_for_task(&command))
}

fn is_for_task(command: &Command<'_>) -> bool {
    matches!(command, Command::TaskRecords(_) | Command::TaskJob(_) | Command::Bookmarks(_))
}

impl Log {
    pub fn new(entry_bytes_max: usize, applied: u64) -> Log {
        Log { entry_bytes_max, applied, ..Log::default() }
    }

    /// Makes an empty log a replicated one, with the given durable state.
    pub fn follow(&mut self, Replica { mut hard_state, applied_term, tail, .. }: Replica) {
        hard_state.commit = hard_state.commit.clamp(self.applied, self.applied + tail.len() as u64);
        self.replicated = Some(Box::new(Replicated {
            hard_state,
            handed: hard_state,
            written: hard_state,
            applied_term,
            is_unsaved: true,
            ..Replicated::default()
        }));
        for (term, commands) in tail {
            self.push_replicated(term, commands.into_vec().into());
        }
        self.handed = self.batches.len();
        self.written = self.batches.len();
    }

    pub fn is_replicated(&self) -> bool {
        self.replicated.is_some()
    }

    fn push_replicated(&mut self, term: u64, commands: Commands) {
        let bytes = commands.length();
        let has_messages = !self.uses_reserve && needs_space(commands.outline());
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

    /// Adds a Raft entry, unless the log has it already. The entry replaces all entries from `index` on.
    pub fn put(&mut self, term: u64, index: u64, commands: &Bytes) {
        let position = (index - self.applied - 1) as usize;
        if self.batches.get(position).is_none_or(|batch| batch.term != term) {
            assert!(index > self.hard_state().commit, "entry {index} is committed and cannot be replaced");
            self.displace(position);
            self.push_replicated(term, Commands::of_entry(commands));
        }
    }

    /// Keeps the first `kept` batches. Those of the others that have waiters are set aside until their fate
    /// is known.
    fn displace(&mut self, kept: usize) {
        let mut batches = self.truncate(kept);
        let Some(skipped) = batches.iter().position(|batch| !batch.waiters.is_empty()) else { return };
        batches.drain(..skipped);
        let index = self.applied + (kept + skipped) as u64 + 1;
        let displaced = &mut self.replicated().displaced;
        if let Some(later) = displaced.take().filter(|later| later.index == index + batches.len() as u64) {
            batches.extend(later.batches);
        }
        *displaced = Some(Displaced { index, batches });
    }

    /// Whether entries that this node has proposed may still be committed, or be found overwritten.
    pub fn has_undecided_proposals(&self) -> bool {
        self.replicated.as_ref().is_some_and(|state| state.displaced.is_some())
            || self.batches.iter().any(|batch| !batch.waiters.is_empty())
    }

    pub fn take_overwritten(&mut self) -> Abandoned {
        self.replicated.as_mut().map(|state| std::mem::take(&mut state.overwritten)).unwrap_or_default()
    }

    /// Removes the commands that Raft has not taken.
    pub fn take_unsealed(&mut self) -> Abandoned {
        Abandoned(self.truncate(self.sealed()))
    }

    /// Whether an entry with messages waits for the disk, and no write is in flight.
    pub fn has_unwritten_messages(&self) -> bool {
        self.handed == self.written
            && self.batches.range(self.handed..self.sealed()).any(|batch| batch.has_messages)
    }

    /// Whether any entry with messages has yet to get its place in the write-ahead log.
    pub fn has_waiting_messages(&self) -> bool {
        self.batches.range(self.handed..).any(|batch| batch.has_messages)
    }

    /// Drops the entries that are not written, as a restart would.
    pub fn drop_unwritten(&mut self) {
        self.displace(self.written);
        let last = self.last_index();
        let state = self.replicated();
        state.hard_state.commit = state.hard_state.commit.min(last);
        state.is_unsaved = true;
    }

    /// The configurations in the entries that are not applied yet.
    pub fn pending_members(&self) -> impl Iterator<Item = Members> {
        let commands = self.batches.iter().flat_map(|batch| command::read_all(batch.commands.outline()));
        commands.filter_map(|command| {
            let Command::Cluster(command) = command else { return None };
            if let ClusterCommand::Members(members) = *command { Some(members) } else { None }
        })
    }

    /// The index that the next [`Log::put_local`] uses.
    pub fn next_local_index(&self) -> u64 {
        self.hard_state().commit + 1
    }

    /// Replaces the uncommitted entries with a local entry, which Raft does not see and which is committed
    /// once it is written.
    pub fn put_local(&mut self, commands: Vec<u8>) {
        self.truncate((self.hard_state().commit - self.applied) as usize);
        // Local entries shift the indexes, so the fate of displaced entries stays unknown.
        self.replicated().displaced = None;
        self.push_replicated(0, commands.into());
        self.replicated().hard_state.commit += 1;
    }

    /// Declares all sealed entries committed, for a forced recovery.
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

    /// Whether the written commit index covers all applied entries, so that a restart would apply them again.
    pub fn is_commit_written(&self) -> bool {
        self.replicated.as_ref().is_none_or(|state| state.written.commit >= self.applied)
    }

    /// Requests a write of the commit index, if it has changed, even if no entry follows.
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
        let commands = self.batches.iter().flat_map(|batch| command::read_all(batch.commands.outline()));
        commands
            .filter_map(|command| if let Command::Erase(sequence) = command { Some(sequence) } else { None })
    }

    pub fn has_sealed_messages(&self) -> bool {
        self.batches.range(..self.sealed()).any(|batch| command::may_add_messages(batch.commands.outline()))
    }

    /// The bytes of the largest entry whose commands can still be withdrawn.
    pub fn largest_open_entry(&self) -> usize {
        self.batches.range(self.closed()..).map(|batch| batch.commands.length()).max().unwrap_or(0)
    }

    pub fn has_uncommitted_messages(&self) -> bool {
        let committed = (self.hard_state().commit - self.applied) as usize;
        self.batches.range(committed..).any(|batch| command::may_add_messages(batch.commands.outline()))
    }

    /// How many batches may be handed to a flush.
    fn sealed(&self) -> usize {
        self.batches.len() - self.replicated.as_ref().map_or(0, |state| state.unsealed)
    }

    /// How many batches take no more commands.
    fn closed(&self) -> usize {
        if self.is_replicated() { self.sealed() } else { self.handed }
    }

    /// Seals the leader's next batch and returns its commands for Raft. Returns `None` if there is no such
    /// batch, if it lacks its totals, or if it is the last and `may_wait` for more commands.
    pub fn seal(&mut self, term: u64, may_wait: bool) -> Option<Bytes> {
        let position = self.sealed();
        self.batches.get(position).filter(|batch| !batch.lacks_totals)?;
        let unsealed = &mut self.replicated().unsealed;
        *unsealed = unsealed.checked_sub(1).filter(|&left| left > 0 || !may_wait)?;
        let batch = &mut self.batches[position];
        batch.term = term;
        batch.need = Need::Sync;
        Some(batch.commands.seal())
    }

    /// See [`Waiters::forget_callers`]. The other waiters still get a reply if their entry commits.
    pub fn forget_callers(&mut self) {
        self.batches.iter_mut().for_each(|batch| batch.waiters.forget_callers());
    }

    pub fn has_caller(&self) -> bool {
        self.batches.iter().any(|batch| batch.waiters.has_caller())
    }

    /// Records that a checkpoint has saved the result of [`Log::replica`].
    pub fn mark_saved(&mut self) {
        if let Some(state) = &mut self.replicated {
            state.is_unsaved = false;
        }
    }

    pub fn is_unsaved(&self) -> bool {
        self.replicated.as_ref().is_some_and(|state| state.is_unsaved)
    }

    /// Keeps the first `kept` batches and returns the others.
    fn truncate(&mut self, kept: usize) -> VecDeque<Batch> {
        let dropped = self.batches.split_off(kept);
        if let Some(state) = &mut self.replicated {
            state.unsealed = 0;
        }
        self.bytes -= dropped.iter().map(|batch| batch.bytes).sum::<usize>();
        self.spare_bytes -= dropped.iter().map(|batch| batch.spare_bytes).sum::<usize>();
        self.handed = self.handed.min(kept);
        self.written = self.written.min(kept);
        dropped
    }

    /// The state that a checkpoint saves, or `None` if the log is not replicated. `reflects` is the last
    /// flush that was started.
    pub fn replica(&self, reflects: Mark) -> Option<Replica> {
        let &Replicated { mut hard_state, applied_term, .. } = self.replicated.as_deref()?;
        // The replay of an entry that is flushed later truncates the tail after that entry, so the saved
        // commit index must not go beyond the entries that were handed to a flush.
        hard_state.commit = hard_state.commit.min(self.applied + self.handed as u64);
        let tail = self
            .batches
            .range(..self.sealed())
            .map(|batch| (batch.term, batch.commands.to_vec().into()))
            .collect();
        Some(Replica { hard_state, applied_term, tail, reflects })
    }

    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Whether the commands up to this proposal number are all applied or dropped.
    pub fn has_applied(&self, number: u64) -> bool {
        self.batches
            .iter()
            .find_map(|batch| batch.waiters.numbers().next())
            .is_none_or(|first| first > number)
    }

    /// Adds a command to the open entry and returns its proposal number. `time` is Unix time in nanoseconds.
    pub fn propose(&mut self, time: u64, command: &Command<'_>, waiter: Waiter) -> u64 {
        self.proposed += 1;
        self.add(self.proposed, time, command, waiter);
        self.proposed
    }

    /// Like [`Log::propose`] for a `Command::Publish` and its publisher, without an allocation.
    #[inline]
    pub fn propose_publish(&mut self, time: u64, message: Message<'_>, client: Client, reply: &str) {
        self.add_publish(time, client, reply, |commands| {
            let encoded = commands.end();
            let before = encoded.len();
            command::write_publish(time, message, encoded);
            encoded.len() - before
        });
    }

    /// Like [`Log::propose_publish`], without a copy. `whole` holds the message's headers and payload.
    pub fn propose_shared(
        &mut self,
        time: u64,
        message: Message<'_>,
        whole: Bytes,
        client: Client,
        reply: &str,
    ) {
        let spare_bytes = shared_buffer::counted_bytes(whole.len()) - message.payload.len();
        self.add_publish(time, client, reply, |commands| {
            let before = commands.length();
            commands.push_shared(time, message, whole);
            commands.length() - before
        });
        self.batches.back_mut().expect("one is open").spare_bytes += spare_bytes;
        self.spare_bytes += spare_bytes;
    }

    /// Like [`Log::propose`], without a copy. `whole` holds the headers and the payload of the command's
    /// first message.
    pub fn propose_sharing(&mut self, time: u64, mut command: Command<'_>, whole: Bytes, waiter: Waiter) {
        let spare_bytes = shared_buffer::counted_bytes(whole.len()) - whole.len();
        self.proposed += 1;
        self.open_entry();
        let batch = self.batches.back_mut().expect("one is open");
        let before = batch.commands.length();
        batch.commands.push_shared_command(time, &mut command, whole);
        batch.spare_bytes += spare_bytes;
        self.spare_bytes += spare_bytes;
        self.count_added(self.proposed, time, before, &command, waiter);
    }

    /// `write` appends the command, and returns the memory that it takes.
    #[inline(always)]
    fn add_publish(
        &mut self,
        time: u64,
        client: Client,
        reply: &str,
        write: impl FnOnce(&mut Commands) -> usize,
    ) {
        self.proposed += 1;
        self.open_entry();
        let batch = self.batches.back_mut().expect("one is open");
        let bytes = write(&mut batch.commands) + size_of::<Waiter>() + reply.len();
        batch.need = batch.need.max(Need::Policy);
        batch.lacks_totals |= self.needs_totals;
        batch.has_messages = true;
        batch.publishes.add(time);
        batch.waiters.push_publisher(self.proposed, client, reply);
        batch.bytes += bytes;
        self.bytes += bytes;
    }

    /// Makes the last proposed command wait for a sync, whatever the policy.
    pub fn require_sync(&mut self) {
        if let Some(batch) = self.batches.back_mut() {
            batch.need = Need::Sync;
        }
    }

    /// Keeps the open entry from the disk and from Raft, until another command joins it or until
    /// [`Log::resume`]. Its commands keep their place in the order, and share the sync of the later ones.
    pub fn defer(&mut self) {
        self.deferred = self.proposed;
        self.may_defer = true;
    }

    pub fn resume(&mut self) {
        self.may_defer = false;
    }

    #[inline]
    pub fn is_deferring(&self) -> bool {
        self.may_defer && self.deferred == self.proposed
    }

    pub fn has_open_entry(&self) -> bool {
        self.batches.len() > self.closed()
    }

    /// Whether an open entry has a command that was not deferred.
    pub fn has_urgent_commands(&self) -> bool {
        self.has_open_entry() && self.deferred < self.proposed
    }

    /// Whether a command that was deferred is not applied yet.
    #[inline]
    pub fn has_deferred_commands(&self) -> bool {
        self.deferred > 0 && !self.has_applied(self.deferred)
    }

    /// Adds an entry unless the last one takes more commands.
    #[inline]
    fn open_entry(&mut self) {
        let is_full = |last: &Batch| last.is_complete || last.commands.length() >= self.entry_bytes_max;
        if !self.has_open_entry() || self.batches.back().is_some_and(is_full) {
            self.add_entry();
        }
    }

    #[inline(never)]
    fn add_entry(&mut self) {
        if let Some(state) = &mut self.replicated {
            state.unsealed += 1;
        }
        self.batches.push_back(Batch {
            commands: Vec::with_capacity(self.last_entry_bytes).into(),
            waiters: Waiters::with_capacity(self.last_entry_waiters),
            ..Batch::default()
        });
    }

    fn add(&mut self, number: u64, time: u64, command: &Command<'_>, waiter: Waiter) {
        self.open_entry();
        let batch = self.batches.back_mut().expect("one is open");
        let before = batch.commands.length();
        frame::append(&(time, command), batch.commands.end());
        self.count_added(number, time, before, command, waiter);
    }

    /// `before` is the length of the open entry without this command.
    fn count_added(&mut self, number: u64, time: u64, before: usize, command: &Command<'_>, waiter: Waiter) {
        let batch = self.batches.back_mut().expect("one is open");
        let bytes = batch.commands.length() - before + waiter.bytes();
        batch.need = batch.need.max(match command {
            // A task whose job is lost gets another from its records.
            Command::Progress(..) | Command::Handover(..) | Command::TaskJob(_) => Need::Write,
            Command::Release(_) | Command::ForgetBatch(_) => Need::Policy,
            Command::Expire | Command::ExpirePortion | Command::LimitExpiry(_) => Need::Policy,
            _ if command.stores_messages() || is_for_task(command) => Need::Policy,
            _ => Need::Sync,
        });
        if self.needs_totals {
            batch.lacks_totals |= command.stores_messages();
            // An API call may delete a counter's last message, which makes an older total the current one.
            batch.is_complete |= matches!(waiter, Waiter::Caller(_));
        }
        batch.has_messages |= waiter.adds_message() || is_for_task(command);
        if waiter.is_publisher() {
            batch.publishes.add(time);
        }
        batch.waiters.push(number, waiter);
        batch.bytes += bytes;
        self.bytes += bytes;
    }

    /// If the first entry lacks its totals, closes it and returns the proposal number of its first command,
    /// and its commands.
    pub fn awaiting_totals(&mut self) -> Option<(u64, &[u8])> {
        let batch = self.batches.front_mut().filter(|batch| batch.lacks_totals)?;
        batch.is_complete = true;
        Some((batch.waiters.numbers().next()?, batch.commands.join()))
    }

    /// Completes the entry that [`Log::awaiting_totals`] returned.
    pub fn prepend_totals(&mut self, time: u64, totals: &Command<'_>) {
        let batch = &mut self.batches[0];
        let encoded = frame::encode(&(time, totals));
        batch.bytes += encoded.len();
        self.bytes += encoded.len();
        batch.commands = [&encoded[..], batch.commands.join()].concat().into();
        batch.lacks_totals = false;
        batch.waiters.prepend_nobody();
    }

    /// The next record for a flush, the durability that it needs, and whether it adds messages.
    pub fn offered(&self) -> Option<(Offer<'_>, Need, bool)> {
        let last = self.applied + self.handed as u64;
        // The first entry creates the stream, and a commit index must follow the entries that it covers.
        if let Some(state) = self.replicated.as_ref().filter(|_| last > 0) {
            let hard_state = HardState { commit: state.hard_state.commit.min(last), ..state.hard_state };
            let has_voted = (hard_state.term, hard_state.vote) != (state.handed.term, state.handed.vote);
            let is_needed = || has_voted || state.flushes_commit || self.handed < self.sealed();
            if hard_state != state.handed && is_needed() {
                return Some((Offer::HardState(hard_state), Need::Sync, false));
            }
        }
        let Batch { term, commands, need, has_messages, .. } = self
            .batches
            .get(self.handed)
            .filter(|batch| self.handed < self.sealed() && !batch.lacks_totals)?;
        if self.is_deferring() && !self.is_replicated() && self.handed + 1 == self.batches.len() {
            return None;
        }
        Some((Offer::Entry { term: *term, index: last + 1, commands }, *need, *has_messages))
    }

    /// Records that a flush has taken the record from [`Log::offered`].
    pub fn hand_over(&mut self) {
        if let Some(state) = &mut self.replicated {
            state.is_unsaved = true;
        }
        if let Some((Offer::HardState(hard_state), ..)) = self.offered() {
            let state = self.replicated();
            state.flushes_commit &= hard_state != state.hard_state;
            state.handed = hard_state;
            return;
        }
        let batch = &self.batches[self.handed];
        let entry_bytes = batch.commands.outline().len().min(self.entry_bytes_max + self.entry_bytes_max / 8);
        self.last_entry_bytes = entry_bytes.max(self.last_entry_bytes / 8 * 7);
        self.last_entry_waiters = batch.waiters.size();
        self.handed += 1;
    }

    /// Records that all records handed to a flush are written.
    pub fn flushed(&mut self) {
        self.written = self.handed;
        if let Some(state) = &mut self.replicated {
            state.written = state.handed;
        }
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

    /// Removes the first entry, after all its commands were applied.
    pub fn finish(&mut self) -> Publishes {
        assert!(self.is_durable(self.applied + 1), "only written and committed entries are applied");
        let batch = self.batches.pop_front().expect("an entry was being applied");
        self.bytes -= batch.bytes;
        self.spare_bytes -= batch.spare_bytes;
        self.applied += 1;
        self.handed -= 1;
        self.written -= 1;
        if let Some(state) = &mut self.replicated {
            state.applied_term = batch.term;
            let is_decided = |it: &mut Displaced| it.index == self.applied || it.batches[0].term < batch.term;
            if let Some(Displaced { index, mut batches }) = state.displaced.take_if(is_decided) {
                // Every log that has a later one of these entries has the first too.
                if batches[0].term != batch.term {
                    state.overwritten.0.extend(batches);
                } else if batches.pop_front().is_some() && !batches.is_empty() {
                    state.displaced = Some(Displaced { index: index + 1, batches });
                }
            }
        }
        batch.publishes
    }

    /// Drops the closed entries that are not known to be written, and with `all` the written ones too. They
    /// may or may not be on disk. Returns their waiters.
    pub fn abandon(&mut self, all: bool) -> Vec<Waiters> {
        let mut unsent = self.batches.split_off(self.closed());
        let abandoned = self.truncate(if all { 0 } else { self.written });
        if let Some(state) = &mut self.replicated {
            state.unsealed = unsent.len();
        }
        self.batches.append(&mut unsent);
        abandoned.into_iter().map(|batch| batch.waiters).collect()
    }

    /// Removes from the open entries the commands whose waiters match `should_withdraw`, and returns those
    /// waiters.
    pub fn withdraw(&mut self, should_withdraw: impl Fn(&Waiter) -> bool) -> Vec<Waiter> {
        let mut withdrawn = Vec::new();
        // Closed entries stay, because Raft or a flush has them.
        for mut batch in self.truncate(self.closed()) {
            let mut rest = batch.commands.join();
            while let Some((number, waiter)) = batch.waiters.pop() {
                let ((time, command), more) = command::read(rest);
                if should_withdraw(&waiter) {
                    withdrawn.push(waiter);
                } else if !matches!(command, Command::Totals(_)) {
                    self.add(number, time, &command, waiter);
                }
                rest = more;
            }
        }
        withdrawn
    }

    /// Panics if an invariant of the log is broken.
    pub fn check(&self) {
        assert!(self.written <= self.handed && self.handed <= self.sealed(), "entries are written in order");
        assert_eq!(
            self.bytes,
            self.batches.iter().map(|batch| batch.bytes).sum::<usize>(),
            "the bytes of a log"
        );
        assert_eq!(self.spare_bytes, self.batches.iter().map(|batch| batch.spare_bytes).sum::<usize>());
        assert!(self.batches.iter().skip(1).all(|batch| batch.applied == 0), "entries are applied in order");
        let numbers = self.batches.iter().flat_map(|batch| batch.waiters.numbers());
        assert!(numbers.chain([self.proposed]).is_sorted(), "commands keep the order of their proposal");
        if let Some(state) = &self.replicated {
            let stages = [state.written, state.handed, state.hard_state];
            assert!(stages.is_sorted_by_key(|stage| stage.term), "the term decreases: {stages:?}");
            assert!(stages.is_sorted_by_key(|stage| stage.commit), "the commit index decreases: {stages:?}");
            assert!(self.applied <= state.hard_state.commit, "only committed entries are applied");
        }
    }
}
