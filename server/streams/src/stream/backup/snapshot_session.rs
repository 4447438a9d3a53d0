//! Sends a stream to the client of a `STREAM.SNAPSHOT`, without pausing the stream.
//!
//! Consumers are saved before the messages, so a restored consumer may repeat a message but never skips one.

use crate::api::requests::Snapshot;
use crate::api::restore::SNAPSHOT_ACKS;
use crate::archive::consumers::Saved;
use crate::archive::decoder::Buffer;
use crate::archive::records::Lineage;
use crate::archive::{entries, s2};
use crate::base::time::{MILLISECOND, SECOND, Time};
use crate::context::content::{Content, Response, Status};
use crate::context::host::{Outgoing, Reach};
use crate::context::reply::Destination;
use crate::context::turn::Turn;
use crate::index::messages::ReadError;
use crate::machine::bookmarks::TOMBSTONES;
use crate::machine::state::Machine;
use crate::stream::log::Log;
use serde_json::json;
use std::task::{Poll, ready};

/// The uncompressed size of an S2 frame.
const FRAME_BYTES: usize = 64 << 10;
/// How long the first chunk waits for a subscriber.
const INTEREST_TIMEOUT_NANOS: u64 = 2 * SECOND;
/// How long a chunk waits for the client to acknowledge or read earlier ones.
const FLOW_TIMEOUT_NANOS: u64 = 5 * SECOND;
/// The retry interval of a session that waits.
const POLL_NANOS: u64 = 2 * MILLISECOND;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Phase {
    /// Saves the consumers. Holds the key of the next one.
    Consumers(usize),
    /// Waits until this command is applied, so that the messages which the saved consumers have released are
    /// gone.
    State(u64),
    Messages,
    Done,
}

#[derive(Debug)]
pub struct SnapshotSession {
    id: String,
    /// The client's deliver subject.
    subject: String,
    chunk_bytes: usize,
    /// How many chunks may be unacknowledged.
    window: u64,
    /// The number of chunks sent.
    sent: u64,
    /// The number of chunks acknowledged.
    acknowledged: u64,
    /// Since when the next chunk cannot be sent, in monotonic nanoseconds.
    blocked_since: Option<u64>,
    began: Time,
    phase: Phase,
    consumer_count: u64,
    /// The archive entries of the saved consumers. They are held back because they must follow the state.
    consumer_entries: Vec<u8>,
    /// The sequences of the saved state that remain to be written.
    remaining: std::ops::Range<u64>,
    /// How many messages of the saved state are not written.
    missing: u64,
    /// How many more later messages may be written in place of overwritten ones.
    replacements: u64,
    /// Archive bytes that are not yet compressed.
    plain: Buffer,
    /// Compressed bytes that are not yet sent.
    compressed: Buffer,
}

impl SnapshotSession {
    pub fn new(request: Snapshot, turn: &mut Turn<'_>) -> SnapshotSession {
        let size = |requested: i64, default, limit| {
            if requested == 0 { default } else { requested.clamp(1 << 10, limit) }
        };
        let chunk_bytes = size(request.chunk_size, 128 << 10, 1 << 20);
        let mut compressed = Buffer::default();
        compressed.tail().extend_from_slice(s2::MAGIC);
        SnapshotSession {
            id: turn.random_name(22),
            subject: request.deliver_subject,
            chunk_bytes: chunk_bytes as usize,
            window: (size(request.window_size, 8 << 20, 32 << 20) / chunk_bytes).max(1) as u64,
            sent: 0,
            acknowledged: 0,
            blocked_since: None,
            began: Time(turn.clock.unix),
            phase: Phase::Consumers(if request.no_consumers { usize::MAX } else { 0 }),
            consumer_count: 0,
            consumer_entries: Vec::new(),
            remaining: 0..0,
            missing: 0,
            replacements: 0,
            plain: Buffer::default(),
            compressed,
        }
    }

    pub fn bytes(&self) -> usize {
        self.consumer_entries.capacity() + self.plain.capacity() + self.compressed.capacity()
    }

    /// Counts a chunk's acknowledgement if `id` is this session's.
    pub fn acknowledge(&mut self, id: &str) {
        self.acknowledged = self.sent.min(self.acknowledged + u64::from(id == self.id));
    }

