//! The parts of a stream that a ledger or a feed uses during a turn.

use std::task::Poll;

use crate::context::turn::Turn;
use crate::index::messages::{Messages, ReadError, Stored};
use crate::machine::state::Machine;
use crate::stream::conditions::Conditions;
use crate::stream::log::Log;

pub struct Site<'a, 't> {
    pub machine: &'a mut Machine,
    pub log: &'a mut Log,
    pub conditions: Conditions,
    pub turn: &'a mut Turn<'t>,
}

impl Site<'_, '_> {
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
pub fn read(messages: &mut Messages, sequence: Option<u64>) -> Poll<Option<Stored<'_>>> {
    read_ahead_if(false, messages, sequence)
}

/// Like [`read`], for a pass over many messages.
pub fn read_in_order(messages: &mut Messages, sequence: Option<u64>) -> Poll<Option<Stored<'_>>> {
    read_ahead_if(true, messages, sequence)
}

fn read_ahead_if(
    reads_ahead: bool,
    messages: &mut Messages,
    sequence: Option<u64>,
) -> Poll<Option<Stored<'_>>> {
    match sequence.ok_or(ReadError::Absent).and_then(|sequence| messages.read(sequence, reads_ahead)) {
        Ok(message) => Poll::Ready(Some(message)),
        Err(ReadError::Absent | ReadError::Lost) => Poll::Ready(None),
        Err(ReadError::Cold | ReadError::Failing) => Poll::Pending,
    }
}
