//! Tasks that write output and their viewers, beside plain publishes to a stream.

use super::requests::{JOBS, Requests, accept, header, receive, task_of};
use crate::client::{Client, Load, Session, unexpected};
use crate::dialect::Message;
use crate::histogram::new_histogram;
use hdrhistogram::Histogram;
use ringbolt_protocol::headers;
use ringbolt_protocol::tasks::Verb;
use ringbolt_protocol::tasks::headers::{CHUNK, CURSOR, CUT, ID, LENGTHS, RUN, WAIT};
use std::collections::VecDeque;

/// Before each sample, so that the server is idle and has the viewer's request.
const SAMPLE_PAUSE_NANOS: u64 = 1_000_000;

/// A running task, with its writer and its viewer.
pub struct Task<'r> {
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
pub struct Writers<'t, 'r> {
    tasks: &'t mut [Task<'r>],
    idle: VecDeque<usize>,
    is_plain: bool,
    pub confirmed: usize,
}

/// One task and its viewer, which is on the next shard. A sample is a write, and then a plain publish.
pub struct Viewing<'r> {
    task: Task<'r>,
    step: Step,
    /// When the step began, and when the sample was due.
    since: u64,
    due: u64,
    pause: u64,
    /// From a write to the viewer, and from a publish to its ack.
    pub histograms: [Histogram<u64>; 2],
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Idle,
    /// Until the write is confirmed, and the viewer has so many chunks.
    Writing(usize),
    Written,
    Publishing,
}

/// Submits so many tasks, and returns once the workers have them. Their plain subjects are below `plain`.
pub fn start<'r>(
    client: &mut Client,
    requests: &'r Requests<'r>,
    plain: &str,
    count: usize,
    gather: usize,
    chunk_bytes: usize,
) -> Result<Vec<Task<'r>>, String> {
    (0..count).for_each(|number| requests.submit(number, b"", &mut client.session));
    let lengths = if gather > 1 { vec![chunk_bytes.to_string(); gather].join(",") } else { String::new() };
    let mut tasks = Vec::new();
    receive(client, 2 * count, |message, session| {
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

/// Checks all chunks, and returns their number.
pub fn read_back(client: &mut Client, tasks: &mut [Task<'_>]) -> Result<usize, String> {
    for task in &mut *tasks {
        while task.viewed < task.written {
            task.poll(task.requests.caller(task.index, &mut client.session));
            receive(client, 1, |answer, _| task.view(answer).map(|()| true))?;
        }
    }
    Ok(tasks.iter().map(|task| task.viewed).sum())
}

impl<'t, 'r> Writers<'t, 'r> {
    pub fn new(tasks: &'t mut [Task<'r>], is_plain: bool) -> Self {
        Writers { idle: (0..tasks.len()).collect(), tasks, is_plain, confirmed: 0 }
    }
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

impl<'r> Viewing<'r> {
    pub fn new(task: Task<'r>, is_open_loop: bool, session: &mut Session) -> Self {
        task.poll(task.requests.caller(task.connection + 1, session));
        // At a fixed rate, the schedule has the pauses.
        let pause = if is_open_loop { 0 } else { SAMPLE_PAUSE_NANOS };
        let histograms = [new_histogram(), new_histogram()];
        Viewing { task, step: Step::Idle, since: 0, due: 0, pause, histograms }
    }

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
