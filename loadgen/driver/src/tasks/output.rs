//! Tasks that write output and their viewers, beside plain publishes to a stream.

use super::requests::{JOBS, Requests, accept, header, number_of, receive, task_of};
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
    /// The number of that request.
    request: u64,
    /// Chunks that were confirmed, and those that the viewer has.
    written: usize,
    viewed: usize,
    /// The chunks of earlier runs. They are counted at the run's first write, because the server confirms
    /// those of the run before until then.
    before_run: Option<usize>,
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
    let mut tasks = Vec::new();
    receive(client, 2 * count, |message, session| {
        if message.subscription == JOBS {
            tasks.push(Task::new(requests, tasks.len(), plain, gather, chunk_bytes, message, session)?);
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

/// The number of a chunk, by its stamp.
fn number_in(chunk: &[u8]) -> Option<usize> {
    chunk.first_chunk().map(|&stamp| u128::from_be_bytes(stamp) as usize)
}

impl<'r> Task<'r> {
    fn new(
        requests: &'r Requests<'r>,
        index: usize,
        plain: &str,
        gather: usize,
        chunk_bytes: usize,
        job: &Message<'_>,
        session: &Session,
    ) -> Result<Self, String> {
        let id = header(job, ID)?;
        Ok(Task {
            requests,
            index,
            id: id.to_owned(),
            connection: session.selected(),
            run: header(job, RUN)?.to_owned(),
            plain_subject: format!("{plain}.{id}"),
            chunk_bytes,
            payload: vec![b'x'; chunk_bytes * gather],
            lengths: if gather > 1 { vec![chunk_bytes.to_string(); gather].join(",") } else { String::new() },
            pending: None,
            request: 0,
            written: 0,
            viewed: 0,
            before_run: None,
            cursor: String::new(),
        })
    }

    /// Writes the chunks behind the confirmed ones, or publishes as many bytes.
    fn send(&mut self, is_plain: bool, due: u64, session: &mut Session) -> Result<(), String> {
        self.pending = Some((due, session.select(self.connection).now));
        self.request = self.requests.next_number();
        if is_plain {
            self.requests.send(&self.plain_subject, self.index, &[], &self.payload, session);
            return Ok(());
        }
        self.requests.take_room(self.payload.len() + self.lengths.len())?;
        let before_run = *self.before_run.get_or_insert_with(|| {
            // The viewer may have a chunk whose confirmation was lost.
            self.written = self.written.max(self.viewed);
            self.written
        });
        for (number, chunk) in (self.written..).zip(self.payload.chunks_mut(self.chunk_bytes)) {
            chunk[..16].copy_from_slice(&stamp(self.index, number));
        }
        let first = (self.written - before_run).to_string();
        let fields = [(ID, self.id.as_str()), (RUN, &self.run), (CHUNK, &first), (LENGTHS, &self.lengths)];
        self.requests.ask(Verb::Write, self.index, &fields, &self.payload, session);
        Ok(())
    }

    /// Returns when the request was due.
    fn confirm(&mut self, is_plain: bool, answer: &Message<'_>) -> Result<u64, String> {
        check_uncut(answer)?;
        let awaited = self.pending.take_if(|_| number_of(answer) == Some(self.request));
        let (due, _) = awaited.ok_or_else(|| unexpected("no late or second answer", answer))?;
        self.written += if is_plain { 0 } else { self.payload.len() / self.chunk_bytes };
        Ok(due)
    }

    /// Takes a job if it is its own, which the server delivers again when the worker is lost.
    fn run_again(&mut self, job: &Message<'_>, session: &Session) -> Result<(), String> {
        if header(job, ID)? == self.id {
            (self.connection, self.run) = (session.selected(), header(job, RUN)?.to_owned());
            self.before_run = None;
        }
        Ok(())
    }

    fn view(&mut self, answer: &Message<'_>) -> Result<(), String> {
        check_uncut(answer)?;
        header(answer, CURSOR)?.clone_into(&mut self.cursor);
        for chunk in answer.payload.chunks(self.chunk_bytes) {
            if chunk.len() < self.chunk_bytes || !chunk.starts_with(&stamp(self.index, self.viewed)) {
                let fault = unexpected(&format!("chunk {} of task {}", self.viewed, self.id), answer);
                // A drill goes on behind chunks that are wrong, as its cursor does.
                let last = answer.payload.chunks(self.chunk_bytes).last().and_then(number_in);
                self.viewed = last.map_or(self.viewed, |number| number.saturating_add(1));
                return Err(fault);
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::{Endpoint, Layout, Life, Place};
    use crate::dialect::Dialect;
    use crate::tasks::jobs::{Queue, Setup};
    use crate::tasks::requests::Progress;
    use crate::transport::Transport;
    use ringbolt_ring::Address;

    /// Runs a test with a task whose client never connects.
    fn with_task(test: impl FnOnce(&mut Task<'_>, &mut Session)) {
        let (address, transport) = (Address::Unix("unused".into()), Transport::default());
        let nodes = vec![Endpoint { address, dialect: Dialect::Nats, transport, prefix: "p".into() }];
        let layout = Layout { nodes, places: vec![Place::default(); 2], life: Life::Lone, drivers: 1 };
        let session = &mut Client::new(layout).expect("a client").session;
        let setup = Setup {
            queue: Queue::Tasks,
            workers: Vec::new(),
            publishers: 1,
            prefetch: 1,
            has_results: false,
            own: "own".into(),
            jobs: String::new(),
            submissions: String::new(),
            group: None,
            pull: String::new(),
            results: String::new(),
            tenant: None,
        };
        let progress = Progress::default();
        let requests = Requests::new(&setup, "p", &progress, session);
        test(&mut Task::new(&requests, 0, "p", 1, 16, &job(RUNS[0]), session).expect("a job"), session);
    }

    const RUNS: [&[u8]; 2] =
        [b"NATS/1.0\r\nTask-Id: a\r\nTask-Run: 1\r\n\r\n", b"NATS/1.0\r\nTask-Id: a\r\nTask-Run: 2\r\n\r\n"];

    fn job(headers: &[u8]) -> Message<'_> {
        Message { subscription: JOBS, headers, ..Message::default() }
    }

    /// Returns the reply subject of the write, and the number of its chunk in the run.
    fn write(task: &mut Task<'_>, session: &mut Session) -> (String, String) {
        task.send(false, 0, session).expect("room");
        let sent = String::from_utf8_lossy(&std::mem::take(session.out())).into_owned();
        let word_after = |text: &str| sent.split_once(text)?.1.split_whitespace().next().map(str::to_owned);
        word_after(&Verb::Write.subject("own")).zip(word_after(&format!("{CHUNK}:"))).expect("a write")
    }

    fn confirm(task: &mut Task<'_>, reply: &str) -> Result<u64, String> {
        task.confirm(false, &Message { subject: reply.as_bytes(), ..Message::default() })
    }

    fn view(task: &mut Task<'_>, chunks: &[usize]) -> Result<(), String> {
        let payload = Vec::from_iter(chunks.iter().flat_map(|&chunk| stamp(0, chunk)));
        let headers = format!("NATS/1.0\r\n{CURSOR}: c\r\n\r\n");
        task.view(&Message { headers: headers.as_bytes(), payload: &payload, ..Message::default() })
    }

    #[test]
    fn a_run_begins_at_its_first_chunk_if_its_job_overtakes_a_confirmation() {
        with_task(|task, session| {
            let (reply, _) = write(task, session);
            task.run_again(&job(RUNS[1]), session).expect("a job");
            confirm(task, &reply).expect("it is awaited");
            assert_eq!(write(task, session).1, "0");
        });
    }

    #[test]
    fn a_late_confirmation_does_not_count_for_the_next_write() {
        with_task(|task, session| {
            let (given_up, _) = write(task, session);
            task.run_again(&job(RUNS[1]), session).expect("a job");
            write(task, session);
            confirm(task, &given_up).expect_err("it is late");
            assert_eq!(write(task, session).1, "0");
        });
    }

    #[test]
    fn a_viewer_goes_on_behind_a_repeated_chunk() {
        with_task(|task, _| {
            view(task, &[0]).expect("the first chunk");
            view(task, &[0, 1]).expect_err("it is repeated");
            view(task, &[2]).expect("the next chunk");
        });
    }
}
