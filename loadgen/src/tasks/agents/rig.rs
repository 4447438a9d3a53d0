//! Requests of the task protocol, on a worker's and a caller's connection to each shard.

use crate::dialect::Dialect;
use crate::dialect::nats::Delivery;
use crate::host::ProcessUsage;
use crate::link::PATIENCE;
use crate::streams::{token, unexpected};
use crate::tasks::connections::{Connections, Listener};
use crate::tasks::plan::Plan;
use crate::tasks::servers::{Servers, await_cluster};
use crate::workload::Workload;
use ringbolt_protocol::headers;
use ringbolt_protocol::nats::client::encode;
use ringbolt_protocol::tasks::Verb;
use ringbolt_protocol::tasks::headers::{ACK_WAIT, ID};
use ringbolt_protocol::tasks::subjects::{group_of, job_subject};
use std::time::{Duration, Instant};

const CAPABILITY: &str = "agent";
const ANSWERS: u32 = 1;
/// That of the first capability. The others follow.
pub const JOBS: u32 = 2;

/// What a workload has measured, with the names in `tasks.json`.
pub type Figures = Vec<(String, f64)>;

/// The workers' connections come first. By default the capability is `agent`, and a task's id is its number.
pub struct Rig<'p> {
    pub plan: &'p Plan,
    pub workload: &'p Workload,
    pub servers: &'p Servers,
    /// As many as callers: one for each shard of each node.
    pub workers: usize,
    connections: Connections,
    requests: u64,
}

pub struct Sender<'a> {
    pub connection: usize,
    out: &'a mut Vec<u8>,
    requests: &'a mut u64,
}

struct Receiver<'a, F> {
    handle: F,
    requests: &'a mut u64,
    finished: usize,
    is_active: bool,
}

impl<'p> Rig<'p> {
    pub fn open(plan: &'p Plan, workload: &'p Workload, servers: &'p Servers) -> Result<Rig<'p>, String> {
        let places = plan.places().repeat(2);
        let mut connections = Connections::open(&servers.nodes, plan.shards, &places)?;
        for index in 0..places.len() {
            Dialect::Nats.subscribe(ANSWERS, &format!("_INBOX.{index}.>"), None, connections.out(index));
        }
        await_cluster(&servers.nodes, "linked")?;
        Ok(Rig { plan, workload, servers, workers: places.len() / 2, connections, requests: 0 })
    }

    /// Starts the workers, which share so many slots.
    pub fn join(&mut self, slots: usize) -> Result<(), String> {
        // With this lease, a worker needs no heartbeats.
        self.sender(0).ask(Verb::Configure, 0, &[(ACK_WAIT, "24h")], b"");
        self.receive(1, |_, _| Ok(true))?;
        self.serve(&[CAPABILITY.to_owned()], slots.div_ceil(self.workers))
    }

    /// Gives each worker so many slots for each capability.
    pub fn serve(&mut self, capabilities: &[String], slots: usize) -> Result<(), String> {
        for (subscription, capability) in (JOBS..).zip(capabilities) {
            let subject = job_subject(capability);
            let group = format!("{};ack;durable;task;slots={slots}", group_of(capability));
            for index in 0..self.workers {
                Dialect::Nats.subscribe(subscription, &subject, Some(&group), self.connections.out(index));
            }
        }
        self.connections.flush(&mut Receiver::new(refuse, &mut self.requests))?;
        await_cluster(&self.servers.nodes, "subscribed")
    }

    pub fn sender(&mut self, connection: usize) -> Sender<'_> {
        Sender { connection, out: self.connections.out(connection), requests: &mut self.requests }
    }

