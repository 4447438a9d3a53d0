//! Fast batch publishing: messages are stored as they arrive, and one acknowledgement covers many of them.

use super::state::{BATCH_ID_BYTES_MAX, FastBatch};
use crate::base::codes;
use crate::base::error::{Error, Result, refuse};
use crate::base::headers::put;
use crate::context::content::{Content, Response};
use crate::context::input::Input;
use crate::context::reply::Reply;
use crate::context::turn::Turn;
use crate::machine::command::{Command, Message, Outcome};
use crate::stream::conditions::Conditions;
use crate::stream::state::Stream;
use crate::stream::waiters::Waiter;
use ringbolt_protocol::decimal;
use serde_json::json;
use std::fmt::Arguments;
use std::sync::Arc;

// The operations in a reply subject.
const START: u8 = 0;
const APPEND: u8 = 1;
const COMMIT: u8 = 2;
/// Commits without storing this message.
const END: u8 = 3;
const PING: u8 = 4;

/// Messages per acknowledgement if the publisher gives no valid number.
const FLOW_DEFAULT: u64 = 10;
/// The open batches of a stream share this many messages per acknowledgement.
const FLOW_MAX: u64 = 500;
const PER_STREAM_MAX: usize = 1000;
const PER_SHARD_MAX: usize = 50_000;

/// A reply subject of the form `PREFIX.ID.FLOW.GAPS.SEQUENCE.OPERATION.$FI`.
struct Control<'a> {
    /// The part before the sequence.
    head: &'a str,
    id: &'a str,
    flow: &'a str,
    allows_gaps: bool,
    sequence: u64,
    operation: u8,
}

fn last_token(text: &str) -> Option<(&str, &str)> {
    text.bytes().rposition(|byte| byte == b'.').map(|dot| (&text[..dot], &text[dot + 1..]))
}

impl Control<'_> {
    fn read(reply: &str) -> Option<Control<'_>> {
        let (rest, operation) = last_token(reply.strip_suffix(".$FI")?)?;
        let (head, sequence) = last_token(rest)?;
        let (rest, gaps) = last_token(head)?;
        let (rest, flow) = last_token(rest)?;
        let (_, id) = last_token(rest)?;
        let operation = decimal::parse(operation.as_bytes(), 1)? as u8;
        let sequence = decimal::parse(sequence.as_bytes(), 19)?;
        let is_valid =
            matches!((operation, sequence), (START, 1) | (APPEND | END, 2..) | (COMMIT | PING, 1..));
        (is_valid && matches!(gaps, "ok" | "fail")).then_some(Control {
            head,
            id,
            flow,
            allows_gaps: gaps == "ok",
            sequence,
            operation,
        })
    }
}

/// The message that causes a reply. The reply goes to that message's reply subject.
#[derive(Clone, Copy)]
struct Cause<'a> {
    account: &'a str,
    sequence: u64,
    operation: u8,
}

impl FastBatch {
    fn reply_to(&self, sequence: u64, operation: u8) -> Reply {
        match &*self.reply.subject {
            "" => self.reply.clone(),
            head => Reply { subject: format!("{head}.{sequence}.{operation}.$FI").into(), ..self.reply },
        }
    }

