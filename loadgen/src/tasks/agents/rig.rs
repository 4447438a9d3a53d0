//! Requests of the task protocol, on a worker's and a caller's connection to each shard.

use crate::dialect::Dialect;
use crate::dialect::nats::Delivery;
use crate::engine::{Meter, Stage};
use crate::host::ProcessUsage;
use crate::interrupts;
use crate::link::{Connections, Endpoint, Listener, PATIENCE, await_cluster};
use crate::streams::{Client, token, unexpected};
use crate::tasks::plan::Plan;
use crate::tasks::queue::create_queue;
use crate::workload::{Pacing, Workload};
use ringbolt_protocol::headers;
use ringbolt_protocol::nats::client::encode;
use ringbolt_protocol::tasks::Verb;
use ringbolt_protocol::tasks::headers::{ACK_WAIT, ID, TENANT};
use ringbolt_protocol::tasks::subjects::{OUTPUT_STREAM, group_of, job_subject};
use serde_json::Value;
use std::time::{Duration, Instant};

/// For the requests that were due while the server stalled at the end of a phase.
pub const OVERTIME_NANOS: u64 = 1_000_000_000;
/// The stream of output needs less than this for a write, beside its chunks.
const WRITE_OVERHEAD_BYTES: u64 = 256;
const ANSWERS: u32 = 1;
/// That of the first capability. The others follow.
pub const JOBS: u32 = 2;

/// What a workload has measured, with the names in `tasks.json`.
pub type Figures = Vec<(String, f64)>;

/// What stays the same during a run.
pub struct Scene<'p> {
    pub plan: &'p Plan,
    pub workload: &'p Workload,
    pub nodes: &'p [Endpoint],
    /// Of the servers, if they run on this host.
    pids: Vec<u32>,
    /// The server has other users, and outlasts the run.
    pub is_shared: bool,
    /// Unique to the run, and the name of its default capability. All other names contain it.
    pub own: String,
}

/// The workers' connections come first.
pub struct Rig<'p, 's> {
    pub scene: &'p Scene<'p>,
    /// As many as callers: one for each shard of each node.
    pub workers: usize,
    connections: Connections,
    pub books: Books,
    stage: &'p mut Stage<'s>,
    is_measuring: bool,
    /// Of the measured part, once that has ended.
    measured: Option<Meter>,
}

/// What the requests of a phase are counted in.
pub struct Books {
    pub meter: Meter,
    epoch: Instant,
    requests: u64,
    /// The bytes of output that the run may still write.
    output_room: u64,
}

pub struct Sender<'a> {
    pub connection: usize,
    pub books: &'a mut Books,
    pub scene: &'a Scene<'a>,
    out: &'a mut Vec<u8>,
}

struct Receiver<'a, F> {
    handle: F,
    scene: &'a Scene<'a>,
    books: &'a mut Books,
    finished: usize,
    is_active: bool,
}

/// A load that [`Rig::pace`] runs.
pub trait Paced {
    /// The requests that it may have under way. A closed loop keeps that many.
    fn window(&self) -> usize;
    fn under_way(&self) -> usize;
    /// It has sent its last request.
    fn is_exhausted(&self) -> bool {
        false
    }
    fn send(&mut self, due: u64, rig: &mut Rig<'_, '_>) -> Result<(), String>;
    fn hear(&mut self, message: &Delivery<'_>, sender: Sender<'_>) -> Result<(), String>;
    /// Finds a request that has waited too long, although others are answered.
    fn check(&self) -> Result<(), String> {
        Ok(())
    }
}

impl<'p> Scene<'p> {
    pub fn new(
        plan: &'p Plan,
        workload: &'p Workload,
        nodes: &'p [Endpoint],
        pids: Vec<u32>,
        is_shared: bool,
    ) -> Scene<'p> {
        Scene { plan, workload, nodes, pids, is_shared, own: workload.prefix.replace('.', "-") }
    }

    /// With the default prefix, it is as long as the random ids of the clients.
    pub fn id_of(&self, task: usize) -> String {
        format!("{}-{task:010}", self.own)
    }

    pub fn plain_stream(&self) -> String {
        format!("PLAIN_{}", self.own)
    }

    /// Of all nodes together, if their processes are known.
    pub fn usage(&self) -> Option<ProcessUsage> {
        ProcessUsage::sum(&self.pids).filter(|_| !self.pids.is_empty())
    }

    /// A full stream of output drops the oldest of any task, so a run leaves half of its free room to others.
    fn output_room(&self) -> u64 {
        let ask =
            || Client::connect(&self.nodes[0])?.api(&format!("STREAM.INFO.{OUTPUT_STREAM}"), &Value::Null);
        let free = self.is_shared.then(ask).and_then(Result::ok).and_then(|info| {
            Some(info["config"]["max_bytes"].as_u64()?.saturating_sub(info["state"]["bytes"].as_u64()?))
        });
        free.map_or(u64::MAX, |bytes| bytes / 2)
    }

    pub fn is_open_loop(&self) -> bool {
        matches!(self.workload.pacing, Pacing::Open { .. })
    }
}

