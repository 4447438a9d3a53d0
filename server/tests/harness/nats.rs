//! A NATS client for subscriptions, requests and the JetStream API. Any `-ERR` fails the test.
//! It uses the codec of the protocol crate; `raw_nats` is the independent client.

pub use super::raw_nats::Message;
use super::server::{PATIENCE, Server};
use ringbolt_protocol::nats::client::{Limits, Parsed, ServerOp, encode, parse};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// The reply subject of requests.
pub const INBOX: &str = "_INBOX.a";

pub struct Nats {
    stream: TcpStream,
    unparsed: Vec<u8>,
    heard: Vec<Message>,
}

impl Nats {
    /// Its password is its name; a server without users takes any.
    pub fn connect(server: &Server, user: &str) -> Nats {
        let options = json!({
            "user": user, "pass": user, "verbose": false, "pedantic": false,
            "headers": true, "no_responders": true,
        });
        let stream = TcpStream::connect(&server.nats).expect("the server accepts");
        stream.set_read_timeout(Some(PATIENCE)).and(stream.set_nodelay(true)).expect("a socket");
        let mut client = Nats { stream, unparsed: Vec::new(), heard: Vec::new() };
        client.receive();
        client.say(&format!("CONNECT {options}\r\n"));
        client.subscribe(INBOX);
        client
    }

    pub fn say(&mut self, words: &str) {
        self.stream.write_all(words.as_bytes()).expect("the connection is open");
    }

    /// A subject, which is also the sid, and perhaps a group behind it.
    pub fn subscribe(&mut self, words: &str) {
        self.say(&format!("SUB {words} {}\r\n", words.split(' ').next().unwrap_or_default()));
    }

    /// The reply may be empty. Headers are like `Name: value`.
    pub fn publish(&mut self, subject: &str, reply: &str, headers: &[&str], payload: &str) {
        self.publish_bytes(subject, reply, headers, payload.as_bytes());
    }

    pub fn publish_bytes(&mut self, subject: &str, reply: &str, headers: &[&str], payload: &[u8]) {
        let block = match headers {
            [] => String::new(),
            _ => format!("NATS/1.0\r\n{}\r\n\r\n", headers.join("\r\n")),
        };
        let (mut out, reply) = (Vec::new(), Some(reply.as_bytes()).filter(|reply| !reply.is_empty()));
        encode::publish(&mut out, subject.as_bytes(), reply, block.as_bytes(), payload)
            .expect("a valid message");
        self.stream.write_all(&out).expect("the connection is open");
    }

    /// Waits for the next message of this subscription. Others are kept.
    pub fn message(&mut self, sid: &str) -> Message {
        loop {
            if let Some(place) = self.heard.iter().position(|message| message.sid == sid) {
                return self.heard.remove(place);
            }
            self.receive();
        }
    }

    /// All that has come by the time a `PING` is answered.
    pub fn drain(&mut self) -> Vec<Message> {
        self.say("PING\r\n");
        while !self.receive() {}
        std::mem::take(&mut self.heard)
    }

    pub fn request(&mut self, subject: &str, payload: &str) -> Message {
        self.publish(subject, INBOX, &[], payload);
        self.message(INBOX)
    }

    /// The answer of `$JS.API.<call>`.
    pub fn api(&mut self, call: &str, payload: &str) -> Value {
        let answer = self.request(&format!("$JS.API.{call}"), payload);
        serde_json::from_slice(&answer.payload).unwrap_or_else(|_| panic!("{call}: {answer:?}"))
    }

    /// Like [`Nats::api`], for a call that may get no answer, as during an election.
    pub fn try_api(&mut self, call: &str, payload: &str) -> Option<Value> {
        let (started, inbox) = (Instant::now(), format!("_INBOX.{}", super::cluster::unique()));
        self.subscribe(&inbox);
        self.publish(&format!("$JS.API.{call}"), &inbox, &[], payload);
        while started.elapsed().as_secs() < 3 && !self.heard.iter().any(|message| message.sid == inbox) {
            std::thread::sleep(Duration::from_millis(5));
            self.heard = self.drain();
        }
        self.say(&format!("UNSUB {inbox}\r\n"));
        let answer = self.heard.extract_if(.., |message| message.sid == inbox).next()?;
        serde_json::from_slice(&answer.payload).ok()
    }

    /// Handles one operation. Returns whether it was a `PONG`.
    fn receive(&mut self) -> bool {
        let (op, consumed) = loop {
            if let Parsed::Op { op, consumed } = parse(&self.unparsed, &Limits::DEFAULT).expect("valid NATS")
            {
                break (op, consumed);
            }
            let mut chunk = [0; 8192];
            let bytes = self.stream.read(&mut chunk).expect("the server answers");
            assert!(bytes > 0, "the server closed the connection");
            self.unparsed.extend_from_slice(&chunk[..bytes]);
        };
        let (is_pong, text) = (op == ServerOp::Pong, |bytes| String::from_utf8_lossy(bytes).into_owned());
        match op {
            ServerOp::Message(message) => self.heard.push(Message {
                subject: text(message.subject),
                sid: text(message.sid),
                reply: text(message.reply.unwrap_or_default()),
                headers: text(message.headers),
                payload: message.payload.to_vec(),
            }),
            ServerOp::Ping => self.stream.write_all(encode::PONG).expect("the connection is open"),
            ServerOp::Info(_) | ServerOp::Pong => {}
            _ => panic!("unexpected {:?}", text(&self.unparsed[..consumed])),
        }
        self.unparsed.drain(..consumed);
        is_pong
    }
}
