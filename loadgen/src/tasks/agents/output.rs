//! What stored output costs and how soon a viewer has it, beside plain publishes to a stream.

use super::rig::{Figures, JOBS, Rig, Scene, Sender, header, task_of};
use crate::client::{Client, Load, OVERTIME_NANOS, Session, unexpected};
use crate::dialect::nats::Delivery;
use crate::histogram::{new_histogram, quantile};
use crate::interrupts;
use crate::workload::Workload;
use hdrhistogram::Histogram;
use ringbolt_protocol::headers;
use ringbolt_protocol::tasks::Verb;
use ringbolt_protocol::tasks::headers::{CHUNK, CURSOR, CUT, ID, LENGTHS, RUN, WAIT};
use serde_json::json;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Before each sample, so that the server is idle and has the viewer's request.
const SAMPLE_PAUSE: Duration = Duration::from_millis(1);

/// A running task, with its writer and its viewer.
struct Task {
    index: usize,
    connection: usize,
    id: String,
    run: String,
    plain_subject: String,
    chunk_bytes: usize,
    /// Of one write.
    payload: Vec<u8>,
    lengths: String,
    /// Of the request that is under way.
    due: u64,
    written: usize,
    viewed: usize,
    cursor: String,
}

type Send = fn(&mut Task, Sender<'_>) -> Result<(), String>;

/// Each task has at most one request under way.
struct Writers<'t> {
    scene: &'t Scene<'t>,
    tasks: &'t mut [Task],
    idle: VecDeque<usize>,
    send: Send,
    confirmed: usize,
}

/// One task and its viewer, which is on the next shard. A sample is a write, and then a plain publish.
struct Viewing {
    task: Task,
    /// From a write to the viewer, and from a publish to its ack.
    histograms: [Histogram<u64>; 2],
}

pub fn throughput(rig: &mut Rig<'_, '_>, count: usize, gather: usize) -> Result<Figures, String> {
    let (mut tasks, mut figures) = (start(rig, count, gather)?, Figures::new());
    let &Workload { warm_up, duration, .. } = rig.scene.workload;
    let phases: [(&str, Send, usize); 2] = [("chunks", Task::write, gather), ("publishes", Task::publish, 1)];
    for (name, send, per_request) in phases {
        let mut writers =
            Writers { scene: rig.scene, tasks: &mut tasks, idle: (0..count).collect(), send, confirmed: 0 };
        rig.begin_phase(warm_up);
        rig.client.run(&mut writers, warm_up)?;
        let (before, began, earlier) = (rig.scene.usage(), Instant::now(), writers.confirmed);
        if name == "chunks" {
            rig.begin_measuring()?;
        } else {
            rig.begin_phase(duration);
        }
        rig.client.run(&mut writers, duration)?;
        let stored = (per_request * (writers.confirmed - earlier)) as f64;
        figures.push((format!("{name}_per_second"), stored / began.elapsed().as_secs_f64()));
        if let Some((after, before)) = rig.scene.usage().zip(before) {
            figures
                .push((format!("{name}_per_server_cpu_second"), stored / after.since(&before).cpu_seconds));
        }
        rig.end_phase();
        if interrupts::caught() {
            return Ok(figures);
        }
    }
    let began = Instant::now();
    for task in &mut tasks {
        while task.viewed < task.written {
            task.poll(rig.caller(task.index));
            rig.receive(1, |answer, _| task.view(answer).map(|()| true))?;
        }
    }
    let viewed = tasks.iter().map(|task| task.viewed).sum::<usize>() as f64;
    figures.push(("chunks_read_back".to_owned(), viewed));
    figures.push(("chunks_read_back_per_second".to_owned(), viewed / began.elapsed().as_secs_f64()));
    Ok(figures)
}

pub fn latency(rig: &mut Rig<'_, '_>) -> Result<Figures, String> {
    let &Workload { warm_up, duration, .. } = rig.scene.workload;
    let task = start(rig, 1, 1)?.remove(0);
    task.poll(rig.caller(task.connection + 1));
    let mut viewing = Viewing { task, histograms: [new_histogram(), new_histogram()] };
    rig.begin_phase(warm_up);
    viewing.sample_for(rig, warm_up)?;
    viewing.histograms.fill_with(new_histogram);
    rig.begin_measuring()?;
    viewing.sample_for(rig, duration)?;
    let mut figures = vec![("samples".to_owned(), viewing.histograms[0].len() as f64)];
    for (label, share) in [("p50", 0.5), ("p99", 0.99)] {
        for (name, histogram) in ["write_to_viewer", "publish_to_ack"].into_iter().zip(&viewing.histograms) {
            if let Some(nanos) = quantile(histogram, share) {
                figures.push((format!("{name}_{label}_micros"), nanos as f64 / 1e3));
            }
        }
    }
    Ok(figures)
}

impl Viewing {
    fn sample_for(&mut self, rig: &mut Rig<'_, '_>, time: Duration) -> Result<(), String> {
        // At a fixed rate, the schedule has the pauses.
        let pause = if rig.scene.is_open_loop() { Duration::ZERO } else { SAMPLE_PAUSE };
        let end = rig.client.session.read_clock().saturating_add(time.as_nanos() as u64);
        loop {
            let now = rig.client.session.read_clock();
            let next_due = rig.client.session.meter.next_due();
            rig.idle(next_due.map_or(pause, |due| Duration::from_nanos(due.saturating_sub(now))))?;
            if let Some(due) = rig.client.session.take_due(1) {
                self.sample(rig, due, pause)?;
            }
            let now = rig.client.session.read_clock();
            rig.client.session.meter.hold(now);
            rig.client.session.meter.show_progress(now);
            let is_over = if pause.is_zero() { next_due.is_none() } else { now >= end };
            if is_over || now.saturating_sub(end) >= OVERTIME_NANOS || interrupts::caught() {
                return Ok(());
            }
        }
    }