impl Books {
    pub fn now(&self) -> u64 {
        self.epoch.elapsed().as_nanos() as u64
    }

    pub fn answered(&mut self, due: u64, bytes: usize) {
        self.meter.answered(Some(due), self.now(), 1, bytes);
    }
}

impl<'p, 's> Rig<'p, 's> {
    pub fn open(scene: &'p Scene<'p>, stage: &'p mut Stage<'s>) -> Result<Rig<'p, 's>, String> {
        let places = scene.plan.places().repeat(2);
        let mut connections = scene.plan.connect(scene.nodes, &places)?;
        for index in 0..places.len() {
            let inbox = format!("{}.own.{index}.>", scene.workload.prefix);
            Dialect::Nats.subscribe(ANSWERS, &inbox, None, connections.out(index));
        }
        await_cluster(scene.nodes, "linked")?;
        let books = Books {
            meter: Meter::unpaced(),
            epoch: Instant::now(),
            requests: 0,
            output_room: scene.output_room(),
        };
        Ok(Rig {
            scene,
            workers: places.len() / 2,
            connections,
            books,
            stage,
            is_measuring: false,
            measured: None,
        })
    }

    /// Ends the connections, and returns the meter of the measured part.
    pub fn close(mut self) -> Result<Meter, String> {
        self.end_phase();
        self.measured.map_or_else(|| self.stage.skip(), Ok)
    }

    /// Starts the schedule of a phase that is not measured.
    pub fn begin_phase(&mut self, time: Duration) {
        self.end_phase();
        self.books.meter = Meter::new(self.scene.workload.pacing, 1, 0, self.books.now(), time);
    }

    /// From now on a signal only ends the load, so that the run keeps its result.
    pub fn begin_measuring(&mut self) -> Result<(), String> {
        interrupts::check()?;
        let (pacing, books) = (self.scene.workload.pacing, &mut self.books);
        books.meter = self.stage.begin(|time| Meter::new(pacing, 1, 1, books.now(), time));
        self.is_measuring = true;
        self.connections.heed_signals(false);
        Ok(())
    }

    /// Stops the clock of the measured part. Its meter takes answers until [`Rig::end_phase`].
    pub fn stop_clock(&mut self) {
        if self.is_measuring {
            self.stage.end(&self.books.meter);
        }
    }

    pub fn end_phase(&mut self) {
        self.stop_clock();
        let meter = std::mem::replace(&mut self.books.meter, Meter::unpaced());
        if std::mem::take(&mut self.is_measuring) {
            self.measured = Some(meter);
            self.connections.heed_signals(true);
        }
    }

    /// Sends the requests of the current phase for so long, or until a signal comes.
    pub fn pace(&mut self, load: &mut impl Paced, time: Duration) -> Result<(), String> {
        let end = self.books.now().saturating_add(time.as_nanos() as u64);
        let mut active_at = Instant::now();
        loop {
            let now = self.books.now();
            let has_room = |load: &mut dyn Paced| load.under_way() < load.window() && !load.is_exhausted();
            while has_room(load)
                && let Some(due) = self.books.meter.take_due(now, 1)
            {
                load.send(due, self)?;
            }
            let next_due = self.books.meter.next_due().filter(|_| has_room(load));
            if !has_room(load) {
                self.books.meter.hold(now);
            }
            let is_over =
                now >= end && (self.books.meter.next_due().is_none() || now - end >= OVERTIME_NANOS);
            if is_over || load.is_exhausted() || interrupts::caught() {
                return Ok(());
            }
            let wake = next_due.unwrap_or(if now < end { end } else { end + OVERTIME_NANOS });
            let sleep = wake.saturating_sub(self.books.now());
            self.turn(load, Duration::from_nanos(sleep), &mut active_at)?;
        }
    }

