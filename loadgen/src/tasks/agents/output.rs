//! What stored output costs and how soon a viewer has it, beside plain publishes to a stream.

use super::requests::{Figures, JOBS, Requests, accept, header, receive, task_of};
use crate::client::{Client, Load, Session, unexpected};
use crate::dialect::Message;
use crate::histogram::new_histogram;
use crate::tasks::report::micros;
use crate::tasks::rig::{Rig, Scene};
use crate::workload::Workload;
use hdrhistogram::Histogram;
use ringbolt_protocol::headers;
use ringbolt_protocol::tasks::Verb;
use ringbolt_protocol::tasks::headers::{CHUNK, CURSOR, CUT, ID, LENGTHS, RUN, WAIT};
use serde_json::json;
use std::collections::VecDeque;
use std::time::Instant;

/// Before each sample, so that the server is idle and has the viewer's request.
const SAMPLE_PAUSE_NANOS: u64 = 1_000_000;

/// A running task, with its writer and its viewer.
struct Task<'r> {
    requests: &'r Requests<'r>,
    index: usize,
    id: String,
    /// The worker that has its job, and the run of that.
    connection: usize,
    run: String,
    plain_subject: String,
    chunk_bytes: usize,
    /// Of one write.
    payload: Vec<u8>,
    lengths: String,
    /// When the request that is under way was due, and when it was sent.
    pending: Option<(u64, u64)>,
    /// Chunks that were confirmed, those of earlier runs among them, and those that the viewer has.
    written: usize,
    before_run: usize,
    viewed: usize,
    cursor: String,
}

/// Each task has at most one request under way.
struct Writers<'t, 'r> {
    tasks: &'t mut [Task<'r>],
    idle: VecDeque<usize>,
    is_plain: bool,
    confirmed: usize,
}

/// One task and its viewer, which is on the next shard. A sample is a write, and then a plain publish.
struct Viewing<'r> {
    task: Task<'r>,
    step: Step,
    /// When the step began, and when the sample was due.
    since: u64,
    due: u64,
    pause: u64,
    /// From a write to the viewer, and from a publish to its ack.
    histograms: [Histogram<u64>; 2],
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Idle,
    /// Until the write is confirmed, and the viewer has so many chunks.
    Writing(usize),
    Written,
    Publishing,
}

pub fn plain_stream(scene: &Scene<'_>) -> String {
    format!("PLAIN_{}", scene.own)
}

pub fn throughput(rig: &mut Rig<'_, '_>, requests: &Requests<'_>) -> Result<Figures, String> {
    let (all_tasks, gather) = (rig.scene.plan.tasks(), usize::from(rig.scene.plan.gather));
    let Workload { warm_up, duration, .. } = rig.scene.workload;
    let count = rig.scene.workload.share_of(all_tasks as u64, rig.scene.driver) as usize;
    let (mut tasks, mut figures) = (start(rig, requests, count, gather)?, Figures::new());
    for (name, is_plain, per_request) in [("chunks", false, gather), ("publishes", true, 1)] {
        let mut writers = Writers { tasks: &mut tasks, idle: (0..count).collect(), is_plain, confirmed: 0 };
        rig.rehearse(warm_up);
        rig.client.run(&mut writers, warm_up)?;
        if is_plain {
            rig.rehearse(duration);
        } else {
            rig.begin_measuring()?;
        }
        let (before, began, earlier) = (rig.scene.usage(), Instant::now(), writers.confirmed);
        rig.client.run(&mut writers, duration)?;
        let stored = (per_request * (writers.confirmed - earlier)) as f64;
        figures.push((format!("{name}_per_second"), stored / began.elapsed().as_secs_f64()));
        let cpu_seconds =
            rig.scene.usage().zip(before).map(|(after, before)| after.since(&before).cpu_seconds);
        figures
            .extend(cpu_seconds.map(|seconds| (format!("{name}_per_server_cpu_second"), stored / seconds)));
        if !rig.end_phase() {
            return Ok(figures);
        }
    }
    let began = Instant::now();
    for task in &mut tasks {
        while task.viewed < task.written {
            task.poll(requests.caller(task.index, &mut rig.client.session));
            receive(&mut rig.client, 1, |answer, _| task.view(answer).map(|()| true))?;
        }
    }
    let viewed = tasks.iter().map(|task| task.viewed).sum::<usize>() as f64;
    figures.push(("chunks_read_back".to_owned(), viewed));
    figures.push(("chunks_read_back_per_second".to_owned(), viewed / began.elapsed().as_secs_f64()));
    Ok(figures)
}

