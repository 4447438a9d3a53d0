//! Requests of the task protocol, on a worker's and a caller's connection to each shard.

use super::jobs::Setup;
use crate::client::{Client, Listener, Session, number, token, unexpected};
use crate::dialect::Message;
use ringbolt_protocol::headers;
use ringbolt_protocol::nats::client::encode;
use ringbolt_protocol::tasks::Verb;
use ringbolt_protocol::tasks::headers::{ID, TENANT};
use ringbolt_protocol::tasks::subjects::OUTPUT_STREAM;
use std::cell::Cell;
use std::sync::atomic::AtomicU64;

/// The stream of output needs less than this for a write, beside its chunks.
const WRITE_OVERHEAD_BYTES: u64 = 256;
const ANSWERS: u32 = 1;
/// That of the first capability. The others follow.
pub const JOBS: u32 = 2;

/// Writes a driver's requests, each on the selected connection of a session.
///
/// It gives each a reply subject of its own, and keeps the run's output within its room on the server.
pub struct Requests<'s> {
    /// Its own name is that of the default capability.
    pub setup: &'s Setup,
    prefix: &'s str,
    /// Of all drivers.
    pub progress: &'s Progress,
    /// As many as callers: one for each shard of each node.
    pub workers: usize,
    count: Cell<u64>,
    /// The bytes of output that the driver may still write.
    pub output_room: Cell<u64>,
}

impl<'s> Requests<'s> {
    /// Subscribes to the answers.
    pub fn new(setup: &'s Setup, prefix: &'s str, progress: &'s Progress, session: &mut Session) -> Self {
        let workers = setup.publishers;
        for index in 0..2 * workers {
            session.select(index).subscribe(ANSWERS, &format!("{prefix}.own.{index}.>"), None);
        }
        let (count, output_room) = (Cell::new(0), Cell::new(u64::MAX));
        Requests { setup, prefix, progress, workers, count, output_room }
    }

    /// Selects a caller. Successive numbers take the shards in turn, but pass over a lost connection.
    pub fn caller<'a>(&self, number: usize, session: &'a mut Session) -> &'a mut Session {
        session.select(session.next_ready(self.workers, self.workers, number).unwrap_or(self.workers))
    }

    pub fn is_caller(&self, session: &Session) -> bool {
        session.selected() >= self.workers
    }

    /// What [`number_of`] will find in the answer to the next request.
    pub fn next_number(&self) -> u64 {
        self.count.get() + 1
    }

    /// [`task_of`] finds `task` in the answer. Empty fields are left out.
    pub fn send(
        &self,
        subject: &str,
        task: usize,
        fields: &[(&str, &str)],
        payload: &[u8],
        session: &mut Session,
    ) {
        self.count.set(self.next_number());
        let (prefix, number) = (self.prefix, self.count.get());
        let reply = format!("{prefix}.own.{}.{number}.{task}", session.selected());
        let mut block = Vec::new();
        if !fields.is_empty() {
            block.reserve(256);
            block.extend_from_slice(b"NATS/1.0\r\n");
            for (name, value) in fields.iter().filter(|(_, value)| !value.is_empty()) {
                headers::put(name, value.as_bytes(), &mut block);
            }
            block.extend_from_slice(encode::CRLF);
        }
        session.publish(subject.as_bytes(), Some(reply.as_bytes()), &block, payload);
    }

    /// A request to the default capability.
    pub fn ask(
        &self,
        verb: Verb,
        task: usize,
        fields: &[(&str, &str)],
        payload: &[u8],
        session: &mut Session,
    ) {
        self.send(&verb.subject(&self.setup.own), task, fields, payload, session);
    }

    pub fn submit(&self, task: usize, input: &[u8], session: &mut Session) {
        let Setup { own, tenant, .. } = self.setup;
        let fields = [(ID, &*task_id(own, task)), (TENANT, tenant.as_deref().unwrap_or_default())];
        self.ask(Verb::Submit, task, &fields, input, self.caller(task, session));
    }

    /// Call this before each write of output.
    pub fn take_room(&self, bytes: usize) -> Result<(), String> {
        let left = self.output_room.get().checked_sub(bytes as u64 + WRITE_OVERHEAD_BYTES);
        left.map(|left| self.output_room.set(left)).ok_or_else(|| {
            format!(
                "more output could displace that of others in {OUTPUT_STREAM}: lower --rate or --duration"
            )
        })
    }
}

/// Passes on messages until `handle` has returned true `count` times.
pub fn receive(
    client: &mut Client,
    count: usize,
    mut handle: impl FnMut(&Message<'_>, &mut Session) -> Result<bool, String>,
) -> Result<(), String> {
    client.finish(&mut Listener::new(count, |message, session| {
        accept(message, session).and_then(|()| handle(message, session))
    }))
}

/// An error status is a fault. It reads the clock, because a request is short beside a whole buffer.
pub fn accept(message: &Message<'_>, session: &mut Session) -> Result<(), String> {
    session.read_clock();
    match message.headers.starts_with(b"NATS/1.0 ") || message.payload.starts_with(b"{\"error\"") {
        true => Err(unexpected("a successful response", message)),
        false => Ok(()),
    }
}

/// With the default prefix, it is as long as the random ids of the clients.
pub fn task_id(own: &str, task: usize) -> String {
    format!("{own}-{task:010}")
}

pub fn task_of(answer: &Message<'_>) -> Result<usize, String> {
    token(answer.subject).map(|task| task as usize).ok_or_else(|| unexpected("a response", answer))
}

pub fn number_of(answer: &Message<'_>) -> Option<u64> {
    number(answer.subject.rsplit(|&byte| byte == b'.').nth(1)?)
}

pub fn header<'a>(message: &Message<'a>, name: &str) -> Result<&'a str, String> {
    let value = headers::find(message.headers, name).and_then(|value| str::from_utf8(value).ok());
    value.ok_or_else(|| unexpected(&format!("the header {name}"), message))
}

/// What the load has done since the start of its warm-up.
#[derive(Default)]
pub struct Progress {
    pub tasks: AtomicU64,
    pub input_bytes: AtomicU64,
}