    /// Writes, compresses and sends the archive. Returns when to run again, or `None` if the session has
    /// ended.
    pub fn serve(&mut self, machine: &mut Machine, log: &Log, turn: &mut Turn<'_>) -> Option<u64> {
        let failure = loop {
            let plain = self.plain.rest().len();
            let compressed = self.compressed.rest().len();
            let is_done = self.phase == Phase::Done;
            let progress = if turn.budget.is_spent() {
                return Some(0);
            } else if compressed >= self.chunk_bytes || is_done && plain == 0 && compressed > 0 {
                self.send(machine, turn)
            } else if plain >= FRAME_BYTES || is_done && plain > 0 {
                turn.budget.charge_bytes(8 * plain.min(FRAME_BYTES));
                s2::write_frame(self.plain.take(FRAME_BYTES), self.compressed.tail());
                continue;
            } else if is_done {
                break None;
            } else {
                self.write_entry(machine, log, turn)
            };
            match progress {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(status)) => break Some(status),
                Poll::Pending => return Some(turn.clock.now + POLL_NANOS),
            }
        };
        self.end(failure, machine, turn);
        None
    }

    /// Sends the empty last chunk or the failure, and the advisory.
    pub fn end(&self, failure: Option<Status>, machine: &Machine, turn: &mut Turn<'_>) {
        let account = &machine.birth.account;
        let name = &machine.config.name;
        match failure {
            Some(status) => turn.status(Destination::new(account, &self.subject), &status),
            None => turn.confirm_ack(Destination::new(account, &self.subject)),
        }
        let fields = json!({
            "stream": name, "start": self.began, "end": Time(turn.clock.unix), "client": { "acc": account },
        });
        turn.advise(account, format_args!("STREAM.SNAPSHOT_COMPLETE.{name}"), "snapshot_complete", || fields);
    }

    fn send(&mut self, machine: &Machine, turn: &mut Turn<'_>) -> Poll<Result<(), Status>> {
        let to = Destination::new(&machine.birth.account, &self.subject);
        let now = turn.clock.now;
        let (timeout, reason) = match turn.reach(to) {
            Reach::Ready if self.sent < self.acknowledged + self.window => {
                self.sent += 1;
                self.blocked_since = None;
                let whole = self.compressed.take(self.chunk_bytes);
                let reply = format!(
                    "{SNAPSHOT_ACKS}{}.{}.{}.{}",
                    machine.config.name,
                    self.id,
                    whole.len(),
                    self.sent
                );
                let chunk = Outgoing { reply: reply.as_bytes(), whole, ..Outgoing::default() };
                turn.send(to, chunk, Content::Response(Response::default()));
                return Poll::Ready(Ok(()));
            }
            Reach::Nobody => (if self.sent == 0 { INTEREST_TIMEOUT_NANOS } else { 0 }, "No Interest"),
            Reach::Ready | Reach::Full => (FLOW_TIMEOUT_NANOS, "No Flow Response"),
        };
        if now < *self.blocked_since.get_or_insert(now) + timeout {
            Poll::Pending
        } else {
            Poll::Ready(Err(Status::new(408, reason)))
        }
    }

    fn write_entry(
        &mut self,
        machine: &mut Machine,
        log: &Log,
        turn: &mut Turn<'_>,
    ) -> Poll<Result<(), Status>> {
        turn.budget.charge(4);
        match self.phase {
            Phase::Consumers(key) if key < machine.consumers.all.capacity() => {
                if let Some(consumer) = machine
                    .consumers
                    .all
                    .get(key)
                    .filter(|consumer| consumer.is_logged || !consumer.config.durable_name.is_empty())
                {
                    let text = serde_json::to_vec(&Saved::of(consumer, turn.clock.unix))
                        .expect("keys are numbers or text");
                    turn.budget.charge(text.len() / 4);
                    let name = format!("{}{}", entries::CONSUMERS, consumer.config.name);
                    entries::write_file(&name, self.began.0, &text, &mut self.consumer_entries);
                    self.consumer_count += 1;
                }
                self.phase = Phase::Consumers(key + 1);
            }
            Phase::Consumers(_) => self.phase = Phase::State(log.proposed),
            // A full disk must not prevent a snapshot.
            Phase::State(command)
                if !log.has_applied(command) && turn.clock.unix.abs_diff(self.began.0) < SECOND =>
            {
                return Poll::Pending;
            }
            Phase::State(_) if machine.is_storing_batch() => return Poll::Pending,
            Phase::State(_) => self.write_state(machine),
            Phase::Messages | Phase::Done => return self.write_message(machine),
        }
        Poll::Ready(Ok(()))
    }

    fn write_state(&mut self, machine: &Machine) {
        let mut state = machine.state();
        let count = std::mem::take(&mut self.consumer_count);
        let consumers = std::mem::take(&mut self.consumer_entries);
        let out = self.plain.tail();
        let mut positions = machine.counters.positions.clone();
        // With the secret of the suffixes, a tombstone would confirm a guess of what was deleted.
        positions.retain(|name, _| !TOMBSTONES.owns(name));
        let lineage = Lineage { created: machine.birth.created, positions };
        state["consumer_count"] = count.into();
        state["ringbolt"] = json!(lineage);
        out.extend_from_slice(entries::MAGIC);
        entries::write_file(entries::STATE, self.began.0, state.to_string().as_bytes(), out);
        out.extend_from_slice(&consumers);
        self.phase = Phase::Messages;
        self.remaining = 0..machine.end();
        self.missing = machine.messages.count;
        self.replacements = 4 * self.missing + (1 << 20);
    }

    fn write_message(&mut self, machine: &mut Machine) -> Poll<Result<(), Status>> {
        // If a key of a bucket was overwritten before it was saved, its new value must be saved instead.
        let follows_overwrites =
            self.missing > 0 && (machine.config.max_msgs_per_subject > 0 || machine.config.allow_rollup_hdrs);
        let next = ready!(machine.messages.at_least(self.remaining.start)).map(|entry| entry.sequence);
        let Some(sequence) = next.filter(|&next| next < self.remaining.end || follows_overwrites) else {
            if follows_overwrites && machine.is_storing_batch() {
                return Poll::Pending;
            }
            entries::write_file("", 0, b"", self.plain.tail());
            self.phase = Phase::Done;
            return Poll::Ready(Ok(()));
        };
        match machine.messages.read(sequence, true) {
            Ok(message) => entries::write_message(message, self.plain.tail()),
            Err(ReadError::Cold) => return Poll::Pending,
            Err(_) => Err(Status::owned(500, format!("message {sequence} cannot be read from disk")))?,
        }
        self.remaining.start = sequence + 1;
        let count = if sequence < self.remaining.end { &mut self.missing } else { &mut self.replacements };
        *count =
            count.checked_sub(1).ok_or(Status::new(500, "the stream changes faster than it can be sent"))?;
        Poll::Ready(Ok(()))
    }
}