    fn send(&self, cause: Cause<'_>, kind: &str, members: Arguments<'_>, turn: &mut Turn<'_>) {
        let reply = self.reply_to(cause.sequence, cause.operation);
        turn.compose(reply.within(cause.account), b"", Content::Response(Response::default()), |out| {
            put(out, format_args!(r#"{{"type":"{kind}",{members}}}"#));
            0
        });
    }

    fn acknowledge(&self, cause: Cause<'_>, turn: &mut Turn<'_>) {
        self.send(cause, "ack", format_args!(r#""seq":{},"msgs":{}"#, self.acknowledged, self.flow), turn);
    }

    /// Returns whether an acknowledgement is due. If so, `flow` moves towards this batch's share of
    /// `FLOW_MAX`.
    fn advance(&mut self, open_batches: usize) -> bool {
        if self.pending == 0 {
            self.applied = self.received;
        }
        let is_due = self.applied >= self.acknowledged + self.flow;
        if is_due {
            self.acknowledged += (self.applied - self.acknowledged) / self.flow * self.flow;
            let share = (FLOW_MAX / open_batches as u64).clamp(1, self.flow_max);
            self.flow = share.clamp(self.flow / 2, self.flow * 2);
        }
        is_due
    }

    /// Checks a message's sequence for a gap or a repeat. Returns whether to store the message.
    fn receive(&mut self, cause: Cause<'_>, turn: &mut Turn<'_>) -> bool {
        let Cause { sequence, operation, .. } = cause;
        // A ping repeats the last sequence that was sent.
        let expected = self.received + 1;
        let found = sequence + u64::from(operation == PING);
        let repeats = found < expected && operation != PING;
        if found > expected || repeats {
            self.send(cause, "gap", format_args!(r#""last_seq":{expected},"seq":{found}"#), turn);
        }
        let ends_batch = found > expected && !self.allows_gaps || repeats;
        if ends_batch || matches!(operation, COMMIT | END) {
            self.end = Some((sequence, operation));
        }
        if !ends_batch {
            self.received = self.received.max(sequence - u64::from(operation == END));
        }
        !ends_batch && operation <= COMMIT
    }
}

impl Stream {
    pub(super) fn publish_fast(
        &mut self,
        input: &Input<'_>,
        message: Result<Message<'_>>,
        turn: &mut Turn<'_>,
    ) {
        let (token, Control { head, sequence, operation, .. }) = match self.find_or_open_fast(input, turn) {
            Ok(found) => found,
            Err(error) => return self.confirm(&self.reply_to(input), 0, &Err(error), turn),
        };
        let head = if self.machine.config.no_ack { "" } else { head };
        let cause = Cause { account: input.account, sequence, operation };
        let batch = self.publishing().fast.get_mut(&token).expect("the batch is open");
        batch.reply.client = input.client;
        batch.active_at = turn.clock.now;
        if *batch.reply.subject != *head {
            batch.reply.subject = head.into();
        }
        if batch.end.is_some() || !batch.receive(cause, turn) {
            return self.send_due_fast_ack(token, sequence, operation, turn);
        }
        if operation == START {
            batch.acknowledge(cause, turn);
        }
        batch.pending += 1;
        let command = match message {
            Ok(message) if batch.allows_gaps => Command::Publish(message),
            Ok(message) => Command::Append(token, message),
            Err(error) => {
                return self.on_fast_outcome(token, sequence, operation, Outcome::Refused(error), turn);
            }
        };
        self.log.propose(turn.clock.unix, &command, Waiter::Appender { token, sequence, operation });
    }

    /// Returns the token of the message's batch and its parsed reply subject. The first message opens the
    /// batch.
    fn find_or_open_fast<'a>(
        &mut self,
        input: &Input<'a>,
        turn: &mut Turn<'_>,
    ) -> Result<(u64, Control<'a>)> {
        refuse! { !self.machine.config.allow_batched => 10205, "batch publish is disabled"; }
        let control =
            Control::read(input.reply).ok_or(Error::new(10206, "batch publish pattern is invalid"))?;
        let publishing = self.publishing();
        if !input.headers.is_empty() && input.is_too_new() {
            if let Some(&token) = publishing.tokens.get(control.id) {
                self.close_fast(token);
            }
            return Err(Error::new(codes::API_LEVEL_UNSUPPORTED, "JetStream minimum api level required"));
        }
        if let Some(&token) = publishing.tokens.get(control.id) {
            return Ok((token, control));
        }
        refuse! {
            control.id.len() > BATCH_ID_BYTES_MAX => 10207, "batch publish ID is invalid";
            control.sequence != 1 || control.operation == PING => 10208, "batch publish ID unknown";
            publishing.fast.len() >= PER_STREAM_MAX
                || Arc::strong_count(&turn.common.fast_batches) > PER_SHARD_MAX
                => codes::FAST_BATCH_LIMIT, "batch publish too many inflight";
        }
        let flow_max = control.flow.parse().ok().filter(|&flow| flow > 0).unwrap_or(FLOW_DEFAULT);
        let batch = FastBatch {
            id: control.id.into(),
            allows_gaps: control.allows_gaps,
            flow_max,
            flow: if publishing.fast.is_empty() { flow_max.min(FLOW_MAX) } else { 1 },
            _share: Arc::clone(&turn.common.fast_batches),
            ..FastBatch::default()
        };
        let token = turn.random();
        publishing.tokens.insert(control.id.into(), token);
        publishing.fast.insert(token, batch);
        Ok((token, control))
    }

    /// Handles the outcome of one message of a fast batch.
    pub fn on_fast_outcome(
        &mut self,
        token: u64,
        sequence: u64,
        operation: u8,
        outcome: Outcome,
        turn: &mut Turn<'_>,
    ) {
        let Some(batch) = self.publishing.as_mut().and_then(|publishing| publishing.fast.get_mut(&token))
        else {
            return;
        };
        batch.pending -= 1;
        batch.active_at = turn.clock.now;
        match outcome {
            Outcome::Stored(stored, _) | Outcome::Counted(stored, _) => {
                batch.applied = sequence;
                batch.stored = stored;
            }
            Outcome::Duplicate(first) if operation == COMMIT => {
                batch.stored = first;
                batch.is_duplicate = true;
            }
            Outcome::Duplicate(_) => batch.applied = sequence,
            Outcome::Refused(error) if sequence == 1 && !batch.allows_gaps => {
                let reply = self.close_fast(token).reply_to(sequence, operation);
                return self.confirm(&reply, 0, &Err(error), turn);
            }
            Outcome::Refused(error) if sequence <= batch.received => {
                let cause = Cause { account: &self.machine.birth.account, sequence, operation };
                batch.send(cause, "err", format_args!(r#""seq":{sequence},"error":{}"#, json!(error)), turn);
                if !batch.allows_gaps || operation == COMMIT {
                    batch.received = sequence - 1;
                    batch.end = Some((sequence, operation));
                } else if batch.end.is_none() {
                    return;
                }
            }
            _ => {}
        }
        self.send_due_fast_ack(token, sequence, operation, turn);
    }

    /// Sends the final acknowledgement or a flow acknowledgement, if one is due.
    fn send_due_fast_ack(&mut self, token: u64, sequence: u64, operation: u8, turn: &mut Turn<'_>) {
        let batches = &mut self.publishing.get_or_insert_default().fast;
        let open_batches = batches.len();
        let batch = batches.get_mut(&token).expect("the batch is open");
        if let Some((sequence, operation)) = batch.end.filter(|_| batch.pending == 0) {
            let batch = self.close_fast(token);
            let duplicate = if batch.is_duplicate { r#","duplicate": true"# } else { "" };
            let members =
                format_args!(r#"{duplicate},"batch":{},"count":{}"#, json!(batch.id), batch.received);
            let reply = batch.reply_to(sequence, operation);
            self.confirm_with(reply.within(self.account()), batch.stored, members, turn);
        } else if batch.advance(open_batches) || operation == PING {
            batch.acknowledge(Cause { account: &self.machine.birth.account, sequence, operation }, turn);
        }
    }

    fn close_fast(&mut self, token: u64) -> FastBatch {
        let publishing = self.publishing();
        let batch = publishing.fast.remove(&token).expect("the batch is open");
        publishing.tokens.remove(&batch.id);
        // A message that is still in the log may yet stop the batch.
        let may_stop = batch.pending > 0 || self.machine.has_stopped(token);
        if may_stop {
            self.publishing().closed_fast.push(token);
        }
        batch
    }

    /// Lets the state machine forget the batches that were closed since the last turn.
    pub(super) fn forget_closed_batches(&mut self, conditions: Conditions, turn: &Turn<'_>) {
        let tokens = std::mem::take(&mut self.publishing().closed_fast);
        if self.is_serving() && !self.is_read_only && !conditions.is_disk_full {
            for token in tokens {
                self.log.propose(turn.clock.unix, &Command::ForgetBatch(token), Waiter::Nobody);
            }
        }
    }
}