    /// Waits until the load has no more than so many requests under way.
    pub fn drain(&mut self, load: &mut impl Paced, left: usize) -> Result<(), String> {
        let mut active_at = Instant::now();
        while load.under_way() > left {
            self.turn(load, PATIENCE, &mut active_at)?;
        }
        Ok(())
    }

    /// Starts the workers of the default capability, which share so many slots.
    pub fn join(&mut self, slots: usize) -> Result<(), String> {
        create_queue(&self.scene.own, self.scene.nodes)?;
        // With this lease, a worker needs no heartbeats.
        self.sender(0).ask(Verb::Configure, 0, &[(ACK_WAIT, "24h")], b"");
        self.receive(1, |_, _| Ok(true))?;
        self.serve(std::slice::from_ref(&self.scene.own), slots.div_ceil(self.workers))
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
        self.connections.flush(&mut Receiver::new(refuse, self.scene, &mut self.books))?;
        await_cluster(self.scene.nodes, "subscribed")
    }

    pub fn sender(&mut self, connection: usize) -> Sender<'_> {
        Sender {
            connection,
            books: &mut self.books,
            scene: self.scene,
            out: self.connections.out(connection),
        }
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
        let mut receiver = Receiver::new(handle, self.scene, &mut self.books);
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
    fn turn(
        &mut self,
        load: &mut impl Paced,
        sleep: Duration,
        active_at: &mut Instant,
    ) -> Result<(), String> {
        let handle = |message: &Delivery<'_>, sender: Sender<'_>| load.hear(message, sender).map(|()| false);
        let mut receiver = Receiver::new(handle, self.scene, &mut self.books);
        self.connections.turn(sleep, &mut receiver)?;
        if receiver.is_active || load.under_way() == 0 {
            *active_at = Instant::now();
        } else if active_at.elapsed() > PATIENCE {
            return Err(format!(
                "no response for {PATIENCE:?}, with {} requests under way",
                load.under_way()
            ));
        }
        self.books.meter.show_progress(self.books.now());
        load.check()
    }

    /// Sends the queued requests, and requires that no message arrives for so long.
    pub fn idle(&mut self, time: Duration) -> Result<(), String> {
        let mut receiver = Receiver::new(refuse, self.scene, &mut self.books);
        let began = Instant::now();
        while let Some(left) = time.checked_sub(began.elapsed()) {
            self.connections.turn(left, &mut receiver)?;
        }
        Ok(())
    }
}

impl Sender<'_> {
    pub fn is_caller(&self) -> bool {
        self.connection >= self.scene.plan.nodes * self.scene.plan.shards
    }

    /// [`task_of`] finds `task` in the answer.
    pub fn request(&mut self, subject: &str, task: usize, fields: &[(&str, &str)], payload: &[u8]) {
        self.books.requests += 1;
        let prefix = &self.scene.workload.prefix;
        let reply = format!("{prefix}.own.{}.{}.{task}", self.connection, self.books.requests);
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
        self.request(&verb.subject(&self.scene.own), task, fields, payload);
    }

    /// Call this before each write of output.
    pub fn take_room(&mut self, bytes: usize) -> Result<(), String> {
        let left = self.books.output_room.checked_sub(bytes as u64 + WRITE_OVERHEAD_BYTES);
        let error = || {
            format!(
                "more output could displace that of others in {OUTPUT_STREAM}: lower --rate or --duration"
            )
        };
        left.map(|left| self.books.output_room = left).ok_or_else(error)
    }

    pub fn submit(&mut self, task: usize, input: &[u8]) {
        let (id, scene) = (self.scene.id_of(task), self.scene);
        let tenant = if scene.is_shared { &scene.own[..] } else { "" };
        self.ask(Verb::Submit, task, &[(ID, &id), (TENANT, tenant)], input);
    }
}

impl<'a, F> Receiver<'a, F> {
    fn new(handle: F, scene: &'a Scene<'a>, books: &'a mut Books) -> Self {
        Receiver { handle, scene, books, finished: 0, is_active: false }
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
        let sender = Sender { connection, books: self.books, scene: self.scene, out };
        self.finished += usize::from((self.handle)(message, sender)?);
        Ok(())
    }
}

pub fn task_of(answer: &Delivery<'_>) -> Result<usize, String> {
    token(answer.subject).map(|task| task as usize).ok_or_else(|| unexpected("a response", answer))
}

pub fn header<'a>(message: &Delivery<'a>, name: &str) -> Result<&'a str, String> {
    let value = headers::find(message.headers, name).and_then(|value| str::from_utf8(value).ok());
    value.ok_or_else(|| unexpected(&format!("the header {name}"), message))
}
