//! An API call on its way through a stream. It carries its own progress, because it leaves the queue while
//! its command is in the log, and later calls may start meanwhile.

use std::ops::Range;

use super::details::DetailsScan;
use crate::api::requests::{Call, Define, Page, Request};
use crate::machine::command::Command;

/// An API call in a stream's queue.
#[derive(Debug)]
pub struct QueuedCall {
    /// The number of the last command proposed before the call arrived. The call waits until it is applied.
    pub after_command: u64,
    pub call: Call,
    pub step: Step,
    /// Known once the call has started.
    pub scope: Scope,
    /// For the patch of a queue: the tenant whose limits the answer shows, or the empty name for any.
    pub shown_tenant: Option<compact_str::CompactString>,
}

/// The progress of a queued API call.
#[derive(Debug, Default)]
pub enum Step {
    /// The call has not started.
    #[default]
    Waiting,
    /// The subjects and deleted sequences for a stream info are being collected.
    Details(Box<DetailsScan>),
    /// A new consumer's start is being searched for in this range of sequences.
    FindingStart(Box<Define>, Range<u64>),
    /// The info of the consumer with this key is returned once its pending messages are counted.
    ConsumerInfo(usize),
    /// The consumer with this key is reset to this sequence, once the sequence is validated.
    Resetting(usize, u64),
    /// A page of consumer names or infos is being built.
    Listing(Page),
    /// The tasks of the jobs that the call removes are being canceled.
    RemovingJobs(Box<JobRemoval>),
}

/// A purge or a deletion in the queue of a capability.
#[derive(Debug)]
pub struct JobRemoval {
    pub command: Command<'static>,
    /// The sequences that the command removes, apart from the last `keep` jobs.
    pub jobs: Range<u64>,
    pub keep: u64,
    /// The call now waits for the leader of the records.
    pub is_announced: bool,
}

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

    pub fn is_independent_of(&self, other: &Scope) -> bool {
        match (self, other) {
            (Scope::Messages, Scope::Messages) => true,
            (Scope::Consumer(name), Scope::Consumer(other)) => name != other || name.is_empty(),
            _ => false,
        }
    }
}
