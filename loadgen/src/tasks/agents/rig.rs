//! Requests of the task protocol, on a worker's and a caller's connection to each shard.

use crate::client::{Client, Endpoint, Load, Session, await_cluster, token, unexpected};
use crate::dialect::Dialect;
use crate::dialect::nats::Delivery;
use crate::engine::{Meter, Stage};
use crate::host::ProcessUsage;
use crate::interrupts;
use crate::tasks::plan::Plan;
use crate::tasks::queue::create_queue;
use crate::workload::{Pacing, Workload};
use ringbolt_protocol::headers;
use ringbolt_protocol::nats::client::encode;
use ringbolt_protocol::tasks::Verb;
use ringbolt_protocol::tasks::headers::{ACK_WAIT, ID, TENANT};
use ringbolt_protocol::tasks::subjects::{OUTPUT_STREAM, group_of, job_subject};
use serde_json::Value;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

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
    requests: AtomicU64,
    /// The bytes of output that the run may still write.
    output_room: AtomicU64,
}

/// The workers' connections come first.
pub struct Rig<'p, 's> {
    pub scene: &'p Scene<'p>,
    pub client: Client,
    stage: &'p mut Stage<'s>,
    is_measuring: bool,
    /// Of the measured part, once that has ended.
    measured: Option<Meter>,
}

/// Sends requests on the selected connection of a session.
pub struct Sender<'a> {
    pub session: &'a mut Session,
    scene: &'a Scene<'a>,
}

/// Passes on messages until `handle` has returned true so many times.
struct Receiver<'a, F> {
    handle: F,
    scene: &'a Scene<'a>,
    left: usize,
}

impl<'p> Scene<'p> {
    pub fn new(
        plan: &'p Plan,
        workload: &'p Workload,
        nodes: &'p [Endpoint],
        pids: Vec<u32>,
        is_shared: bool,
    ) -> Scene<'p> {
        let (own, requests, output_room) = (workload.prefix.replace('.', "-"), 0.into(), 0.into());
        Scene { plan, workload, nodes, pids, is_shared, own, requests, output_room }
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
    fn find_output_room(&self) -> u64 {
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

    pub fn sender<'a>(&'a self, session: &'a mut Session, connection: usize) -> Sender<'a> {
        Sender { session: session.select(connection), scene: self }
    }

    /// Successive numbers take the shards in turn.
    pub fn caller<'a>(&'a self, session: &'a mut Session, number: usize) -> Sender<'a> {
        self.sender(session, self.workers() + number % self.workers())
    }

    /// The sender on the connection of a message. An error status is a fault.
    pub fn accept<'a>(
        &'a self,
        message: &Delivery<'_>,
        session: &'a mut Session,
    ) -> Result<Sender<'a>, String> {
        if message.headers.starts_with(b"NATS/1.0 ") || message.payload.starts_with(b"{\"error\"") {
            return Err(unexpected("a successful response", message));
        }
        session.read_clock();
        Ok(Sender { session, scene: self })
    }

    /// As many as callers: one for each shard of each node.
    fn workers(&self) -> usize {
        self.plan.nodes * self.plan.shards
    }
}

impl<'p, 's> Rig<'p, 's> {
    pub fn open(scene: &'p Scene<'p>, stage: &'p mut Stage<'s>) -> Result<Rig<'p, 's>, String> {
        let places = scene.plan.places().repeat(2);
        let mut client = scene.plan.connect(scene.nodes, &places)?;
        for index in 0..places.len() {
            let inbox = format!("{}.own.{index}.>", scene.workload.prefix);
            Dialect::Nats.subscribe(ANSWERS, &inbox, None, client.session.select(index).out());
        }
        await_cluster(scene.nodes, "linked")?;
        scene.output_room.store(scene.find_output_room(), Ordering::Relaxed);
        Ok(Rig { scene, client, stage, is_measuring: false, measured: None })
    }

    /// Ends the connections, and returns the meter of the measured part.
    pub fn close(mut self) -> Result<Meter, String> {
        self.end_phase();
        self.measured.map_or_else(|| self.stage.skip(), Ok)
    }

    /// Starts the schedule of a phase that is not measured.
    pub fn begin_phase(&mut self, time: Duration) {
        self.end_phase();
        self.client.session.meter =
            Meter::new(self.scene.workload.pacing, 1, 0, self.client.session.read_clock(), time);
    }

    /// From now on a signal only ends the load, so that the run keeps its result.
    pub fn begin_measuring(&mut self) -> Result<(), String> {
        interrupts::check()?;
        let (pacing, session) = (self.scene.workload.pacing, &mut self.client.session);
        let meter = Meter::new(pacing, 1, 1, 0, self.scene.workload.duration);
        session.meter = self.stage.begin(meter, || session.read_clock());
        self.is_measuring = true;
        self.client.heed_signals(false);
        Ok(())
    }

    /// Stops the clock of the measured part. Its meter takes answers until [`Rig::end_phase`].
    pub fn stop_clock(&mut self) {
        if self.is_measuring {
            self.stage.end(&self.client.session.meter);
        }
    }

    pub fn end_phase(&mut self) {
        self.stop_clock();
        let meter = std::mem::replace(&mut self.client.session.meter, Meter::unpaced());
        if std::mem::take(&mut self.is_measuring) {
            self.measured = Some(meter);
            self.client.heed_signals(true);
        }
    }

