//! The changes of sessions' consumers that are in the log together, and so share a sync.

use std::collections::BTreeMap;

use crate::stream::log::Log;

#[derive(Debug, Default)]
pub struct LoggedCalls {
    /// The number of each consumer's command.
    commands: BTreeMap<String, u64>,
    last: u64,
}

impl LoggedCalls {
    pub fn add(&mut self, consumer: &str, command: u64, log: &Log) {
        // The log may have lost commands without an outcome.
        if log.has_applied(self.last) {
            self.commands.clear();
        }
        self.commands.insert(consumer.to_owned(), command);
        self.last = command;
    }

    pub fn remove(&mut self, consumer: &str) {
        self.commands.remove(consumer);
    }

    /// At least the number of commands that are not yet applied.
    pub fn count(&self) -> usize {
        self.commands.len()
    }

    /// The last command of one consumer or of any, unless it is applied.
    pub fn unapplied(&self, consumer: Option<&str>, log: &Log) -> Option<u64> {
        let command = match consumer {
            Some(name) => *self.commands.get(name)?,
            None => self.last,
        };
        (!log.has_applied(command)).then_some(command)
    }
}
