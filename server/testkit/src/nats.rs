//! A blocking NATS connection that exposes every byte and shares no code with the server.

use crate::launch::PATIENCE;
use serde_json::Value;
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;

#[derive(Debug)]
pub struct Message {
    pub subject: String,
    pub sid: String,
    pub reply: String,
    pub headers: String,
    pub payload: Vec<u8>,
}

impl Message {
    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.payload).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}

#[derive(Debug)]
pub enum Received {
    Message(Message),
    /// Any other operation, without its line ending.
    Line(String),
    Closed,
}

/// Reads up to and including `end`, or to the end of the stream if `end` is empty or never arrives.
pub fn read_until(stream: &mut impl Read, end: &str) -> String {
    let (mut bytes, mut byte) = (Vec::new(), [0]);
    while end.is_empty() || !bytes.ends_with(end.as_bytes()) {
        match stream.read_exact(&mut byte) {
            Ok(()) => bytes.push(byte[0]),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                panic!("timed out waiting for {end:?} after {:?}", String::from_utf8_lossy(&bytes))
            }
            Err(_) => break,
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

pub struct RawNats(BufReader<TcpStream>);

impl RawNats {
    /// Wraps a new connection. `INFO` has not been read yet.
    pub fn over(stream: TcpStream) -> RawNats {
        stream.set_read_timeout(Some(PATIENCE)).expect("a socket");
        stream.set_nodelay(true).expect("a socket");
        RawNats(BufReader::new(stream))
    }

    /// Connects, reads `INFO` and sends `CONNECT` with these JSON options.
    pub fn connect(address: &str, options: &str) -> RawNats {
        let mut client = RawNats::over(TcpStream::connect(address).expect("the server accepts"));
        client.read_past("\r\n");
        client.say(&format!("CONNECT {options}\r\n"));
        client
    }

    pub fn say(&mut self, text: &str) {
        self.send(text.as_bytes());
    }

    pub fn send(&mut self, bytes: &[u8]) {
        self.0.get_mut().write_all(bytes).expect("the connection is open");
    }

    /// Sends to a server that may already have closed the connection. The next read reports that.
    pub fn try_send(&mut self, bytes: impl AsRef<[u8]>) {
        let _ = self.0.get_mut().write_all(bytes.as_ref());
    }

    /// See [`read_until`].
    pub fn read_until(&mut self, end: &str) -> String {
        read_until(&mut self.0, end)
    }

    /// Reads up to and including `end`, which must arrive.
    pub fn read_past(&mut self, end: &str) -> String {
        let text = self.read_until(end);
        assert!(text.ends_with(end), "the connection closed after {text:?}");
        text
    }

    /// Sends a `PING` and returns everything that arrives before the `PONG`.
    pub fn settle(&mut self) -> String {
        self.say("PING\r\n");
        self.read_past("PONG\r\n").trim_end_matches("PONG\r\n").to_owned()
    }

    /// Waits for the next message, and skips other operations.
    pub fn message(&mut self) -> Message {
        loop {
            match self.receive() {
                Received::Message(message) => return message,
                Received::Line(_) => {}
                Received::Closed => panic!("the server closed the connection"),
            }
        }
    }

    /// Reads one operation.
    pub fn receive(&mut self) -> Received {
        let mut line = String::new();
        let result = self.0.read_line(&mut line);
        assert!(!result.is_err_and(|error| error.kind() == ErrorKind::WouldBlock), "timed out reading");
        let words: Vec<&str> = line.split_whitespace().collect();
        let (names, sizes) = match words[..] {
            _ if !line.ends_with('\n') => return Received::Closed,
            ["MSG", ref names @ .., total] => (names, ["0", total]),
            ["HMSG", ref names @ .., headers, total] => (names, [headers, total]),
            _ => return Received::Line(line.trim().to_owned()),
        };
        let [headers, total] = sizes.map(|size| size.parse::<usize>().expect("a size"));
        let mut body = vec![0; total + 2];
        if self.0.read_exact(&mut body).is_err() {
            return Received::Closed;
        }
        Received::Message(Message {
            subject: names[0].to_owned(),
            sid: names[1].to_owned(),
            reply: names[2..].concat(),
            headers: String::from_utf8_lossy(&body[..headers]).into_owned(),
            payload: body[headers..total].to_vec(),
        })
    }
}
