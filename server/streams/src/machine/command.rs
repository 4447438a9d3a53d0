//! The commands in a stream's log, their outcomes and their decoding.
//!
//! Each command is stored with the Unix time at which it was ordered. The order of variants and fields is
//! part of the storage format.

use std::collections::BTreeMap;

use ringbolt_protocol::swar;
use serde::{Deserialize, Serialize};

use crate::base::counter::Totals;
use crate::base::error::Error;
use crate::base::json::parse_stored;
use crate::base::members::{Assignment, Base, Members};
use crate::base::varint;
use crate::config::consumer::ConsumerConfig;
use crate::config::stream::StreamConfig;
use crate::config::task_limits::OwnLimits;
use crate::consumer::progress::Update;
use crate::consumer::state::{Consumer, Definition};
use crate::context::host::StreamId;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Message<'a> {
    pub subject: &'a str,
    #[serde(with = "serde_bytes")]
    pub headers: &'a [u8],
    #[serde(with = "serde_bytes")]
    pub payload: &'a [u8],
}

impl<'a> Message<'a> {
    /// Decodes the first message of an encoded batch. Also returns the remaining bytes.
    pub fn take(batch: &'a [u8]) -> Option<(Message<'a>, &'a [u8])> {
        postcard::take_from_bytes(batch).ok()
    }
}

/// The properties of a stream that are fixed when it is created.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Birth {
    pub account: String,
    /// Unix time in nanoseconds.
    pub created: u64,
    /// The seed of the stream's hashes, which no client knows.
    pub seed: u64,
}

/// A stream that copies this one, and the key of that source in its configuration.
pub type CopierId = (StreamId, String);

/// Identifies a message of another stream. [Bookmarks](super::bookmarks) are stored in the same form.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Position {
    /// The Unix time at which that stream was created.
    pub created: u64,
    pub sequence: u64,
    /// The message's timestamp.
    pub time: u64,
}

/// How far the schedules have fired. Schedules fire in the order of their due times and sequences. Those with
/// a sequence below `end` have fired up to this `time` and `sequence`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct FiredTo {
    #[serde(alias = "created")]
    pub end: u64,
    pub sequence: u64,
    pub time: u64,
}

