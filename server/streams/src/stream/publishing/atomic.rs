//! Collects an atomic batch in memory. Its commit is one command, so a crash or a failover cannot split it.

use super::state::{AtomicBatch, BATCH_ID_BYTES_MAX};
use crate::base::error::{Error, Result, refuse};
use crate::base::headers::with_header;
use crate::base::{codes, frame};
use crate::context::input::Input;
use crate::context::turn::Turn;
use crate::machine::command::{Command, Message, Outcome};
use crate::stream::state::Stream;
use crate::stream::waiters::{Committer, Waiter};
use ringbolt_protocol::{decimal, headers};
use serde_json::json;
use std::sync::Arc;

/// A batch must fit a frame between nodes, like the largest message.
const BATCH_BYTES_MAX: usize = 32 << 20;
const COMMIT: &str = "Nats-Batch-Commit";

impl Stream {
    pub(super) fn publish_atomic(
        &mut self,
        id: &[u8],
        input: &Input<'_>,
        message: Result<Message<'_>>,
        turn: &mut Turn<'_>,
    ) {
        match self.stage(id, input, message, turn) {
            Ok(false) if input.reply.is_empty() => {}
            Ok(false) => turn.confirm_ack(self.reply_to(input).within(input.account)),
            Ok(true) => {
                let batch = self.publishing().take_atomic(id).expect("the batch is open");
                let reply = self.reply_to(input);
                let id = String::from_utf8_lossy(id).into_owned();
                let waiter = Waiter::Committer(Box::new(Committer { reply, id, count: batch.count }));
                turn.budget.charge_bytes(batch.messages.len());
                self.log.propose(turn.clock.unix, &Command::Batch(batch.messages[..].into()), waiter);
            }
            Err(error) => {
                match error.err_code {
                    codes::ATOMIC_DISABLED | codes::ATOMIC_SEQUENCE_MISSING => {}
                    codes::ATOMIC_COMMIT_INVALID => drop(self.publishing().take_atomic(id)),
                    codes::API_LEVEL_UNSUPPORTED => self.abandon_batch(id, "unsupported", turn),
                    codes::ATOMIC_TOO_LARGE => self.abandon_batch(id, "large", turn),
                    _ => self.abandon_batch(id, "incomplete", turn),
                }
                self.confirm(&self.reply_to(input), 0, &Err(error), turn);
            }
        }
    }

    /// Adds a message to its batch. Returns whether the message commits the batch.
    fn stage(
        &mut self,
        id: &[u8],
        input: &Input<'_>,
        message: Result<Message<'_>>,
        turn: &Turn<'_>,
    ) -> Result<bool> {
        refuse! {
            !self.machine.config.allow_atomic => codes::ATOMIC_DISABLED, "atomic publish is disabled";
            id.len() > BATCH_ID_BYTES_MAX => 10179, "atomic publish batch ID is invalid";
        }
        let sequence = headers::find(input.headers, "Nats-Batch-Sequence")
            .and_then(|text| decimal::parse(text, 19))
            .ok_or(Error::new(codes::ATOMIC_SEQUENCE_MISSING, "atomic publish sequence is missing"))?;
        let publishing = self.publishing();
        let limits = turn.common.batch_limits;
        let shares = &turn.common.atomic_batches;
        let messages_max = limits.messages_max;
        if sequence == 1 && !publishing.atomic.contains_key(id) {
            let is_stream_full = publishing.atomic.len() >= limits.per_stream_max;
            refuse! {
                is_stream_full || Arc::strong_count(shares) > limits.per_shard_max
                    => codes::ATOMIC_LIMIT, "atomic publish too many inflight";
            }
            publishing
                .atomic
                .insert(id.into(), AtomicBatch { _share: Arc::clone(shares), ..AtomicBatch::default() });
        }
        let Some(batch) = publishing.atomic.get_mut(id) else {
            refuse! {
                sequence > messages_max
                    => codes::ATOMIC_TOO_LARGE, "atomic publish batch is too large: {messages_max}";
            }
            return Err(Error::new(codes::ATOMIC_INCOMPLETE, "atomic publish batch is incomplete"));
        };
        let commit = headers::find(input.headers, COMMIT);
        let is_end_marker = commit == Some(b"eob");
        let bytes_before = batch.messages.len();
        refuse! {
            !matches!(commit, None | Some(b"1" | b"eob"))
                => codes::ATOMIC_COMMIT_INVALID, "atomic publish batch commit is invalid";
            input.is_too_new() => codes::API_LEVEL_UNSUPPORTED, "JetStream minimum api level required";
            sequence != batch.count + 1 || is_end_marker && sequence == 1
                => codes::ATOMIC_INCOMPLETE, "atomic publish batch is incomplete";
            sequence - u64::from(is_end_marker) > messages_max
                => codes::ATOMIC_TOO_LARGE, "atomic publish batch is too large: {messages_max}";
            bytes_before + input.bytes() > BATCH_BYTES_MAX
                => codes::ATOMIC_TOO_LARGE, "atomic publish batch is too large: {BATCH_BYTES_MAX} bytes";
        }
        let message = message?;
        if is_end_marker {
            // The end marker is not stored. The previous message becomes the committing one.
            let last = batch.messages.split_off(batch.last_offset);
            let (last, _) = Message::take(&last).expect("the batch has a message");
            let headers = &with_header(last.headers, COMMIT, "1");
            frame::append(&Message { headers, ..last }, &mut batch.messages);
        } else {
            frame::append(&message, &mut batch.messages);
            batch.last_offset = bytes_before;
            batch.count = sequence;
            batch.active_at = turn.clock.now;
        }
        publishing.staged_bytes = publishing.staged_bytes + batch.messages.len() - bytes_before;
        Ok(commit.is_some())
    }

    /// Drops an uncommitted batch, and sends the advisory.
    pub(super) fn abandon_batch(&mut self, id: &[u8], reason: &str, turn: &mut Turn<'_>) {
        if self.publishing().take_atomic(id).is_some() {
            let stream = &self.machine.config.name;
            turn.advise(
                self.account(),
                format_args!("STREAM.BATCH_ABANDONED.{stream}"),
                "stream_batch_abandoned",
                || json!({ "stream": stream, "batch": String::from_utf8_lossy(id), "reason": reason }),
            );
        }
    }

    /// Sends the publish ack for a committed batch.
    pub fn confirm_batch(&self, committer: &Committer, outcome: Outcome, turn: &mut Turn<'_>) {
        let Committer { reply, id, count } = committer;
        let sequence = match outcome {
            Outcome::Stored(sequence, _) => sequence,
            Outcome::Refused(error) => return self.confirm(reply, 0, &Err(error), turn),
            _ => return,
        };
        let members = format_args!(r#","batch":{},"count":{count}"#, json!(id));
        self.confirm_with(reply.within(self.account()), sequence, members, turn);
    }
}
