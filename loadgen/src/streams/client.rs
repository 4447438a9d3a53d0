//! One NATS connection: requests to the API, and loads that are driven through it.

use crate::dialect::Dialect;
use crate::dialect::nats::Delivery;
use crate::engine::Meter;
use crate::interrupts;
use crate::link::{Connections, Endpoint, Listener, PATIENCE, Shard};
use hdrhistogram::Histogram;
use ringbolt_protocol::decimal;
use ringbolt_protocol::nats::client::encode;
use serde_json::Value;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// The index of a client's only connection.
const ONLY: usize = 0;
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
    /// When its oldest unanswered request was sent, if later answers may overtake it.
    fn waits_since(&self) -> Option<u64> {
        None
    }
}

/// What a load sends with, and counts in.
pub struct Session {
    /// Nanoseconds since the connection was made.
    pub now: u64,
    pub meter: Meter,
    /// The last latency that was recorded.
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
    /// The silence after which the server has failed.
    pub patience: Duration,
    epoch: Instant,
    /// When the server last answered, or owed nothing.
    pub heard_at: u64,
    connections: Connections,
}

/// Passes the messages of one buffer to a load.
struct Hearing<'h, L> {
    load: &'h mut L,
    session: &'h mut Session,
    heard_at: &'h mut u64,
}

pub struct Timed {
    pub seconds: f64,
    /// Messages per second.
    pub rate: f64,
    pub latency: Histogram<u64>,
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

    /// When a request for so many messages was due, if one is.
    #[inline]
    pub fn take_due(&mut self, messages: u64) -> Option<u64> {
        self.meter.take_due(self.now, messages)
    }

    /// Counts an answer of so many messages of this size.
    #[inline]
    pub fn record(&mut self, due: u64, messages: u64, payload_bytes: usize) {
        self.latest = self.now.saturating_sub(due);
        self.meter.answered(Some(due), self.now, messages, payload_bytes);
    }
}

impl Client {
    pub fn connect(node: &Endpoint) -> Result<Client, String> {
        Client::connect_to_shard(node, None)
    }

    pub fn connect_to_shard(node: &Endpoint, shard: Option<Shard>) -> Result<Client, String> {
        let connections = Connections::open(std::slice::from_ref(node), [(0, shard)].into_iter())?;
        static CLIENTS: AtomicU32 = AtomicU32::new(0);
        let inbox = format!("{}.inbox.{}", node.prefix, CLIENTS.fetch_add(1, Ordering::Relaxed));
        let (reply, meter, out) = (inbox.clone().into_bytes(), Meter::unpaced(), Vec::new());
        let mut session = Session { now: 0, meter, latest: 0, inbox, subscriptions: 0, reply, out };
        for _ in API..=GOT {
            session.listen("*");
        }
        Ok(Client {
            session,
            spins: false,
            patience: PATIENCE,
            epoch: Instant::now(),
            heard_at: 0,
            connections,
        })
    }

    /// Goes on with the connection of `other`, and keeps its own clock and meter.
    pub fn take_over(&mut self, other: Client) {
        let meter = std::mem::replace(&mut self.session.meter, Meter::unpaced());
        self.session = Session { meter, ..other.session };
        self.connections = other.connections;
    }

    /// From now on a signal is no error, and only keeps [`Client::run`] from asking for more.
    pub fn ignore_signals(&mut self) {
        self.connections.heed_signals(false);
    }

    pub fn is_closed(&self) -> bool {
        self.connections.is_lost(ONLY)
    }

    /// Asks `$JS.API.<subject>`, while nothing else is under way.
    pub fn api(&mut self, subject: &str, body: &Value) -> Result<Value, String> {
        self.request(&format!("$JS.API.{subject}"), "", body).map_err(|fault| format!("{subject}: {fault}"))
    }

