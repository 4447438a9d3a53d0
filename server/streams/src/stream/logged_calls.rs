//! The API calls whose commands are in the log together, and so share a sync.
//!
//! A call is checked against the applied state. It may therefore start behind a logged call only if that
//! call cannot change its checks or its answer. The log keeps the order of their effects.

use std::collections::VecDeque;

use super::log::Log;
use crate::api::requests::{Call, Request};

/// Each new call is compared with all logged ones.
const CALLS_MAX: usize = 1024;

/// What a call reads and changes.
#[derive(Clone, Debug, Default)]
pub enum Scope {
    /// A purge or deletion, which is checked when it is applied.
    Messages,
    /// The name is empty if the server chooses it.
    Consumer(String),
    #[default]
    Stream,
}

impl Scope {
    pub fn of(request: &Request, call: &Call) -> Scope {
        match request {
            Request::Purge(_) | Request::Remove(_) => Scope::Messages,
            Request::Define(define) => Scope::Consumer(define.config.name.clone()),
            Request::Dismiss => Scope::Consumer(call.rest.clone()),
            _ => Scope::Stream,
        }
    }

    fn is_independent_of(&self, other: &Scope) -> bool {
        match (self, other) {
            (Scope::Messages, Scope::Messages) => true,
            (Scope::Consumer(name), Scope::Consumer(other)) => name != other || name.is_empty(),
            _ => false,
        }
    }
}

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
        while self.commands.pop_front_if(|(command, _)| log.has_applied(*command)).is_some() {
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