pub fn latency(rig: &mut Rig<'_, '_>, requests: &Requests<'_>) -> Result<Figures, String> {
    let Workload { warm_up, duration, .. } = rig.scene.workload;
    let task = start(rig, requests, 1, 1)?.remove(0);
    task.poll(requests.caller(task.connection + 1, &mut rig.client.session));
    // At a fixed rate, the schedule has the pauses.
    let pause = if rig.scene.workload.is_open_loop() { 0 } else { SAMPLE_PAUSE_NANOS };
    let histograms = [new_histogram(), new_histogram()];
    let mut viewing = Viewing { task, step: Step::Idle, since: 0, due: 0, pause, histograms };
    rig.rehearse(warm_up);
    rig.client.run(&mut viewing, warm_up)?;
    viewing.histograms.fill_with(new_histogram);
    rig.begin_measuring()?;
    rig.client.run(&mut viewing, duration)?;
    let mut figures = vec![("samples".to_owned(), viewing.histograms[0].len() as f64)];
    for (label, share) in [("p50", 0.5), ("p99", 0.99)] {
        for (name, histogram) in ["write_to_viewer", "publish_to_ack"].into_iter().zip(&viewing.histograms) {
            figures.extend(micros(histogram, share).map(|time| (format!("{name}_{label}_micros"), time)));
        }
    }
    Ok(figures)
}

/// Creates the plain stream, and returns once the workers have so many jobs.
fn start<'r>(
    rig: &mut Rig<'_, '_>,
    requests: &'r Requests<'r>,
    count: usize,
    gather: usize,
) -> Result<Vec<Task<'r>>, String> {
    let (name, plain) = (plain_stream(rig.scene), format!("{}.plain", rig.scene.workload.prefix));
    let config = json!({ "name": name, "subjects": [format!("{plain}.*")], "storage": "file" });
    Client::connect(&rig.scene.nodes[0])?.api(&format!("STREAM.CREATE.{name}"), &config)?;
    requests.join(&mut rig.client, count)?;
    (0..count).for_each(|number| requests.submit(number, b"", &mut rig.client.session));
    let chunk_bytes = rig.scene.workload.payload.largest();
    let lengths = if gather > 1 { vec![chunk_bytes.to_string(); gather].join(",") } else { String::new() };
    let mut tasks = Vec::new();
    receive(&mut rig.client, 2 * count, |message, session| {
        if message.subscription == JOBS {
            let id = header(message, ID)?;
            tasks.push(Task {
                requests,
                index: tasks.len(),
                id: id.to_owned(),
                connection: session.selected(),
                run: header(message, RUN)?.to_owned(),
                plain_subject: format!("{plain}.{id}"),
                chunk_bytes,
                payload: vec![b'x'; chunk_bytes * gather],
                lengths: lengths.clone(),
                pending: None,
                written: 0,
                before_run: 0,
                viewed: 0,
                cursor: String::new(),
            });
        }
        Ok(true)
    })?;
    Ok(tasks)
}

impl Load for Writers<'_, '_> {
    fn ask(&mut self, session: &mut Session) -> Result<(), String> {
        while let Some(due) = session.take_due_if(!self.idle.is_empty(), 1) {
            let task = &mut self.tasks[self.idle.pop_front().expect("the window has room")];
            task.send(self.is_plain, due, session)?;
        }
        Ok(())
    }

    fn hear(&mut self, answer: &Message<'_>, session: &mut Session) -> Result<(), String> {
        accept(answer, session)?;
        if answer.subscription == JOBS && session.is_troubled {
            return self.tasks.iter_mut().try_for_each(|task| task.run_again(answer, session));
        }
        let task =
            self.tasks.get_mut(task_of(answer)?).ok_or_else(|| unexpected("a confirmation", answer))?;
        session.record(task.confirm(self.is_plain, answer)?, 1, task.payload.len());
        self.idle.push_back(task.index);
        self.confirmed += 1;
        Ok(())
    }

    fn settled(&self) -> bool {
        self.idle.len() == self.tasks.len()
    }

    fn tend(&mut self, session: &mut Session) -> Result<Option<u64>, String> {
        for task in self.tasks.iter_mut().take_while(|_| session.is_troubled) {
            self.idle.extend(task.pending.take_if(|(_, sent)| session.gives_up(*sent)).map(|_| task.index));
        }
        Ok(None)
    }
}

impl Viewing<'_> {
    fn go_to(&mut self, step: Step, session: &mut Session) {
        (self.step, self.since) = (step, session.read_clock());
    }
}

