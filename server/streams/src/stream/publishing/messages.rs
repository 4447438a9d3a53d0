//! Proposes a published message, and acknowledges or refuses it.

use crate::base::error::{Error, RESTORING, Result, TOO_MANY};
use crate::base::headers::{put, without_headers};
use crate::context::content::{Content, Response};
use crate::context::host::{Address, Incoming, Reply};
use crate::context::turn::Turn;
use crate::machine::Screened;
use crate::machine::command::{Command, Message};
use crate::stream::log::Waiter;
use crate::stream::state::Stream;
use ringbolt_protocol::decimal;
use ringbolt_protocol::headers::{self, REQUEST_INFO};
use serde_json::json;
use std::task::Poll;

const MESSAGE_BYTES_MAX: usize = 32 << 20;

pub fn refuse_publish(to: Address<'_>, stream: &str, error: &Error, turn: &mut Turn<'_>) {
    let description = if *error == TOO_MANY { "Too Many Requests" } else { &error.description };
    let response =
        Response { status: error.code, error: error.err_code, description, stream, ..Response::default() };
    turn.compose(to, b"", Content::Response(response), |out| {
        let headers = if *error == TOO_MANY { "NATS/1.0 429 Too Many Requests\r\n\r\n" } else { "" };
        let (error, name) = (serde_json::to_string(&error).unwrap_or_default(), json!(stream));
        put(out, format_args!(r#"{headers}{{"error":{error},"stream":{name},"seq":0}}"#));
        headers.len()
    });
}

impl Stream {
    /// `room`: what the limits of the server and of the account say.
    pub fn publish(&mut self, incoming: Incoming<'_>, room: Result<()>, turn: &mut Turn<'_>) {
        if self.machine.is_restoring {
            return self.publish_with_features(&incoming, Err(RESTORING), turn);
        }
        let fits = Error::new(10077, "message too large").when(incoming.bytes() >= MESSAGE_BYTES_MAX);
        if let Err(error) = fits.and(room) {
            let error = turn.refusal(self.account(), &self.machine.config.name, error);
            return self.publish_with_features(&incoming, Err(error), turn);
        }
        if incoming.subject.starts_with(Incoming::REPLAYED) {
            return self.take_back(&incoming, turn);
        }
        let mapped = self.transform.as_ref().and_then(|transform| transform.apply(incoming.subject));
        let stripped = headers::find(incoming.headers, REQUEST_INFO)
            .map(|_| without_headers(incoming.headers, &[REQUEST_INFO]));
        let (subject, headers) =
            (mapped.as_deref().unwrap_or(incoming.subject), stripped.as_deref().unwrap_or(incoming.headers));
        let message = Message { subject, headers, payload: incoming.payload };
        if incoming.is_replay() && self.replay(message, &incoming, turn) {
            return;
        }
        if self.publishing.is_some() || incoming.is_fast_batch() {
            return self.publish_with_features(&incoming, Ok(message), turn);
        }
        self.propose_message(message, self.reply_to(&incoming), turn);
    }

    #[inline(always)]
    pub fn reply_to(&self, incoming: &Incoming<'_>) -> Reply {
        Reply {
            asker: incoming.asker,
            subject: if self.machine.config.no_ack { "" } else { incoming.reply }.into(),
        }
    }

    #[inline(always)]
    pub fn propose_message(&mut self, message: Message<'_>, reply: Reply, turn: &mut Turn<'_>) {
        // With nothing in flight the state is final: what it refuses need not wait for the disk.
        // A Raft leader may have been deposed, so it refuses only through its log.
        if self.log.is_empty()
            && !self.log.is_replicated()
            && let Poll::Ready(screened) = self.machine.precheck(turn.clock.unix, message)
            && screened != Ok(None)
        {
            return self.confirm(&reply, 0, &screened, turn);
        }
        self.log.propose(turn.clock.unix, &Command::Publish(message), Waiter::Publisher(reply));
    }

    /// Tells a publisher what became of its message; some parsers want exactly these bytes.
    pub fn confirm(&self, reply: &Reply, sequence: u64, screened: &Screened, turn: &mut Turn<'_>) {
        let (stream, to) = (&self.machine.config.name, reply.within(self.account()));
        let (sequence, duplicate) = match screened {
            Ok(first) => (first.unwrap_or(sequence), first.is_some()),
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
