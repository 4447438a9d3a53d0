//! A NATS client for subscriptions, requests and the JetStream API. Any `-ERR` fails the test.

pub use super::raw_nats::Message;
use super::raw_nats::{RawNats, Received};
use super::server::Server;
use serde_json::{Value, json};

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
        if headers.is_empty() {
            return self.say(&format!("PUB {subject} {reply} {}\r\n{payload}\r\n", payload.len()));
        }
        let block = format!("NATS/1.0\r\n{}\r\n\r\n", headers.join("\r\n"));
        let sizes = format!("{} {}", block.len(), block.len() + payload.len());
        self.say(&format!("HPUB {subject} {reply} {sizes}\r\n{block}{payload}\r\n"));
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

    /// Handles one operation. Returns whether it was a `PONG`.
    fn receive(&mut self) -> bool {
        match self.raw.receive() {
            Received::Message(message) => self.heard.push(message),
            Received::Line(line) if line == "PONG" => return true,
            Received::Line(line) if line == "PING" => self.say("PONG\r\n"),
            Received::Line(line) if line.starts_with("INFO") => {}
            other => panic!("unexpected {other:?}"),
        }
        false
    }
}