    /// Successive numbers take the shards in turn.
    pub fn caller(&mut self, number: usize) -> Sender<'_> {
        self.sender(self.workers + number % self.workers)
    }

    /// Passes on messages until `handle` has returned true `count` times. An error status is a fault.
    pub fn receive(
        &mut self,
        count: usize,
        handle: impl FnMut(&Delivery<'_>, Sender<'_>) -> Result<bool, String>,
    ) -> Result<(), String> {
        let mut receiver = Receiver::new(handle, &mut self.requests);
        let mut active_at = Instant::now();
        while receiver.finished < count {
            self.connections.turn(PATIENCE, &mut receiver)?;
            if std::mem::take(&mut receiver.is_active) {
                active_at = Instant::now();
            } else if active_at.elapsed() > PATIENCE {
                return Err(format!("no response for {PATIENCE:?}, after {} of {count}", receiver.finished));
            }
        }
        Ok(())
    }

    /// Sends the queued requests, sleeps for at most `sleep`, and passes on what has come.
    pub fn turn(
        &mut self,
        sleep: Duration,
        mut handle: impl FnMut(&Delivery<'_>, Sender<'_>) -> Result<(), String>,
    ) -> Result<(), String> {
        let handle = |message: &Delivery<'_>, sender: Sender<'_>| handle(message, sender).map(|()| false);
        self.connections.turn(sleep, &mut Receiver::new(handle, &mut self.requests))
    }

    /// Sends the queued requests, and requires that no message arrives for so long.
    pub fn idle(&mut self, time: Duration) -> Result<(), String> {
        let mut receiver = Receiver::new(refuse, &mut self.requests);
        let began = Instant::now();
        while let Some(left) = time.checked_sub(began.elapsed()) {
            self.connections.turn(left, &mut receiver)?;
        }
        Ok(())
    }

    pub fn usage(&self) -> Result<ProcessUsage, String> {
        self.servers.usage().ok_or_else(|| "cannot read the server's CPU time".to_owned())
    }
}

impl Sender<'_> {
    /// [`task_of`] finds `task` in the answer.
    pub fn request(&mut self, subject: &str, task: usize, fields: &[(&str, &str)], payload: &[u8]) {
        *self.requests += 1;
        let reply = format!("_INBOX.{}.{}.{task}", self.connection, self.requests);
        let mut block = Vec::new();
        if !fields.is_empty() {
            block.reserve(256);
            block.extend_from_slice(b"NATS/1.0\r\n");
            for (name, value) in fields.iter().filter(|(_, value)| !value.is_empty()) {
                headers::put(name, value.as_bytes(), &mut block);
            }
            block.extend_from_slice(encode::CRLF);
        }
        encode::publish_head_unchecked(
            self.out,
            subject.as_bytes(),
            Some(reply.as_bytes()),
            &block,
            payload.len(),
        );
        self.out.extend_from_slice(payload);
        self.out.extend_from_slice(encode::CRLF);
    }

    pub fn ask(&mut self, verb: Verb, task: usize, fields: &[(&str, &str)], payload: &[u8]) {
        self.request(&verb.subject(CAPABILITY), task, fields, payload);
    }

    pub fn submit(&mut self, task: usize, input: &[u8]) {
        self.ask(Verb::Submit, task, &[(ID, &id_of(task))], input);
    }
}

impl<'a, F> Receiver<'a, F> {
    fn new(handle: F, requests: &'a mut u64) -> Self {
        Receiver { handle, requests, finished: 0, is_active: false }
    }
}

fn refuse(message: &Delivery<'_>, _: Sender<'_>) -> Result<bool, String> {
    Err(unexpected("no message", message))
}

impl<F: FnMut(&Delivery<'_>, Sender<'_>) -> Result<bool, String>> Listener for Receiver<'_, F> {
    fn hear(&mut self, connection: usize, message: &Delivery<'_>, out: &mut Vec<u8>) -> Result<(), String> {
        if message.headers.starts_with(b"NATS/1.0 ") || message.payload.starts_with(b"{\"error\"") {
            return Err(unexpected("a successful response", message));
        }
        self.is_active = true;
        self.finished +=
            usize::from((self.handle)(message, Sender { connection, out, requests: self.requests })?);
        Ok(())
    }
}

/// It is as long as the random ids of the clients.
pub fn id_of(task: usize) -> String {
    format!("{task:022}")
}

pub fn task_of(answer: &Delivery<'_>) -> Result<usize, String> {
    token(answer.subject).map(|task| task as usize).ok_or_else(|| unexpected("a response", answer))
}

pub fn header<'a>(message: &Delivery<'a>, name: &str) -> Result<&'a str, String> {
    let value = headers::find(message.headers, name).and_then(|value| str::from_utf8(value).ok());
    value.ok_or_else(|| unexpected(&format!("the header {name}"), message))
}
