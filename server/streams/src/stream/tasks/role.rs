//! The part that a stream's leader plays for tasks.

use super::feed::Feed;
use super::ledger::state::Ledger;
use super::letters::Letters;
use super::output::{self, state::Output};
use super::request::Request;
use super::schedules::{self, state::Schedules};

/// A request for one of the roles. That for output comes with the id of its task.
#[derive(Debug)]
pub enum RoleRequest<'a> {
    Ledger(Box<Request>),
    Output(&'a str, output::request::Request),
    Schedules(schedules::request::Request),
}

#[derive(Debug)]
pub enum Role {
    Ledger(Box<Ledger>),
    Feed(Box<Feed>),
    Output(Box<Output>),
    Schedules(Box<Schedules>),
    Letters(Box<Letters>),
}

impl Role {
    pub fn bytes(&self) -> usize {
        match self {
            Role::Ledger(ledger) => ledger.bytes(),
            Role::Feed(feed) => feed.bytes(),
            Role::Output(output) => output.bytes(),
            Role::Schedules(schedules) => schedules.bytes(),
            Role::Letters(letters) => letters.bytes(),
        }
    }

    /// The size of the requests that wait for the log, as opposed to waiting for a task.
    pub fn request_bytes(&self) -> usize {
        match self {
            Role::Ledger(ledger) => ledger.request_bytes(),
            Role::Feed(_) | Role::Letters(_) => 0,
            Role::Output(output) => output.write_bytes(),
            Role::Schedules(schedules) => schedules.request_bytes(),
        }
    }

    pub fn check(&self) {
        match self {
            Role::Ledger(ledger) => ledger.check(),
            Role::Feed(feed) => feed.check(),
            Role::Output(output) => output.check(),
            Role::Schedules(schedules) => schedules.check(),
            Role::Letters(_) => {}
        }
    }
}
