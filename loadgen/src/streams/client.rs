//! One NATS connection on a ring: requests to the API, and loads that are driven through it.

use crate::dialect::Dialect;
use crate::dialect::nats::{Delivery, operation};
use crate::histogram::new_histogram;
use crate::interrupts;
use crate::shards::Shard;
use hdrhistogram::Histogram;
use ringbolt_protocol::decimal;
use ringbolt_protocol::nats::client::{ServerOp, encode};
use ringbolt_ring::{BufferRingConfig, Chunk, Completion, ReceiveOutcome, Ring, RingConfig, Slot, Wait};
use serde_json::Value;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

const SOCKET: Slot = Slot(0);
/// A server that owes something and sends nothing for so long has failed. Disks stall for seconds.
pub const PATIENCE: Duration = Duration::from_secs(20);
const SLEEP_MAX: Duration = Duration::from_millis(5);

/// Subscriptions of every connection: for answers of the API, to publishes, to acks, and to direct gets.
const API: u32 = 1;
pub const STORED: u32 = 2;
pub const ACKED: u32 = 3;
pub const GOT: u32 = 4;

/// Something that asks, and checks what it gets.
pub trait Load {
    /// Asks for what its window allows.
    fn ask(&mut self, session: &mut Session);
    fn hear(&mut self, message: &Delivery<'_>, session: &mut Session) -> Result<(), String>;
    /// Nothing is owed to it.
    fn settled(&self) -> bool;
}

/// What a load sends with, and counts in.
pub struct Session {
    /// Nanoseconds since the connection was made.
    pub now: u64,
    pub messages: u64,
    pub latency: Histogram<u64>,
    /// The last one that was recorded.
    pub latest: u64,
    inbox: String,
    subscriptions: u32,
    reply: Vec<u8>,
    out: Vec<u8>,
}

pub struct Client {
    pub session: Session,
    /// Never sleeps, but gives way: the kernel does part of a sync on whatever core it likes.
    pub spins: bool,
    /// Time in which nothing came.
    pub idle_nanos: u64,
    pub closed: bool,
    /// The silence after which the server has failed.
    pub patience: Duration,
    ring: Ring,
    epoch: Instant,
    heard_at: u64,
    input: Vec<u8>,
    /// What the next send is made of; none while one is under way.
    spare: Option<Vec<Chunk>>,
}

impl Session {
    /// `reply` is a subscription and a number that comes back as the [`token`] of the answer.
    pub fn send(&mut self, subject: &[u8], reply: Option<(u32, u64)>, payload: &[u8]) {
        self.send_with_headers(subject, reply, b"", payload);
    }

    pub fn send_with_headers(
        &mut self,
        subject: &[u8],
        reply: Option<(u32, u64)>,
        headers: &[u8],
        payload: &[u8],
    ) {
        let reply = reply.map(|(subscription, token)| {
            self.reply.truncate(self.inbox.len());
            for number in [subscription.into(), token] {
                self.reply.push(b'.');
                decimal::put(&mut self.reply, number);
            }
            &self.reply[..]
        });
        encode::publish_head_unchecked(&mut self.out, subject, reply, headers, payload.len());
        self.out.extend_from_slice(payload);
        self.out.extend_from_slice(encode::CRLF);
    }

    pub fn publish(&mut self, subject: &[u8], reply: Option<&[u8]>, headers: &[u8], payload: &[u8]) {
        encode::publish_head_unchecked(&mut self.out, subject, reply, headers, payload.len());
        self.out.extend_from_slice(payload);
        self.out.extend_from_slice(encode::CRLF);
    }

    /// A new subscription for the answers with this token.
    pub fn listen(&mut self, token: &str) -> u32 {
        let subject = self.next_inbox(token);
        self.subscriptions += 1;
        Dialect::Nats.subscribe(self.subscriptions, &subject, None, &mut self.out);
        self.subscriptions
    }

    /// What [`Session::listen`] will subscribe to.
    pub fn next_inbox(&self, token: &str) -> String {
        format!("{}.{}.{token}", self.inbox, self.subscriptions + 1)
    }