    /// Starts the workers of the default capability, which share so many slots.
    pub fn join(&mut self, slots: usize) -> Result<(), String> {
        create_queue(&self.scene.own, self.scene.nodes)?;
        // With this lease, a worker needs no heartbeats.
        self.sender(0).ask(Verb::Configure, 0, &[(ACK_WAIT, "24h")], b"");
        self.receive(1, |_, _| Ok(true))?;
        self.serve(std::slice::from_ref(&self.scene.own), slots.div_ceil(self.scene.workers()))
    }

    /// Gives each worker so many slots for each capability.
    pub fn serve(&mut self, capabilities: &[String], slots: usize) -> Result<(), String> {
        for (subscription, capability) in (JOBS..).zip(capabilities) {
            let subject = job_subject(capability);
            let group = format!("{};ack;durable;task;slots={slots}", group_of(capability));
            for index in 0..self.scene.workers() {
                Dialect::Nats.subscribe(
                    subscription,
                    &subject,
                    Some(&group),
                    self.client.session.select(index).out(),
                );
            }
        }
        self.client.flush(&mut Receiver { handle: refuse, scene: self.scene, left: 0 })?;
        await_cluster(self.scene.nodes, "subscribed")
    }

    pub fn sender(&mut self, connection: usize) -> Sender<'_> {
        self.scene.sender(&mut self.client.session, connection)
    }

    pub fn caller(&mut self, number: usize) -> Sender<'_> {
        self.scene.caller(&mut self.client.session, number)
    }

    /// Passes on messages until `handle` has returned true `count` times.
    pub fn receive(
        &mut self,
        count: usize,
        handle: impl FnMut(&Delivery<'_>, Sender<'_>) -> Result<bool, String>,
    ) -> Result<(), String> {
        self.client.finish(&mut Receiver { handle, scene: self.scene, left: count })
    }

    /// Sends the queued requests, and requires that no message arrives for so long.
    pub fn idle(&mut self, time: Duration) -> Result<(), String> {
        self.client.idle(&mut Receiver { handle: refuse, scene: self.scene, left: 0 }, time)
    }
}

impl Sender<'_> {
    pub fn is_caller(&self) -> bool {
        self.session.selected() >= self.scene.workers()
    }

    /// [`task_of`] finds `task` in the answer.
    pub fn request(&mut self, subject: &str, task: usize, fields: &[(&str, &str)], payload: &[u8]) {
        let number = self.scene.requests.fetch_add(1, Ordering::Relaxed) + 1;
        let prefix = &self.scene.workload.prefix;
        let reply = format!("{prefix}.own.{}.{number}.{task}", self.session.selected());
        let mut block = Vec::new();
        if !fields.is_empty() {
            block.reserve(256);
            block.extend_from_slice(b"NATS/1.0\r\n");
            for (name, value) in fields.iter().filter(|(_, value)| !value.is_empty()) {
                headers::put(name, value.as_bytes(), &mut block);
            }
            block.extend_from_slice(encode::CRLF);
        }
        self.session.publish(subject.as_bytes(), Some(reply.as_bytes()), &block, payload);
    }

    pub fn ask(&mut self, verb: Verb, task: usize, fields: &[(&str, &str)], payload: &[u8]) {
        self.request(&verb.subject(&self.scene.own), task, fields, payload);
    }

    /// Call this before each write of output.
    pub fn take_room(&mut self, bytes: usize) -> Result<(), String> {
        let room = &self.scene.output_room;
        let left = room.load(Ordering::Relaxed).checked_sub(bytes as u64 + WRITE_OVERHEAD_BYTES);
        let error = || {
            format!(
                "more output could displace that of others in {OUTPUT_STREAM}: lower --rate or --duration"
            )
        };
        left.map(|left| room.store(left, Ordering::Relaxed)).ok_or_else(error)
    }

    pub fn submit(&mut self, task: usize, input: &[u8]) {
        let (id, scene) = (self.scene.id_of(task), self.scene);
        let tenant = if scene.is_shared { &scene.own[..] } else { "" };
        self.ask(Verb::Submit, task, &[(ID, &id), (TENANT, tenant)], input);
    }
}

fn refuse(message: &Delivery<'_>, _: Sender<'_>) -> Result<bool, String> {
    Err(unexpected("no message", message))
}

impl<F: FnMut(&Delivery<'_>, Sender<'_>) -> Result<bool, String>> Load for Receiver<'_, F> {
    fn ask(&mut self, _: &mut Session) -> Result<(), String> {
        Ok(())
    }

    fn hear(&mut self, message: &Delivery<'_>, session: &mut Session) -> Result<(), String> {
        let counts = (self.handle)(message, self.scene.accept(message, session)?)?;
        self.left = self.left.saturating_sub(counts.into());
        Ok(())
    }

    fn settled(&self) -> bool {
        self.left == 0
    }
}

pub fn task_of(answer: &Delivery<'_>) -> Result<usize, String> {
    token(answer.subject).map(|task| task as usize).ok_or_else(|| unexpected("a response", answer))
}

pub fn header<'a>(message: &Delivery<'a>, name: &str) -> Result<&'a str, String> {
    let value = headers::find(message.headers, name).and_then(|value| str::from_utf8(value).ok());
    value.ok_or_else(|| unexpected(&format!("the header {name}"), message))
}
