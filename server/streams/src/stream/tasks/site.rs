//! The parts of a stream that a ledger or a feed uses during a turn.

use std::task::Poll;

use bytes::Bytes;

use crate::base::shared_buffer;
use crate::context::turn::Turn;
use crate::index::messages::{Messages, ReadError, Stored};
use crate::index::page::Entry;
use crate::machine::bookmarks::Change;
use crate::machine::command::{Command, Message};
use crate::machine::state::Machine;
use crate::stream::conditions::Conditions;
use crate::stream::log::Log;
use crate::stream::waiters::Waiter;

pub struct Site<'a, 't> {
    pub machine: &'a mut Machine,
    pub log: &'a mut Log,
    pub conditions: Conditions,
    pub turn: &'a mut Turn<'t>,
}

impl Site<'_, '_> {
    /// The time until a message has this age. It stays above 0 while the node cannot trust its clock.
    pub fn nanos_to_age(&self, entry: Entry, age: u64) -> u64 {
        self.machine.leaders_time_at_age(entry, age).saturating_sub(self.turn.expiry_time())
    }

    /// Proposes a command. If its first message is large, the log and the stream share one buffer for it:
    /// `buffer` if that ends with the message, and otherwise a copy.
    pub fn propose(&mut self, mut command: Command<'_>, buffer: Option<&Bytes>, waiter: Waiter) {
        let time = self.turn.clock.unix;
        match command.first_message().filter(|message| self.machine.messages.shares(message.payload)) {
            Some(&mut Message { headers, payload, .. }) => {
                let shared = buffer.and_then(|buffer| shared_buffer::share(buffer, headers, payload));
                let whole = shared.unwrap_or_else(|| [headers, payload].concat().into());
                self.log.propose_sharing(time, command, whole, waiter);
            }
            None => _ = self.log.propose(time, &command, waiter),
        }
    }

    /// Proposes a command whose effect the role will check in the stream, and returns the proposal's number.
    pub fn log_command(&mut self, command: &Command<'_>) -> u64 {
        self.log.propose(self.turn.clock.unix, command, Waiter::Tasks { number: 0, is_new: false })
    }

    pub fn set_bookmarks(&mut self, changes: Vec<Change>) -> u64 {
        self.turn.budget.charge(8 * changes.len());
        self.log_command(&Command::Bookmarks(changes))
    }

    /// Runs resumable work with a budget of its own. Returns `None` if the work is done, and otherwise
    /// whether it can continue at once, as opposed to waiting for the disk or the log.
    pub fn run(&mut self, steps: i64, work: impl FnOnce(&mut Site<'_, '_>) -> Poll<()>) -> Option<bool> {
        let Site { machine, log, conditions, turn } = self;
        turn.share(steps, |turn| {
            let is_pending = work(&mut Site { machine, log, conditions: *conditions, turn }).is_pending();
            is_pending.then(|| turn.budget.is_spent())
        })
    }
}

/// Reads a message. It is `None` if it is absent or lost, and `Pending` while the disk may still supply it.
/// Where absence has a meaning of its own, use [`super::damage`].
pub fn read(messages: &mut Messages, sequence: Option<u64>) -> Poll<Option<Stored<'_>>> {
    try_read(false, messages, sequence).map(Result::unwrap_or_default)
}

/// Like [`read`], for a pass over many messages.
pub fn read_in_order(messages: &mut Messages, sequence: Option<u64>) -> Poll<Option<Stored<'_>>> {
    try_read(true, messages, sequence).map(Result::unwrap_or_default)
}

/// The only error is [`ReadError::Lost`].
pub(super) fn try_read(
    reads_ahead: bool,
    messages: &mut Messages,
    sequence: Option<u64>,
) -> Poll<Result<Option<Stored<'_>>, ReadError>> {
    match sequence.ok_or(ReadError::Absent).and_then(|sequence| messages.read(sequence, reads_ahead)) {
        Ok(message) => Poll::Ready(Ok(Some(message))),
        Err(ReadError::Absent) => Poll::Ready(Ok(None)),
        Err(ReadError::Lost) => Poll::Ready(Err(ReadError::Lost)),
        Err(ReadError::Cold | ReadError::Failing) => Poll::Pending,
    }
}
