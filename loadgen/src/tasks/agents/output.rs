//! What stored output costs and how soon a viewer has it, beside plain publishes to a stream.

use super::rig::{Figures, JOBS, Rig, Sender, header, task_of};
use crate::dialect::nats::Delivery;
use crate::histogram::{new_histogram, quantile};
use crate::streams::{Client, unexpected};
use ringbolt_protocol::headers;
use ringbolt_protocol::tasks::Verb;
use ringbolt_protocol::tasks::headers::{CHUNK, CURSOR, CUT, ID, LENGTHS, RUN, WAIT};
use serde_json::json;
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
    written: usize,
    viewed: usize,
    cursor: String,
}

type Send = fn(&mut Task, Sender<'_>);

pub fn throughput(rig: &mut Rig<'_>, count: usize, gather: usize) -> Result<Figures, String> {
    let mut tasks = start(rig, count, gather)?;
    let mut figures = Figures::new();
    let phases: [(&str, Send, usize); 2] = [("chunks", Task::write, gather), ("publishes", Task::publish, 1)];
    for (name, send, per_request) in phases {
        saturate(rig, &mut tasks, rig.workload.warm_up, send)?;
        let before = rig.usage()?;
        let began = Instant::now();
        let stored = (per_request * saturate(rig, &mut tasks, rig.workload.duration, send)?) as f64;
        let cpu_seconds = rig.usage()?.since(&before).cpu_seconds;
        figures.push((format!("{name}_per_second"), stored / began.elapsed().as_secs_f64()));
        figures.push((format!("{name}_per_server_cpu_second"), stored / cpu_seconds));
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

pub fn latency(rig: &mut Rig<'_>) -> Result<Figures, String> {
    let mut task = start(rig, 1, 1)?.remove(0);
    let mut histograms = [new_histogram(), new_histogram()];
    for time in [rig.workload.warm_up, rig.workload.duration] {
        histograms.fill_with(new_histogram);
        let began = Instant::now();
        while histograms[0].is_empty() || began.elapsed() < time {
            for (histogram, time) in histograms.iter_mut().zip(sample(rig, &mut task)?) {
                histogram.saturating_record(time.as_nanos() as u64);
            }
        }
    }
    let mut figures = vec![("samples".to_owned(), histograms[0].len() as f64)];
    for (label, share) in [("p50", 0.5), ("p99", 0.99)] {
        for (name, histogram) in ["write_to_viewer", "publish_to_ack"].into_iter().zip(&histograms) {
            if let Some(nanos) = quantile(histogram, share) {
                figures.push((format!("{name}_{label}_micros"), nanos as f64 / 1e3));
            }
        }
    }
    Ok(figures)
}

/// The time from a write to the viewer, which is on the next shard, and from a publish to its ack.
fn sample(rig: &mut Rig<'_>, task: &mut Task) -> Result<[Duration; 2], String> {
    task.poll(rig.caller(task.connection + 1));
    rig.idle(SAMPLE_PAUSE)?;
    let mut to_viewer = Duration::ZERO;
    let written_at = Instant::now();
    task.write(rig.sender(task.connection));
    rig.receive(2, |answer, sender| {
        if sender.connection == task.connection {
            return check_uncut(answer).map(|()| true);
        }
        to_viewer = written_at.elapsed();
        task.view(answer)?;
        if task.viewed < task.written {
            task.poll(sender);
        }
        Ok(task.viewed == task.written)
    })?;
    rig.idle(SAMPLE_PAUSE)?;
    let published_at = Instant::now();
    task.publish(rig.sender(task.connection));
    rig.receive(1, |_, _| Ok(true))?;
    Ok([to_viewer, published_at.elapsed()])
}

/// Creates the plain stream, and returns once the workers have so many jobs.
fn start(rig: &mut Rig<'_>, count: usize, gather: usize) -> Result<Vec<Task>, String> {
    let config = json!({ "name": "PLAIN", "subjects": ["plain.*"], "storage": "file" });
    Client::connect(&rig.servers.nodes[0])?.api("STREAM.CREATE.PLAIN", &config)?;
    rig.join(count)?;
    for number in 0..count {
        rig.caller(number).submit(number, b"");
    }
    let chunk_bytes = rig.workload.payload.largest();
    let lengths = if gather > 1 { vec![chunk_bytes.to_string(); gather].join(",") } else { String::new() };
    let mut tasks = Vec::new();
    rig.receive(2 * count, |message, sender| {
        if message.subscription == JOBS {
            let id = header(message, ID)?;
            tasks.push(Task {
                index: tasks.len(),
                connection: sender.connection,
                id: id.to_owned(),
                run: header(message, RUN)?.to_owned(),
                plain_subject: format!("plain.{id}"),
                chunk_bytes,
                payload: vec![b'x'; chunk_bytes * gather],
                lengths: lengths.clone(),
                written: 0,
                viewed: 0,
                cursor: String::new(),
            });
        }
        Ok(true)
    })?;
    Ok(tasks)
}

/// Keeps one request of each task in flight, and returns how many were confirmed.
fn saturate(rig: &mut Rig<'_>, tasks: &mut [Task], time: Duration, send: Send) -> Result<usize, String> {
    let began = Instant::now();
    let mut confirmed = 0;
    for task in tasks.iter_mut() {
        send(task, rig.sender(task.connection));
    }
    rig.receive(tasks.len(), |answer, sender| {
        check_uncut(answer)?;
        confirmed += 1;
        let is_over = began.elapsed() >= time;
        if !is_over {
            send(&mut tasks[task_of(answer)?], sender);
        }
        Ok(is_over)
    })?;
    Ok(confirmed)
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
    fn write(&mut self, mut sender: Sender<'_>) {
        let first = self.written.to_string();
        for chunk in self.payload.chunks_mut(self.chunk_bytes) {
            let stamp = stamp(self.index, self.written);
            chunk[..stamp.len()].copy_from_slice(&stamp);
            self.written += 1;
        }
        let fields = [(ID, self.id.as_str()), (RUN, &self.run), (CHUNK, &first), (LENGTHS, &self.lengths)];
        sender.ask(Verb::Write, self.index, &fields, &self.payload);
    }

    fn publish(&mut self, mut sender: Sender<'_>) {
        sender.request(&self.plain_subject, self.index, &[], &self.payload);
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
        let fields = [(ID, self.id.as_str()), (CURSOR, &self.cursor), (WAIT, "30s")];
        sender.ask(Verb::Output, self.index, &fields, b"");
    }
}
