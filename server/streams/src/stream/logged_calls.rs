//! The API calls whose commands are in the log together, and so share a sync.
//!
//! A call is checked against the applied state. It may therefore start behind a logged call only if that
//! call cannot change its checks or its answer. The log keeps the order of their effects.

use std::collections::VecDeque;

use super::log::Log;
use super::queued_call::Scope;

/// Each new call is compared with all logged ones.
const CALLS_MAX: usize = 1024;

#[derive(Debug, Default)]
pub struct LoggedCalls {
    /// The number of each call's command, in ascending order.
    commands: VecDeque<(u64, Scope)>,
}

impl LoggedCalls {
    pub fn add(&mut self, command: u64, scope: Scope) {
        self.commands.push_back((command, scope));
    }

    /// Forgets the commands that were applied, or that the log has lost without an outcome.
    #[inline]
    pub fn update(&mut self, log: &Log) {
        while self.commands.front().is_some_and(|&(command, _)| log.has_applied(command)) {
            self.commands.pop_front();
            if self.commands.is_empty() {
                self.commands.shrink_to(0);
            }
        }
    }

    pub fn count(&self) -> usize {
        self.commands.len()
    }

    /// The command that must be applied before a call with this scope starts.
    pub fn obstacle(&self, scope: &Scope) -> Option<u64> {
        let is_full = self.commands.len() >= CALLS_MAX;
        let last = self.commands.iter().rfind(|(_, logged)| is_full || !scope.is_independent_of(logged));
        last.map(|&(command, _)| command)
    }
}
