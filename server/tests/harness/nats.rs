//! A NATS client for subscriptions, requests and the JetStream API. Any `-ERR` fails the test.

pub use super::raw_nats::Message;
use super::raw_nats::{RawNats, Received};
use super::server::Server;
use ringbolt_protocol::nats::client::encode;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// The reply subject of requests.
pub const INBOX: &str = "_INBOX.a";

pub struct Nats {
    raw: RawNats,
    heard: Vec<Message>,
}

impl Nats {
    /// Its password is its name; a server without users takes any.
    pub fn connect(server: &Server, user: &str) -> Nats {
        let options = json!({
            "user": user, "pass": user, "verbose": false, "pedantic": false,
            "headers": true, "no_responders": true,
        });
        let mut client =
            Nats { raw: RawNats::connect(&server.nats, &options.to_string()), heard: Vec::new() };
        client.subscribe(INBOX);
        client
    }

    pub fn say(&mut self, words: &str) {
        self.raw.say(words);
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
        self.raw.send(&out);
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
        match self.raw.receive() {
            Received::Message(message) => self.heard.push(message),
            Received::Line(line) if line == "PONG" => return true,
            Received::Line(line) if line == "PING" => self.say("PONG\r\n"),
            Received::Line(line) => assert!(line.starts_with("INFO "), "unexpected {line:?}"),
            Received::Closed => panic!("the server closed the connection"),
        }
        false
    }
}