    /// Counts an answer of so many messages.
    pub fn record(&mut self, asked_at: u64, messages: u64) {
        self.messages += messages;
        self.latest = self.now.saturating_sub(asked_at);
        self.latency.saturating_record(self.latest);
    }
}

impl Client {
    pub fn connect(address: SocketAddr) -> Result<Client, String> {
        Client::connect_to_shard(address, None)
    }

    pub fn connect_to_shard(address: SocketAddr, shard: Option<Shard>) -> Result<Client, String> {
        Client::open(address, shard).map_err(|error| format!("{address}: {error}"))
    }

    fn open(address: SocketAddr, shard: Option<Shard>) -> io::Result<Client> {
        let (socket, input) = match shard {
            Some(shard) => shard.connect(address, PATIENCE)?,
            None => (TcpStream::connect_timeout(&address, PATIENCE)?, Vec::new()),
        };
        socket.set_nodelay(true)?;
        let inbox = format!("_INBOX.{}", socket.local_addr()?.port());
        let buffers =
            BufferRingConfig { buffer_bytes: 32 << 10, buffers: 32, favoured: None, huge_pages: false };
        let mut ring = Ring::new(RingConfig { entries: 8, completion_entries: 128, slots: 1, buffers })?;
        ring.install(SOCKET, socket.into())?;
        ring.receive(SOCKET)?;
        let (reply, latency, out) = (inbox.clone().into_bytes(), new_histogram(), Vec::new());
        let mut session =
            Session { now: 0, messages: 0, latency, latest: 0, inbox, subscriptions: 0, reply, out };
        Dialect::Nats.greet(&mut session.out);
        for _ in API..=GOT {
            session.listen("*");
        }
        let (epoch, spare) = (Instant::now(), Some(Vec::new()));
        Ok(Client {
            session,
            spins: false,
            idle_nanos: 0,
            closed: false,
            patience: PATIENCE,
            ring,
            epoch,
            heard_at: 0,
            input,
            spare,
        })
    }

    /// Asks `$JS.API.<subject>`, while nothing else is under way.
    pub fn api(&mut self, subject: &str, body: &Value) -> Result<Value, String> {
        self.request(&format!("$JS.API.{subject}"), body).map_err(|fault| format!("{subject}: {fault}"))
    }

    /// Sends one request, and returns its answer in JSON unless that is an error.
    pub fn request(&mut self, subject: &str, body: &Value) -> Result<Value, String> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let mut call = Call { subject: subject.to_owned(), body, answer: None };
        self.run(&mut call, Duration::ZERO)?;
        Ok(call.answer.expect("it is settled"))
    }

    /// Asks for so long, at least once, and awaits what is owed then.
    pub fn run(&mut self, load: &mut impl Load, time: Duration) -> Result<(), String> {
        self.press(load, time)?;
        while !load.settled() {
            self.turn(load)?;
        }
        Ok(())
    }

    /// Asks until the load wants no more and has everything.
    pub fn finish(&mut self, load: &mut impl Load) -> Result<(), String> {
        self.press(load, Duration::MAX)
    }

    /// Asks for so long, at least once; less if the load wants no more and has everything.
    pub fn press(&mut self, load: &mut impl Load, time: Duration) -> Result<(), String> {
        let began = self.read_clock();
        self.heard_at = began;
        load.ask(&mut self.session);
        while !load.settled() && Duration::from_nanos(self.session.now - began) < time {
            self.turn(load)?;
            load.ask(&mut self.session);
        }
        Ok(())
    }

    /// Sends what waits, and hands the load at most one buffer of what came: its window refills early.
    pub fn turn(&mut self, load: &mut impl Load) -> Result<(), String> {
        interrupts::check()?;
        let (before, quiet) = (self.session.now, self.session.out.is_empty());
        let came = self.exchange().map_err(|error| format!("I/O error: {error}"))?;
        let now = self.read_clock();
        if self.closed {
            return Err("the server closed the connection".to_owned());
        }
        if Duration::from_nanos(now - self.heard_at) > self.patience {
            return Err(format!("no response for {:?}", self.patience));
        }
        if came {
            return self.parse(load);
        }
        self.idle_nanos += if quiet { now - before } else { 0 };
        Ok(())
    }

