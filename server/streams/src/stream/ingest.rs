//! Input that reaches a stream without the catalogue: messages, acks, pulls and direct gets.

use super::log::Waiter;
use super::reads::Read;
use super::state::Stream;
use crate::api::requests::Get;
use crate::api::subjects::{Asks, Target, first};
use crate::config::consumer::AckPolicy;
use crate::content::{Content, Response, Status};
use crate::error::{Error, RESTORING, Result, TOO_MANY};
use crate::host::{Address, Incoming, Reply};
use crate::json;
use crate::machine::Screened;
use crate::machine::command::{Command, Message};
use crate::turn::{Turn, put, without_headers};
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
            && let Poll::Ready(screened) = self.machine.foresee(turn.clock.unix, message)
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

    /// Returns whether anybody listens there.
    pub fn request(&mut self, target: Target<'_>, incoming: Incoming<'_>, turn: &mut Turn<'_>) -> bool {
        let (reply, (name, more)) = (incoming.reply(), first(target.rest));
        if self.machine.is_restoring {
            return false;
        }
        if matches!(target.asks, Asks::Direct) {
            let config = &self.machine.config;
            let answers = config.allow_direct && config.name == target.stream
                || config.stands_in_for() == Some(target.stream) && !self.copies.is_catching_up();
            if answers && let Err(status) = self.get(target.rest, incoming, reply, turn) {
                turn.status(incoming.reply().within(incoming.account), &status);
            }
            return answers;
        }
        let Some(key) = self.machine.consumers.find(name) else { return false };
        let consumer = &self.machine.consumers.all[key];
        let (is_logged, acknowledges) =
            (consumer.is_logged && self.is_on_disk(), consumer.config.ack_policy != AckPolicy::None);
        match target.asks {
            Asks::Acknowledge(delivery) if acknowledges => {
                let is_known = self.with_consumer(key, |consumer, origin| {
                    consumer.acknowledge(delivery, incoming.payload, &reply, origin, turn)
                });
                if is_known && !reply.subject.is_empty() && self.log.bytes <= turn.overflow_bytes() {
                    if is_logged || !self.is_on_disk() {
                        self.acknowledgers.push(reply);
                    } else {
                        turn.confirm_ack(reply.within(incoming.account));
                    }
                }
            }
            Asks::Next if more.is_empty() => self
                .with_consumer(key, |consumer, origin| consumer.pull(incoming.payload, reply, origin, turn)),
            Asks::Flow => self.with_consumer(key, |own, origin| own.answer_flow(incoming, origin, turn)),
            _ => return false,
        }
        self.machine.consumers.agenda.wake(key);
        true
    }

    fn get(
        &mut self,
        subject: &str,
        incoming: Incoming<'_>,
        reply: Reply,
        turn: &mut Turn<'_>,
    ) -> std::result::Result<(), Status> {
        let mut get: Get = match incoming.payload {
            b"" => Get::default(),
            text => json::parse(text, false).map_err(|_| Status::new(408, "Malformed Request"))?,
        };
        match (subject.is_empty(), get.selects()) {
            (true, false) => return Err(Status::new(408, "Empty Request")),
            (false, true) => return Err(Status::new(408, "Bad Request")),
            (true, true) => {}
            (false, false) => get.last_by_subj = subject.to_owned(),
        }
        let wildcards = get.multi_last.iter().filter(|pattern| !crate::filter::is_literal(pattern));
        if !get.is_sound() || wildcards.map(String::len).sum::<usize>() > 16 << 10 {
            return Err(Status::new(408, "Bad Request"));
        }
        if let Err(error) = self.reads.push(Read::new(&get, reply, true, &self.machine), turn) {
            turn.refusal(incoming.account, &self.machine.config.name, error);
            return Err(Status::new(429, "Too Many Requests"));
        }
        Ok(())
    }
}
