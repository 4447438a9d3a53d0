//! A blocking NATS client that shares no code with the server.

use super::server::{PATIENCE, Server};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

/// The reply subject of requests.
pub const INBOX: &str = "_INBOX.a";

#[derive(Debug)]
pub struct Message {
    pub subject: String,
    /// What was subscribed to.
    pub sid: String,
    pub reply: String,
    pub headers: String,
    pub payload: Vec<u8>,
}

pub struct Nats {
    stream: BufReader<TcpStream>,
    heard: Vec<Message>,
}

impl Nats {
    /// Its password is its name; a server without users takes any.
    pub fn connect(server: &Server, user: &str) -> Nats {
        let stream = TcpStream::connect(&server.nats).expect("it accepts");
        stream.set_read_timeout(Some(PATIENCE)).expect("a socket");
        stream.set_nodelay(true).expect("a socket");
        let mut client = Nats { stream: BufReader::new(stream), heard: Vec::new() };
        let options = json!({
            "user": user, "pass": user, "verbose": false, "pedantic": false,
            "headers": true, "no_responders": true,
        });
        client.say(&format!("CONNECT {options}\r\n"));
        client.subscribe(INBOX);
        client
    }

    pub fn say(&mut self, words: &str) {
        self.stream.get_mut().write_all(words.as_bytes()).expect("the server listens");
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
            self.line();
        }
    }

    /// All that has come by the time a `PING` is answered.
    pub fn drain(&mut self) -> Vec<Message> {
        self.say("PING\r\n");
        while self.line() != "PONG\r\n" {}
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

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.stream.read_line(&mut line).expect("something comes");
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["MSG", ref names @ .., bytes] => self.keep(names, ["0", bytes]),
            ["HMSG", ref names @ .., header_bytes, bytes] => self.keep(names, [header_bytes, bytes]),
            ["PING"] => self.say("PONG\r\n"),
            ["INFO" | "PONG", ..] => {}
            _ => panic!("the server ends with {line:?}"),
        }
        line
    }

    fn keep(&mut self, names: &[&str], sizes: [&str; 2]) {
        let [header_bytes, bytes] = sizes.map(|size| size.parse::<usize>().expect("a size"));
        let mut whole = vec![0; bytes + 2];
        self.stream.read_exact(&mut whole).expect("a whole message");
        self.heard.push(Message {
            subject: names[0].to_owned(),
            sid: names[1].to_owned(),
            reply: names[2..].concat(),
            headers: String::from_utf8_lossy(&whole[..header_bytes]).into_owned(),
            payload: whole[header_bytes..bytes].to_vec(),
        });
    }
}
