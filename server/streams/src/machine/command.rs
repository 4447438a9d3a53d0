//! What the log holds, each with the time at which it was ordered. The order of variants is part of the
//! format.

use crate::base::counter::Totals;
use crate::base::error::Error;
use crate::base::members::{Assignment, Base, Members};
use crate::config::consumer::ConsumerConfig;
use crate::config::stream::StreamConfig;
use crate::consumer::progress::Update;
use crate::consumer::state::{Consumer, Definition};
use crate::context::host::StreamId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Message<'a> {
    pub subject: &'a str,
    #[serde(with = "serde_bytes")]
    pub headers: &'a [u8],
    #[serde(with = "serde_bytes")]
    pub payload: &'a [u8],
}

impl<'a> Message<'a> {
    /// The first message of a batch, and the others.
    pub fn take(batch: &'a [u8]) -> Option<(Message<'a>, &'a [u8])> {
        postcard::take_from_bytes(batch).ok()
    }
}

/// What does not change while a stream lives.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Birth {
    pub account: String,
    pub created: u64,
    /// Of its hashes; no client knows it.
    pub seed: u64,
}

/// A stream that copies this one, and the key of that source in its configuration.
pub type CopierId = (StreamId, String);

/// A message of another stream, and when that stream was made.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Position {
    pub created: u64,
    pub sequence: u64,
    pub time: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Purge {
    pub filter: String,
    pub seq: u64,
    pub keep: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Command<'a> {
    Publish(#[serde(borrow)] Message<'a>),
    /// Of a mirror or source, if the one before it was stored.
    Copy {
        origin: &'a str,
        after: Position,
        at: Position,
        message: Message<'a>,
    },
    Remove(u64),
    /// Messages that consumers are done with.
    Release(Vec<u64>),
    Purge(Purge),
    Expire,
    /// With the configuration as JSON.
    Create(Birth, &'a str),
    Configure(&'a str),
    Delete,
    Define(Definition),
    Dismiss(&'a str),
    Progress(&'a str, Update),
    /// Sets the subject patterns that mirrors and sources copy from this stream.
    Copiers(Vec<String>),
    /// Snapshot records, for a stream that is being restored.
    Import(&'a serde_bytes::Bytes),
    /// Adds to the held messages of a work queue, and replaces its copiers' positions.
    Handover(Vec<u64>, BTreeMap<CopierId, u64>),
    Cluster(Box<ClusterCommand<'a>>),
    /// Like `Define`, and restarts the consumer's progress at the definition's start.
    Reset(Definition),
    /// The encoded messages of an atomic batch.
    Batch(&'a serde_bytes::Bytes),
    /// A message of the fast batch with this token, unless one of its earlier messages was refused.
    Append(u64, Message<'a>),
    /// No more messages of that fast batch follow.
    ForgetBatch(u64),
    /// Begins an entry of a counter stream, with the totals of the subjects that it adds to.
    Totals(Totals),
    /// The output of the schedule with this sequence.
    Fire {
        schedule: u64,
        fired_to: Position,
        message: Message<'a>,
    },
    /// Removes a message, and has each replica overwrite its bytes.
    Erase(u64),
    /// The clock has stepped, or may have. `reached` is `None` if the clock now counts as right. Otherwise it
    /// is the time before the step back, or 0 if that is unknown. Needs `Features::CLOCKS`.
    Clock {
        reached: Option<u64>,
    },
}

/// The first two are replicated. The others are only in local entries, which Raft does not see.
#[derive(Debug, Serialize, Deserialize)]
pub enum ClusterCommand<'a> {
    Assign(Assignment),
    Members(Members),
    Rebase(Base, Members),
    /// Sequences that the leader no longer has.
    Gaps(Vec<std::ops::Range<u64>>),
    /// Snapshot records of what the replica lacks.
    CatchUp(#[serde(borrow)] &'a serde_bytes::Bytes),
}

impl<'a> From<ClusterCommand<'a>> for Command<'a> {
    fn from(command: ClusterCommand<'a>) -> Command<'a> {
        Command::Cluster(Box::new(command))
    }
}

#[derive(Debug)]
pub enum Outcome {
    Done,
    /// Its sequence, and if it is kept, that of the one before with the same subject.
    Stored(u64, Option<u64>),
    /// Its sequence, and the counter's new total.
    Counted(u64, Box<str>),
    Duplicate(u64),
    Purged(u64),
    Defined(usize),
    Dismissed(Box<Consumer>),
    Refused(Error),
}

impl<'a> Command<'a> {
    /// The single message that a publisher or an origin has sent.
    pub fn message(&self) -> Option<&Message<'a>> {
        match self {
            Command::Publish(message) | Command::Copy { message, .. } | Command::Append(_, message) => {
                Some(message)
            }
            _ => None,
        }
    }

    pub fn stores_messages(&self) -> bool {
        self.message().is_some() || matches!(self, Command::Batch(_) | Command::Fire { .. })
    }

    /// Whether the JSON that the command carries parses.
    pub fn is_well_formed(&self) -> bool {
        match self {
            Command::Create(_, config) | Command::Configure(config) => {
                serde_json::from_str::<StreamConfig>(config).is_ok()
            }
            Command::Define(definition) | Command::Reset(definition) => {
                serde_json::from_str::<ConsumerConfig>(&definition.config).is_ok()
            }
            Command::Cluster(command) => match &**command {
                ClusterCommand::Assign(assignment) => Command::Configure(&assignment.config).is_well_formed(),
                ClusterCommand::Members(members) | ClusterCommand::Rebase(_, members) => members.is_valid(),
                ClusterCommand::Gaps(_) | ClusterCommand::CatchUp(_) => true,
            },
            Command::Batch(batch) => {
                std::iter::successors(Message::take(batch), |(_, rest)| Message::take(rest))
                    .any(|(_, rest)| rest.is_empty())
            }
            _ => true,
        }
    }
}

/// A command with its time, and the bytes after it.
pub type Decoded<'a> = ((u64, Command<'a>), &'a [u8]);

/// Decodes a command that this process wrote or has validated.
pub fn read(bytes: &[u8]) -> Decoded<'_> {
    postcard::take_from_bytes(bytes).expect("the command is valid")
}

/// Decodes a command that another process wrote.
pub fn try_read(bytes: &[u8]) -> Option<Decoded<'_>> {
    postcard::take_from_bytes(bytes).ok().filter(|((_, command), _): &Decoded<'_>| command.is_well_formed())
}

/// The commands of an entry, up to the first that does not decode.
pub fn read_all(commands: &[u8]) -> impl Iterator<Item = Command<'_>> {
    std::iter::successors(try_read(commands), |(_, rest)| try_read(rest)).map(|((_, command), _)| command)
}

pub fn add_messages(commands: &[u8]) -> bool {
    read_all(commands).any(|command| command.stores_messages() || matches!(command, Command::Import(_)))
}

pub fn are_valid(mut commands: &[u8]) -> bool {
    while let Some((_, rest)) = try_read(commands) {
        commands = rest;
    }
    commands.is_empty()
}