    fn read_clock(&mut self) -> u64 {
        self.session.now = self.epoch.elapsed().as_nanos() as u64;
        self.session.now
    }

    fn exchange(&mut self) -> io::Result<bool> {
        if let Some(mut chunks) = self.spare.take_if(|_| !self.session.out.is_empty()) {
            let mut empty = if let Some(Chunk::Owned(bytes)) = chunks.pop() { bytes } else { Vec::new() };
            empty.clear();
            chunks.push(Chunk::Owned(std::mem::replace(&mut self.session.out, empty)));
            self.ring.send(SOCKET, chunks)?;
        }
        if !self.ring.turn(if self.spins { Wait::Poll } else { Wait::Block(Some(SLEEP_MAX)) })? {
            std::thread::yield_now();
        }
        while let Some(completion) = self.ring.next() {
            match completion {
                // If it failed, so will the receive, behind what has arrived.
                Completion::Sent { chunks, .. } => self.spare = Some(chunks),
                Completion::Received { outcome: ReceiveOutcome::Data { buffer, armed }, .. } => {
                    self.input.extend_from_slice(self.ring.bytes(&buffer));
                    self.ring.recycle(buffer);
                    if !armed {
                        self.ring.receive(SOCKET)?;
                    }
                    return Ok(true);
                }
                Completion::Received { outcome: ReceiveOutcome::BuffersExhausted, .. } => {
                    self.ring.receive(SOCKET)?;
                }
                Completion::Received { .. } => self.closed = true,
                _ => {}
            }
        }
        Ok(false)
    }

    fn parse(&mut self, load: &mut impl Load) -> Result<(), String> {
        let mut rest = &self.input[..];
        while let Some((op, length)) = operation(rest)? {
            match op {
                // Flow control, or a heartbeat.
                ServerOp::Message(message) if message.status() == Some(100) => {
                    message.reply.iter().for_each(|reply| self.session.send(reply, None, b""));
                }
                ServerOp::Message(message) => {
                    self.heard_at = self.session.now;
                    load.hear(&message.try_into()?, &mut self.session)?;
                }
                ServerOp::Ping => self.session.out.extend_from_slice(encode::PONG),
                ServerOp::Error(text) => return Err(format!("-ERR '{}'", String::from_utf8_lossy(text))),
                ServerOp::Info(_) | ServerOp::Pong | ServerOp::Ok => {}
            }
            rest = &rest[length..];
        }
        self.input.drain(..self.input.len() - rest.len());
        Ok(())
    }
}

struct Call {
    subject: String,
    body: String,
    answer: Option<Value>,
}

impl Load for Call {
    fn ask(&mut self, session: &mut Session) {
        session.send(self.subject.as_bytes(), Some((API, 0)), self.body.as_bytes());
    }

    fn hear(&mut self, message: &Delivery<'_>, _: &mut Session) -> Result<(), String> {
        self.answer = Some(success(message)?);
        Ok(())
    }

    fn settled(&self) -> bool {
        self.answer.is_some()
    }
}

/// An answer of the API that is no error.
fn success(message: &Delivery<'_>) -> Result<Value, String> {
    let answer = serde_json::from_slice::<Value>(message.payload).ok();
    answer
        .filter(|answer| answer.get("error").is_none())
        .ok_or_else(|| unexpected("a successful response", message))
}

/// The number that a subject ends in.
pub fn token(subject: &[u8]) -> Option<u64> {
    number(subject.rsplit(|&byte| byte == b'.').next()?)
}

pub fn number(digits: &[u8]) -> Option<u64> {
    decimal::parse(digits, 19)
}

#[cold]
pub fn unexpected(wanted: &str, message: &Delivery<'_>) -> String {
    let parts = [message.subject, message.reply.unwrap_or_default(), message.headers, message.payload];
    let shown = |part: &[u8]| match str::from_utf8(part) {
        Ok(text) => text.replace(char::is_control, " "),
        Err(_) => format!("({} bytes)", part.len()),
    };
    format!("expected {wanted}, got {}", parts.map(shown).join(" ").trim_end())
}