impl Load for Viewing<'_> {
    fn ask(&mut self, session: &mut Session) -> Result<(), String> {
        let is_ready = self.step == Step::Idle && session.now >= self.since + self.pause;
        let Some(due) = session.take_due_if(is_ready, 1) else { return Ok(()) };
        self.due = due;
        self.go_to(Step::Writing(self.task.written + 1), session);
        self.task.send(false, due, session)
    }

    fn hear(&mut self, answer: &Message<'_>, session: &mut Session) -> Result<(), String> {
        accept(answer, session)?;
        let (task, nanos) = (&mut self.task, session.now - self.since);
        if answer.subscription == JOBS && session.is_troubled {
            return task.run_again(answer, session);
        }
        if task.requests.is_caller(session) {
            let before = task.viewed;
            task.view(answer)?;
            if task.viewed > before && self.step == Step::Writing(task.viewed) {
                self.histograms[0].saturating_record(nanos);
                session.record(self.due, 1, task.chunk_bytes);
            }
            task.poll(session);
        } else {
            task.confirm(self.step == Step::Publishing, answer)?;
        }
        match self.step {
            Step::Writing(chunks) if task.viewed >= chunks && task.written >= chunks => {
                self.go_to(Step::Written, session);
            }
            Step::Publishing if task.pending.is_none() => {
                self.histograms[1].saturating_record(nanos);
                self.go_to(Step::Idle, session);
            }
            _ => {}
        }
        Ok(())
    }

    fn settled(&self) -> bool {
        self.step == Step::Idle
    }

    fn tend(&mut self, session: &mut Session) -> Result<Option<u64>, String> {
        match self.step {
            Step::Written if session.now < self.since + self.pause => {}
            // The plain stream has one replica, which an outage may have taken.
            Step::Written if session.is_troubled => self.go_to(Step::Idle, session),
            Step::Written => {
                self.go_to(Step::Publishing, session);
                self.task.send(true, self.due, session)?;
            }
            Step::Writing(_) | Step::Publishing if session.gives_up(self.since) => {
                self.go_to(Step::Idle, session);
                self.task.poll(self.task.requests.caller(self.task.connection + 1, session));
            }
            _ => {}
        }
        let pauses = matches!(self.step, Step::Idle | Step::Written);
        Ok(Some(self.since + self.pause).filter(|&end| pauses && end >= session.now))
    }
}

fn check_uncut(answer: &Message<'_>) -> Result<(), String> {
    match headers::find(answer.headers, CUT) {
        Some(reason) => Err(format!("output was cut ({}): lower --duration", reason.escape_ascii())),
        None => Ok(()),
    }
}

/// The start of a chunk.
fn stamp(task: usize, chunk: usize) -> [u8; 16] {
    (((task as u128) << 64) | chunk as u128).to_be_bytes()
}

impl Task<'_> {
    /// Writes the chunks behind the confirmed ones, or publishes as many bytes.
    fn send(&mut self, is_plain: bool, due: u64, session: &mut Session) -> Result<(), String> {
        self.pending = Some((due, session.select(self.connection).now));
        if is_plain {
            self.requests.send(&self.plain_subject, self.index, &[], &self.payload, session);
            return Ok(());
        }
        self.requests.take_room(self.payload.len() + self.lengths.len())?;
        for (number, chunk) in (self.written..).zip(self.payload.chunks_mut(self.chunk_bytes)) {
            chunk[..16].copy_from_slice(&stamp(self.index, number));
        }
        let first = (self.written - self.before_run).to_string();
        let fields = [(ID, self.id.as_str()), (RUN, &self.run), (CHUNK, &first), (LENGTHS, &self.lengths)];
        self.requests.ask(Verb::Write, self.index, &fields, &self.payload, session);
        Ok(())
    }

    /// Returns when the request was due.
    fn confirm(&mut self, is_plain: bool, answer: &Message<'_>) -> Result<u64, String> {
        check_uncut(answer)?;
        let (due, _) = self.pending.take().ok_or_else(|| unexpected("no second answer", answer))?;
        self.written += if is_plain { 0 } else { self.payload.len() / self.chunk_bytes };
        Ok(due)
    }

    /// Takes a job if it is its own, which the server delivers again when the worker is lost.
    fn run_again(&mut self, job: &Message<'_>, session: &Session) -> Result<(), String> {
        if header(job, ID)? == self.id {
            // The viewer may have a chunk whose confirmation was lost.
            self.written = self.written.max(self.viewed);
            (self.connection, self.run) = (session.selected(), header(job, RUN)?.to_owned());
            (self.before_run, self.viewed) = (self.written, self.written);
        }
        Ok(())
    }

    fn view(&mut self, answer: &Message<'_>) -> Result<(), String> {
        check_uncut(answer)?;
        // A drill goes on behind chunks that are wrong.
        header(answer, CURSOR)?.clone_into(&mut self.cursor);
        for chunk in answer.payload.chunks(self.chunk_bytes) {
            if chunk.len() < self.chunk_bytes || !chunk.starts_with(&stamp(self.index, self.viewed)) {
                return Err(unexpected(&format!("chunk {} of task {}", self.viewed, self.id), answer));
            }
            self.viewed += 1;
        }
        Ok(())
    }

    fn poll(&self, session: &mut Session) {
        let fields = [(ID, self.id.as_str()), (CURSOR, &self.cursor), (WAIT, "60s")];
        self.requests.ask(Verb::Output, self.index, &fields, b"", session);
    }
}
