//! A NATS client of the simulated server: remembers what it heard.

use ringbolt_protocol::nats::client::{Limits, Parsed, ServerOp, encode, parse};

/// What a client heard, in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Heard {
    Info,
    Message { sid: String, subject: String, reply: Option<String>, payload: Vec<u8> },
    Ping,
    Pong,
    Ok,
    Error(String),
}

#[derive(Debug, Default)]
pub struct NatsClient {
    written: Vec<u8>,
    partial: Vec<u8>,
    pub heard: Vec<Heard>,
}

impl NatsClient {
    pub fn line(&mut self, line: &str) {
        self.written.extend_from_slice(line.as_bytes());
        self.written.extend_from_slice(b"\r\n");
    }

    pub fn publish(&mut self, subject: &str, payload: &[u8]) {
        encode::publish_head_unchecked(&mut self.written, subject.as_bytes(), None, b"", payload.len());
        self.written.extend_from_slice(payload);
        self.written.extend_from_slice(b"\r\n");
    }

    pub fn garbage(&mut self, bytes: &[u8]) {
        self.written.extend_from_slice(bytes);
    }

    /// What was said and not yet written.
    pub fn take_written(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.written)
    }

    pub fn read(&mut self, bytes: &[u8]) {
        self.partial.extend_from_slice(bytes);
        let mut taken = 0;
        while let Some((heard, consumed)) = operation(&self.partial[taken..]) {
            taken += consumed;
            self.heard.push(heard);
        }
        self.partial.drain(..taken);
    }
}

/// The first whole operation of the server and its length.
fn operation(bytes: &[u8]) -> Option<(Heard, usize)> {
    let parsed =
        parse(bytes, &Limits::NONE).unwrap_or_else(|error| panic!("{error}: {}", bytes.escape_ascii()));
    let Parsed::Op { op, consumed } = parsed else { return None };
    // A hostile client's subscription ID need not be UTF-8.
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    let heard = match op {
        ServerOp::Info(_) => Heard::Info,
        ServerOp::Ping => Heard::Ping,
        ServerOp::Pong => Heard::Pong,
        ServerOp::Ok => Heard::Ok,
        ServerOp::Error(error) => Heard::Error(text(error)),
        ServerOp::Message(message) => Heard::Message {
            sid: text(message.sid),
            subject: text(message.subject),
            reply: message.reply.map(text),
            payload: [message.headers, message.payload].concat(),
        },
    };
    Some((heard, consumed))
}