    fn sample(&mut self, rig: &mut Rig<'_, '_>, due: u64, pause: Duration) -> Result<(), String> {
        let (Viewing { task, histograms }, written_at) = (self, Instant::now());
        task.write(rig.sender(task.connection))?;
        rig.receive(2, |answer, sender| {
            if sender.session.selected() == task.connection {
                return check_uncut(answer).map(|()| true);
            }
            task.view(answer)?;
            if task.viewed == task.written {
                histograms[0].saturating_record(written_at.elapsed().as_nanos() as u64);
                sender.session.record(due, 1, task.chunk_bytes);
            }
            task.poll(sender);
            Ok(task.viewed == task.written)
        })?;
        rig.idle(pause)?;
        let published_at = Instant::now();
        task.publish(rig.sender(task.connection))?;
        rig.receive(1, |_, _| Ok(true))?;
        histograms[1].saturating_record(published_at.elapsed().as_nanos() as u64);
        Ok(())
    }
}

/// Creates the plain stream, and returns once the workers have so many jobs.
fn start(rig: &mut Rig<'_, '_>, count: usize, gather: usize) -> Result<Vec<Task>, String> {
    let (name, plain) = (rig.scene.plain_stream(), format!("{}.plain", rig.scene.workload.prefix));
    let config = json!({ "name": name, "subjects": [format!("{plain}.*")], "storage": "file" });
    Client::connect(&rig.scene.nodes[0])?.api(&format!("STREAM.CREATE.{name}"), &config)?;
    rig.join(count)?;
    for number in 0..count {
        rig.caller(number).submit(number, b"");
    }
    let chunk_bytes = rig.scene.workload.payload.largest();
    let lengths = if gather > 1 { vec![chunk_bytes.to_string(); gather].join(",") } else { String::new() };
    let mut tasks = Vec::new();
    rig.receive(2 * count, |message, sender| {
        if message.subscription == JOBS {
            let id = header(message, ID)?;
            tasks.push(Task {
                index: tasks.len(),
                connection: sender.session.selected(),
                id: id.to_owned(),
                run: header(message, RUN)?.to_owned(),
                plain_subject: format!("{plain}.{id}"),
                chunk_bytes,
                payload: vec![b'x'; chunk_bytes * gather],
                lengths: lengths.clone(),
                due: 0,
                written: 0,
                viewed: 0,
                cursor: String::new(),
            });
        }
        Ok(true)
    })?;
    Ok(tasks)
}

impl Load for Writers<'_> {
    fn ask(&mut self, session: &mut Session) -> Result<(), String> {
        while let Some(due) = session.take_due_if(!self.idle.is_empty()) {
            let task = &mut self.tasks[self.idle.pop_front().expect("the window has room")];
            task.due = due;
            (self.send)(task, self.scene.sender(session, task.connection))?;
        }
        Ok(())
    }

    fn hear(&mut self, answer: &Delivery<'_>, session: &mut Session) -> Result<(), String> {
        self.scene.accept(answer, session)?;
        check_uncut(answer)?;
        let task = self.tasks.get(task_of(answer)?).ok_or_else(|| unexpected("a confirmation", answer))?;
        session.record(task.due, 1, task.payload.len());
        self.idle.push_back(task.index);
        self.confirmed += 1;
        Ok(())
    }

    fn settled(&self) -> bool {
        self.idle.len() == self.tasks.len()
    }
}

fn check_uncut(answer: &Delivery<'_>) -> Result<(), String> {
    match headers::find(answer.headers, CUT) {
        Some(reason) => Err(format!("output was cut ({}): lower --duration", reason.escape_ascii())),
        None => Ok(()),
    }
}

/// The start of a chunk.
fn stamp(task: usize, chunk: usize) -> [u8; 16] {
    (((task as u128) << 64) | chunk as u128).to_be_bytes()
}

impl Task {
    fn write(&mut self, mut sender: Sender<'_>) -> Result<(), String> {
        sender.take_room(self.payload.len() + self.lengths.len())?;
        let first = self.written.to_string();
        for chunk in self.payload.chunks_mut(self.chunk_bytes) {
            let stamp = stamp(self.index, self.written);
            chunk[..stamp.len()].copy_from_slice(&stamp);
            self.written += 1;
        }
        let fields = [(ID, self.id.as_str()), (RUN, &self.run), (CHUNK, &first), (LENGTHS, &self.lengths)];
        sender.ask(Verb::Write, self.index, &fields, &self.payload);
        Ok(())
    }

    fn publish(&mut self, mut sender: Sender<'_>) -> Result<(), String> {
        sender.request(&self.plain_subject, self.index, &[], &self.payload);
        Ok(())
    }

    fn view(&mut self, answer: &Delivery<'_>) -> Result<(), String> {
        check_uncut(answer)?;
        for chunk in answer.payload.chunks(self.chunk_bytes) {
            if chunk.len() < self.chunk_bytes || !chunk.starts_with(&stamp(self.index, self.viewed)) {
                return Err(unexpected(&format!("chunk {} of task {}", self.viewed, self.id), answer));
            }
            self.viewed += 1;
        }
        header(answer, CURSOR)?.clone_into(&mut self.cursor);
        Ok(())
    }

    fn poll(&self, mut sender: Sender<'_>) {
        let fields = [(ID, self.id.as_str()), (CURSOR, &self.cursor), (WAIT, "60s")];
        sender.ask(Verb::Output, self.index, &fields, b"");
    }
}