    /// Sends one request, and returns its answer in JSON unless that is an error.
    pub fn request(&mut self, subject: &str, headers: &str, body: &Value) -> Result<Value, String> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        self.session.send_with_headers(
            subject.as_bytes(),
            Some((API, 0)),
            headers.as_bytes(),
            body.as_bytes(),
        );
        let mut call = Call(None);
        self.finish(&mut call)?;
        Ok(call.0.expect("it is settled"))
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
        self.heard_at = self.read_clock();
        load.ask(&mut self.session);
        while !load.settled() {
            self.turn(load)?;
            load.ask(&mut self.session);
        }
        Ok(())
    }

    /// Asks for so long, at least once; less after a signal.
    pub fn press(&mut self, load: &mut impl Load, time: Duration) -> Result<(), String> {
        let began = self.read_clock();
        self.heard_at = began;
        load.ask(&mut self.session);
        while Duration::from_nanos(self.session.now - began) < time && !interrupts::caught() {
            self.turn(load)?;
            load.ask(&mut self.session);
        }
        Ok(())
    }

    /// Measures a closed loop that is no run of its own.
    pub fn timed(&mut self, work: impl FnOnce(&mut Client) -> Result<(), String>) -> Result<Timed, String> {
        (self.session.meter, self.spins) = (Meter::unpaced(), true);
        let began = Instant::now();
        work(self)?;
        self.spins = false;
        let (seconds, recorder) = (began.elapsed().as_secs_f64(), self.session.meter.settled());
        Ok(Timed { seconds, rate: recorder.delivered as f64 / seconds, latency: recorder.total().response })
    }

    /// Sends what waits, and hands the load at most one buffer of what came: its window refills early.
    pub fn turn(&mut self, load: &mut impl Load) -> Result<(), String> {
        let (before, quiet) = (self.session.now, self.session.out.is_empty());
        let came = self.exchange();
        let now = self.read_clock();
        self.session.meter.turn(now, now - before, came == Ok(true) || !quiet);
        let came = came?;
        if load.settled() {
            self.heard_at = now;
        } else if !came && Duration::from_nanos(now - self.heard_at) > self.patience {
            return Err(format!("no response for {:?}", self.patience));
        }
        if let Some(since) =
            load.waits_since().filter(|&since| Duration::from_nanos(now - since) > self.patience)
        {
            self.heard_at = since;
            return Err(format!("a request got no response for {:?}", self.patience));
        }
        let mut hearing = Hearing { load, session: &mut self.session, heard_at: &mut self.heard_at };
        if came { self.connections.parse(ONLY, &mut hearing) } else { Ok(()) }
    }

    pub fn read_clock(&mut self) -> u64 {
        self.session.now = self.epoch.elapsed().as_nanos() as u64;
        self.session.now
    }

    /// Returns whether a buffer has come.
    fn exchange(&mut self) -> Result<bool, String> {
        self.connections.send(ONLY, &mut self.session.out)?;
        let spins = self.spins || self.session.meter.next_due().is_some();
        if !self.connections.exchange(if spins { Duration::ZERO } else { SLEEP_MAX })? {
            std::thread::yield_now();
        }
        Ok(self.connections.receive()?.is_some())
    }
}

impl<L: Load> Listener for Hearing<'_, L> {
    #[inline]
    fn hear(&mut self, _: usize, message: &Delivery<'_>, _: &mut Vec<u8>) -> Result<(), String> {
        // Flow control, or a heartbeat.
        if message.headers.starts_with(b"NATS/1.0 100") {
            message.reply.iter().for_each(|reply| self.session.send(reply, None, b""));
            return Ok(());
        }
        *self.heard_at = self.session.now;
        self.load.hear(message, self.session)
    }
}

/// The answer to a request that has been sent.
struct Call(Option<Value>);

impl Load for Call {
    fn ask(&mut self, _: &mut Session) {}

    fn hear(&mut self, message: &Delivery<'_>, _: &mut Session) -> Result<(), String> {
        self.0 = Some(success(message)?);
        Ok(())
    }

    fn settled(&self) -> bool {
        self.0.is_some()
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
