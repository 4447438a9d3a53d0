//! Begins each log entry of a counter stream with the totals that its increments add to.
//!
//! Applying a command never reads a message body, because a replica's copy may be damaged. The leader holds
//! an entry back until all earlier ones are applied, and reads the totals then.

use super::state::Lookup;
use crate::base::budget::Budget;
use crate::base::counter::Total;
use crate::base::time::SECOND;
use crate::context::turn::Turn;
use crate::index::messages::{Messages, Unread};
use crate::machine::command::{self, Command, Message};
use crate::stream::state::Stream;
use std::task::{Poll, ready};

/// The increments of further subjects are refused, so that the entry fits a frame between nodes.
const TOTALS_BYTES_MAX: usize = 8 << 20;

impl Stream {
    /// Returns when there is more to do.
    pub(super) fn supply_totals(&mut self, turn: &mut Turn<'_>) -> Option<u64> {
        let (first, commands) = self.log.awaiting_totals()?;
        let lookup = &mut self.publishing.get_or_insert_default().lookup;
        if lookup.entry != (first, commands.len()) {
            *lookup = Lookup { entry: (first, commands.len()), ..Lookup::default() };
        }
        if lookup.search(commands, &mut self.machine.messages, &mut turn.budget).is_pending() {
            return Some(if turn.budget.is_spent() { 0 } else { turn.clock.now + SECOND });
        }
        self.log.prepend_totals(turn.clock.unix, &Command::Totals(std::mem::take(lookup).totals));
        Some(0)
    }
}

impl Lookup {
    fn search(&mut self, commands: &[u8], messages: &mut Messages, budget: &mut Budget) -> Poll<()> {
        while self.offsets.0 < commands.len() {
            let ((_, command), rest) = command::read(&commands[self.offsets.0..]);
            if let Command::Batch(batch) = command {
                while let Some((message, rest)) = Message::take(&batch[self.offsets.1..]) {
                    ready!(self.find(message.subject, messages, budget));
                    self.offsets.1 = batch.len() - rest.len();
                }
            } else if let Some(message) = command.message() {
                ready!(self.find(message.subject, messages, budget));
            }
            self.offsets = (commands.len() - rest.len(), 0);
        }
        Poll::Ready(())
    }

    fn find(&mut self, subject: &str, messages: &mut Messages, budget: &mut Budget) -> Poll<()> {
        ready!(budget.take(2));
        if self.bytes < TOTALS_BYTES_MAX
            && !self.totals.contains_key(subject)
            && let Some(last) = ready!(messages.last_of(subject, budget))
        {
            let total = match messages.read(last, false) {
                Ok(message) => {
                    budget.charge(8 + message.whole.len() / 16);
                    self.bytes += subject.len() + message.whole.len();
                    Total::read(message.parts())
                }
                Err(Unread::Cold) => return Poll::Pending,
                Err(Unread::Failing | Unread::Lost | Unread::Absent) => None,
            };
            self.totals.insert(subject.to_owned(), total);
        }
        Poll::Ready(())
    }
}
