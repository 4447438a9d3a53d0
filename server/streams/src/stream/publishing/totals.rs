//! Begins each log entry of a counter stream with the totals that its increments add to.
//!
//! Applying a command never reads a message body, because a replica's copy may be damaged. The leader holds
//! an entry back until all earlier ones are applied, and reads the totals then.

use super::state::TotalsLookup;
use crate::base::budget::Budget;
use crate::base::counter::Total;
use crate::base::time::SECOND;
use crate::context::turn::Turn;
use crate::index::messages::{Messages, ReadError};
use crate::machine::command::{self, Command, Message};
use crate::stream::state::Stream;
use std::task::{Poll, ready};

/// Beyond this size, the increments of further subjects are refused, so that the entry fits a frame between
/// nodes.
const TOTALS_BYTES_MAX: usize = 8 << 20;

impl Stream {
    /// Reads the totals for the log entry that waits for them. Returns when to run again.
    pub(super) fn supply_totals(&mut self, turn: &mut Turn<'_>) -> Option<u64> {
        let (first, commands) = self.log.awaiting_totals()?;
        let lookup = &mut self.publishing.get_or_insert_default().totals_lookup;
        if lookup.first_command != first || lookup.entry_bytes != commands.len() {
            *lookup =
                TotalsLookup { first_command: first, entry_bytes: commands.len(), ..TotalsLookup::default() };
        }
        if lookup.search(commands, &mut self.machine.messages, &mut turn.budget).is_pending() {
            return Some(if turn.budget.is_spent() { 0 } else { turn.clock.now + SECOND });
        }
        self.log.prepend_totals(turn.clock.unix, &Command::Totals(std::mem::take(lookup).totals));
        Some(0)
    }
}

impl TotalsLookup {
    fn search(&mut self, commands: &[u8], messages: &mut Messages, budget: &mut Budget) -> Poll<()> {
        while self.command_offset < commands.len() {
            let ((_, command), rest) = command::read(&commands[self.command_offset..]);
            if let Command::Batch(batch) = command {
                while let Some((message, rest)) = Message::take(&batch[self.message_offset..]) {
                    ready!(self.read_total(message.subject, messages, budget));
                    self.message_offset = batch.len() - rest.len();
                }
            } else if let Some(message) = command.message() {
                ready!(self.read_total(message.subject, messages, budget));
            }
            self.command_offset = commands.len() - rest.len();
            self.message_offset = 0;
        }
        Poll::Ready(())
    }

    fn read_total(&mut self, subject: &str, messages: &mut Messages, budget: &mut Budget) -> Poll<()> {
        ready!(budget.take(2));
        if self.bytes < TOTALS_BYTES_MAX
            && !self.totals.contains_key(subject)
            && let Some(last) = ready!(messages.last_of(subject, budget))
        {
            let total = match messages.read(last, false) {
                Ok(message) => {
                    budget.charge(8 + message.whole.len() / 16);
                    self.bytes += subject.len() + message.whole.len();
                    let (block, payload) = message.parts();
                    Total::read(block, payload)
                }
                Err(ReadError::Cold) => return Poll::Pending,
                Err(ReadError::Failing | ReadError::Lost | ReadError::Absent) => None,
            };
            self.totals.insert(subject.to_owned(), total);
        }
        Poll::Ready(())
    }
}
