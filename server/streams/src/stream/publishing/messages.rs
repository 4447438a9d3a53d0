//! Proposes a published message, and acknowledges or refuses it.

use crate::base::codes;
use crate::base::error::{Error, RESTORING, Result, SUBJECT_FULL, TOO_LARGE_TO_STORE, TOO_MANY_REQUESTS};
use crate::base::group_protocol::is_outcome_reply;
use crate::base::headers::{put, without_headers};
use crate::base::shared_buffer;
use crate::base::task_protocol::STORED;
use crate::context::content::{Content, Response};
use crate::context::input::Input;
use crate::context::reply::{Client, Destination, Reply};
use crate::context::turn::Turn;
use crate::machine::Validation;
use crate::machine::command::Message;
use crate::stream::state::Stream;
use ringbolt_protocol::decimal;
use ringbolt_protocol::headers::{self, REQUEST_INFO};
use serde_json::json;
use std::task::Poll;

const MESSAGE_BYTES_MAX: usize = 32 << 20;

/// Sends a publish ack with an error.
pub fn refuse_publish(to: Destination<'_>, stream: &str, error: &Error, turn: &mut Turn<'_>) {
    let description = if *error == TOO_MANY_REQUESTS { "Too Many Requests" } else { &error.description };
    let response =
        Response { status: error.code, error: error.err_code, description, stream, ..Response::default() };
    turn.compose(to, b"", Content::Response(response), |out| {
        let headers = if *error == TOO_MANY_REQUESTS { "NATS/1.0 429 Too Many Requests\r\n\r\n" } else { "" };
        let error = serde_json::to_string(&error).unwrap_or_default();
        let name = json!(stream);
        put(out, format_args!(r#"{headers}{{"error":{error},"stream":{name},"seq":0}}"#));
        headers.len()
    });
}

impl Stream {
    /// Handles a published message. `room` is the result of checking the server's and the account's limits.
    #[inline(always)]
    pub fn publish(&mut self, input: Input<'_>, room: Result<()>, turn: &mut Turn<'_>) {
        let is_plain = room.is_ok()
            && !(self.machine.is_restoring || self.is_for_tasks)
            && self.transform.is_none()
            && self.publishing.is_none()
            && input.bytes() < MESSAGE_BYTES_MAX
            && !(input.has_stored_subject || input.has_replay_bookmark() || input.is_fast_batch())
            && (input.headers.is_empty() || headers::find(input.headers, REQUEST_INFO).is_none());
        if !is_plain {
            return self.publish_slow_path(input, room, turn);
        }
        let Input { subject, headers, payload, .. } = input;
        self.propose_message(
            Message { subject, headers, payload },
            input.client,
            self.reply_subject(&input),
            turn,
        );
    }

    /// Handles a message that is refused or rewritten, or that may use a feature.
    #[inline(never)]
    fn publish_slow_path(&mut self, input: Input<'_>, room: Result<()>, turn: &mut Turn<'_>) {
        if self.is_written_by_server() && !turn.common.takes_task_writes {
            return self.refuse_task_write(&input, turn);
        }
        if self.machine.is_restoring {
            return self.publish_with_features(&input, Err(RESTORING), turn);
        }
        let fits = TOO_LARGE_TO_STORE.when(input.bytes() >= MESSAGE_BYTES_MAX);
        if let Err(error) = fits.and(room) {
            let error = turn.report_refusal(self.account(), &self.machine.config.name, error);
            return self.publish_with_features(&input, Err(error), turn);
        }
        if input.has_stored_subject {
            return self.publish_with_stored_subject(&input, turn);
        }
        let mapped = self.transform.as_ref().and_then(|transform| transform.apply(input.subject));
        let stripped = headers::find(input.headers, REQUEST_INFO)
            .map(|_| without_headers(input.headers, &[REQUEST_INFO]));
        let subject = mapped.as_deref().unwrap_or(input.subject);
        let headers = stripped.as_deref().unwrap_or(input.headers);
        let message = Message { subject, headers, payload: input.payload };
        if input.has_replay_bookmark() && self.replay(message, &input, turn) {
            return;
        }
        if self.publishing.is_some() || input.is_fast_batch() {
            return self.publish_with_features(&input, Ok(message), turn);
        }
        self.propose_message(message, input.client, self.reply_subject(&input), turn);
    }

    /// Whether this is `TASKS` or a queue of tasks. A publish there could start or end any task.
    fn is_written_by_server(&self) -> bool {
        let config = &self.machine.config;
        self.is_for_tasks && (config.holds_tasks() || config.task_capability().is_some())
    }

    #[cold]
    fn refuse_task_write(&self, input: &Input<'_>, turn: &mut Turn<'_>) {
        // A leaf link brings the copies of the other side's outcomes, which are meant for subscribers.
        if input.reply.is_empty() && headers::find(input.headers, STORED).is_some() {
            return;
        }
        let text = "only the server writes the records and the jobs of tasks: send a request to $TASKAPI, or \
                    upgrade this client to ringbolt 0.6.0 or later";
        let error = Error::new(codes::BAD_REQUEST, text);
        let error = turn.report_refusal(self.account(), &self.machine.config.name, error);
        self.confirm(&self.reply_to(input), 0, &Err(error), turn);
    }

    /// The address for the publish ack.
    pub fn reply_to(&self, input: &Input<'_>) -> Reply {
        Reply { client: input.client, subject: self.reply_subject(input).into() }
    }

    /// The subject for the publish ack, which is empty if the stream has `no_ack`.
    #[inline]
    pub(super) fn reply_subject<'a>(&self, input: &Input<'a>) -> &'a str {
        // A durable group repeats an outcome until it is acknowledged.
        let is_silent = self.machine.config.no_ack && !is_outcome_reply(input.reply);
        if is_silent { "" } else { input.reply }
    }

    #[inline(always)]
    pub fn propose_message(
        &mut self,
        message: Message<'_>,
        client: Client,
        reply: &str,
        turn: &mut Turn<'_>,
    ) {
        // With an empty log the state is final, so a refusal or a duplicate need not wait for the disk. A
        // Raft leader may have been deposed, so it refuses only through its log.
        if self.log.is_empty()
            && !self.log.is_replicated()
            && let Poll::Ready(screened) = self.machine.precheck(turn.clock.unix, message)
            && screened != Ok(None)
        {
            return self.confirm(&Reply { client, subject: reply.into() }, 0, &screened, turn);
        }
        if self.machine.messages.shares(message.payload) {
            return self.propose_large_message(message, client, reply, turn);
        }
        self.log.propose_publish(turn.clock.unix, message, client, reply);
    }

    /// The log and the cache share one buffer, which is the host's if that holds the message unchanged.
    #[cold]
    fn propose_large_message(&mut self, message: Message<'_>, client: Client, reply: &str, turn: &Turn<'_>) {
        let Message { headers, payload, .. } = message;
        let length = headers.len() + payload.len();
        let buffer = turn.common.input_buffer.as_ref().filter(|buffer| buffer.len() == length);
        let shared = buffer.and_then(|buffer| shared_buffer::share(buffer, headers, payload));
        let whole = shared.unwrap_or_else(|| [headers, payload].concat().into());
        self.log.propose_shared(turn.clock.unix, message, whole, client, reply);
    }

    /// Whether a job's outcome is refused because its subject has the one message that it may have. The
    /// outcome then counts as a duplicate of sequence 0.
    #[cold]
    fn has_earlier_outcome(&self, reply: &Reply, error: &Error) -> bool {
        is_outcome_reply(&reply.subject)
            && self.machine.config.max_msgs_per_subject == 1
            && *error == SUBJECT_FULL
    }

    /// Sends the publish ack. Some clients' parsers depend on exactly these bytes.
    pub fn confirm(&self, reply: &Reply, sequence: u64, screened: &Validation, turn: &mut Turn<'_>) {
        let stream = &self.machine.config.name;
        let to = reply.within(self.account());
        let (sequence, duplicate) = match screened {
            Ok(first) => (first.unwrap_or(sequence), first.is_some()),
            Err(error) if self.has_earlier_outcome(reply, error) => (0, true),
            Err(error) => return refuse_publish(to, stream, error, turn),
        };
        turn.compose(to, b"", Content::PubAck { stream, sequence, duplicate }, |out| {
            out.extend_from_slice(self.ack_head.as_bytes());
            decimal::put(out, sequence);
            out.extend_from_slice(if duplicate { br#","duplicate": true}"# } else { b"}" });
            0
        });
    }
}