/// The body of a purge request.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Purge {
    pub filter: String,
    /// Only messages below this sequence are removed. 0 means no limit.
    pub seq: u64,
    /// The number of newest matching messages to keep.
    pub keep: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Command<'a> {
    Publish(#[serde(borrow)] Message<'a>),
    /// Stores the message at position `at` of a mirror's or source's origin. Does nothing unless `after` is
    /// the last position copied from that origin.
    Copy {
        origin: &'a str,
        after: Position,
        at: Position,
        message: Message<'a>,
    },
    Remove(u64),
    /// Removes messages that no consumer needs any longer.
    Release(Vec<u64>),
    Purge(Purge),
    /// Removes the messages and message ids that have expired at the command's time.
    Expire,
    /// Creates the stream, with its configuration as JSON.
    Create(Birth, &'a str),
    /// Replaces the configuration, given as JSON.
    Configure(&'a str),
    /// Deletes the stream.
    Delete,
    /// Creates or updates a consumer.
    Define(Definition),
    /// Deletes the consumer with this name.
    Dismiss(&'a str),
    /// Commits progress of the consumer with this name.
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
    /// Stores a message of the fast batch with this token, unless an earlier message of the batch was
    /// refused.
    Append(u64, Message<'a>),
    /// Ends the fast batch with this token.
    ForgetBatch(u64),
    /// Begins an entry of a counter stream, with the totals of the subjects that it adds to.
    Totals(Totals),
    /// Stores the output of the schedule with this sequence.
    Fire {
        schedule: u64,
        fired_to: FiredTo,
        message: Message<'a>,
    },
    /// Removes a message, and has each replica overwrite its bytes.
    Erase(u64),
    /// The clock has stepped, or may have. `reached` is `None` if the clock now counts as correct. Otherwise
    /// it is the time before the step back, or 0 if that is unknown.
    Clock {
        reached: Option<u64>,
    },
    /// Changes the records of one task, whatever the stream's limits.
    TaskRecords(TaskRecords<'a>),
    /// Stores the job of an accepted task, whatever the stream's limits.
    TaskJob(Message<'a>),
    /// Sets or removes bookmarks.
    Bookmarks(Vec<(String, Option<Position>)>),
    /// The next command that applies `max_age` does so only below this sequence.
    LimitExpiry(u64),
    /// Replaces the bookmark with the limits of the tenant with this encoded name.
    TenantLimits(&'a str, OwnLimits),
    /// Like `Expire`, but ends after a portion of the records of one task.
    ExpirePortion,
    /// Gives the link with this sequence these headers and no payload, unless it is gone.
    ForgetChild(u64, &'a serde_bytes::Bytes),
    /// Has each replica overwrite the bytes of all removed messages. The token names this erasure.
    EraseRemoved(u64),
    /// The clock has jumped by `nanos` since it stamped the messages from `first` on. A step back takes back
    /// earlier jumps.
    ClockJump {
        first: u64,
        nanos: i64,
    },
}

/// A record is named by its *kind*, which is the end of its subject. A kind that ends with a dot stands for
/// the next record of a numbered series, or in `removed` for the whole series.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct TaskRecords<'a> {
    pub id: &'a str,
    /// The command accepts new work, so a full store refuses it.
    pub is_new: bool,
    /// The command does nothing unless the records `submitted` and `final` have these sequences. 0 stands for
    /// an absent record.
    pub submitted: u64,
    pub end: u64,
    /// Each has its kind as its subject, and replaces a record of that kind.
    #[serde(borrow)]
    pub stored: Vec<Message<'a>>,
    pub removed: Vec<&'a str>,
    pub link: Option<ChildLink<'a>>,
}

/// The record that a parent has of a child. It changes when the child starts or ends.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ChildLink<'a> {
    /// 0 adds a link, whose number becomes a header of the child's record `submitted`.
    pub number: u64,
    /// Its subject is the parent's id.
    #[serde(borrow)]
    pub record: Message<'a>,
}

/// `Assign` and `Members` are replicated. The other commands occur only in local entries, which Raft does not
/// see.
#[derive(Debug, Serialize, Deserialize)]
pub enum ClusterCommand<'a> {
    Assign(Assignment),
    Members(Members),
    Rebase(Base, Members),
    /// Sequences that the leader no longer has.
    Gaps(Vec<std::ops::Range<u64>>),
    /// Snapshot records with the state that this replica is missing.
    CatchUp(#[serde(borrow)] &'a serde_bytes::Bytes),
}

impl<'a> From<ClusterCommand<'a>> for Command<'a> {
    fn from(command: ClusterCommand<'a>) -> Command<'a> {
        Command::Cluster(Box::new(command))
    }
}

/// The result of applying a command.
#[derive(Debug)]
pub enum Outcome {
    Done,
    /// The message's sequence, and the previous sequence with the same subject, which is 0 unless the stream
    /// republishes. The latter is `None` for an atomic batch, and for a message that was dropped for lack of
    /// interest.
    Stored(u64, Option<u64>),
    /// The message's sequence, and the counter's new total.
    Counted(u64, Box<str>),
    /// The sequence of the earlier message with the same id.
    Duplicate(u64),
    /// The number of messages removed.
    Purged(u64),
    /// The key of the created or updated consumer.
    Defined(usize),
    /// The deleted consumer.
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

    /// The message whose payload may stay in a shared buffer while the command is in the log.
    pub fn first_message(&mut self) -> Option<&mut Message<'a>> {
        match self {
            Command::Publish(message) | Command::TaskJob(message) => Some(message),
            Command::TaskRecords(records) => records.stored.first_mut(),
            _ => None,
        }
    }

    pub fn stores_messages(&self) -> bool {
        self.message().is_some() || matches!(self, Command::Batch(_) | Command::Fire { .. })
    }

    /// Whether the data nested in the command is valid: JSON configurations, members and encoded batches.
    pub fn is_well_formed(&self) -> bool {
        match self {
            Command::Create(_, config) | Command::Configure(config) => {
                parse_stored::<StreamConfig>(config).is_ok()
            }
            Command::Define(definition) | Command::Reset(definition) => {
                parse_stored::<ConsumerConfig>(&definition.config).is_ok()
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

/// The number of the variant [`Command::Publish`].
const PUBLISH: u8 = 0;

/// Appends the same bytes as postcard does for `(time, Command::Publish(message))`.
#[inline(always)]
pub fn write_publish(time: u64, Message { subject, headers, payload }: Message<'_>, out: &mut Vec<u8>) {
    out.reserve(4 * varint::BYTES_MAX + 1 + subject.len() + headers.len() + payload.len());
    varint::put(time, out);
    out.push(PUBLISH);
    for part in [subject.as_bytes(), headers, payload] {
        varint::put(part.len() as u64, out);
        if !part.is_empty() {
            out.extend_from_slice(part);
        }
    }
}

/// Decodes the first command if it is a valid [`Command::Publish`]. A subject that equals `likely` needs no
/// validation.
#[inline(always)]
pub fn read_publish<'a>(mut bytes: &'a [u8], likely: &'a str) -> Option<((u64, Message<'a>), &'a [u8])> {
    let time = varint::take(&mut bytes)?;
    bytes = bytes.strip_prefix(&[PUBLISH])?;
    let subject = varint::take_bytes(&mut bytes)?;
    let headers = varint::take_bytes(&mut bytes)?;
    let payload = varint::take_bytes(&mut bytes)?;
    let subject =
        if swar::same(subject, likely.as_bytes()) { likely } else { str::from_utf8(subject).ok()? };
    Some(((time, Message { subject, headers, payload }), bytes))
}

/// The commands after the valid publishes at the start of `commands`.
pub fn skip_publishes(mut commands: &[u8]) -> &[u8] {
    let mut subject = "";
    while let Some(((_, message), rest)) = read_publish(commands, subject) {
        (subject, commands) = (message.subject, rest);
    }
    commands
}

/// Decodes a command that another process wrote.
pub fn try_read(bytes: &[u8]) -> Option<Decoded<'_>> {
    postcard::take_from_bytes(bytes).ok().filter(|((_, command), _): &Decoded<'_>| command.is_well_formed())
}

/// The commands of an entry, up to the first that does not decode.
pub fn read_all(commands: &[u8]) -> impl Iterator<Item = Command<'_>> {
    std::iter::successors(try_read(commands), |(_, rest)| try_read(rest)).map(|((_, command), _)| command)
}

/// Whether any of the encoded commands may add messages to the stream.
pub fn may_add_messages(commands: &[u8]) -> bool {
    read_all(commands).any(|command| match &command {
        Command::Import(_) => true,
        Command::TaskRecords(records) => records.is_new,
        Command::Cluster(command) => matches!(**command, ClusterCommand::CatchUp(_)),
        command => command.stores_messages(),
    })
}

/// Whether the bytes consist entirely of well-formed commands.
pub fn are_valid(mut commands: &[u8]) -> bool {
    commands = skip_publishes(commands);
    while let Some((_, rest)) = try_read(commands) {
        commands = skip_publishes(rest);
    }
    commands.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::frame;
    use crate::sim::Dice;

    #[test]
    fn publishes_are_written_and_read_as_postcard_does() {
        let mut dice = Dice(1);
        let fields = |(time, message): (u64, Message<'_>)| format!("{time} {message:?}");
        for round in 0..2000 {
            let time = u64::MAX.unbounded_shr(round % 65) ^ dice.below(100) as u64;
            let [subject, headers, payload] = [(); 3].map(|()| "é".repeat(dice.below(3) * dice.below(70)));
            let message =
                Message { subject: &subject, headers: headers.as_bytes(), payload: payload.as_bytes() };
            let mut bytes = Vec::new();
            write_publish(time, message, &mut bytes);
            assert_eq!(bytes, frame::encode(&(time, Command::Publish(message))));
            assert_eq!(read_publish(&bytes, "").map(|(read, _)| fields(read)), Some(fields((time, message))));

            let damaged = dice.below(bytes.len().min(16));
            bytes[damaged] ^= 1 << dice.below(8);
            bytes.truncate(bytes.len() - dice.below(2));
            if let Some((read, rest)) = read_publish(&bytes, &subject) {
                let Some(((time, Command::Publish(message)), expected)) = try_read(&bytes) else {
                    panic!("postcard refuses {bytes:?}")
                };
                assert_eq!((fields(read), rest), (fields((time, message)), expected));
            }
        }
    }
}
