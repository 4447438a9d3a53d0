//! Simulated workers. A task's input is a script: an action, the milliseconds before it, and padding.
//!
//! | action | the handler |
//! |---|---|
//! | `echo` | returns the number of its run |
//! | `hang` | does the same, and ignores requests to stop |
//! | `fail` | fails |
//! | `flaky` | fails in the first attempt, and names a delay of 1 ms |
//! | `reject` | fails the task |
//! | `hold` | runs until the test calls [`Fleet::end_run`] |
//! | `agent` | takes the [steps](super::agents) in the rest of the script. |

use super::agents::{Agent, Turn};
use super::fleet::{Fleet, MINUTE};
use crate::simulation::cluster::world::{MILLISECOND, Message, SECOND, publish};
use ringbolt_server::sim::cluster::Socket;
use std::rc::Rc;

/// The interval of heartbeats, and of repeated requests.
const REPEAT_NANOS: u64 = SECOND;
/// No test sets a shorter ack wait.
const LEASE_NANOS: u64 = 5 * SECOND;

/// One run of a handler.
#[derive(Debug)]
pub struct Start {
    pub id: String,
    pub time: u64,
    pub worker: usize,
    pub job: Rc<Message>,
    /// Why the server has told the handler to stop.
    pub stop: Option<String>,
    /// What has woken each step of an agent, if this run was its last.
    pub wakes: Option<Vec<String>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Running { until: u64 },
    Reporting,
    Done,
}

struct Run {
    /// Identifies the run in reply subjects.
    number: usize,
    job: Rc<Message>,
    phase: Phase,
    /// The place in [`Fleet::starts`], once the handler runs.
    start: usize,
    send_at: u64,
    confirmed_at: u64,
    agent: Option<Agent>,
    /// Further headers and the payload of a result other than the number of the run.
    result: Option<(String, String)>,
}

pub struct Worker {
    slots: usize,
    pub socket: Option<Socket>,
    /// Every job fails at once.
    pub is_broken: bool,
    /// Jobs whose input ends with `new` are declined at once.
    pub is_outdated: bool,
    is_stopped: bool,
    runs: Vec<Run>,
    deliveries: usize,
}

impl Run {
    fn id(&self) -> &str {
        self.job.header("Task-Id").expect("a job has an id")
    }

    fn word(&self, place: usize) -> &str {
        self.job.body.split(' ').nth(place).unwrap_or_default()
    }

    /// The delivery count and the sequence.
    fn delivery(&self) -> [&str; 2] {
        [4, 5].map(|place| self.job.reply.split('.').nth(place).expect("an ack subject"))
    }

    fn is_running(&self) -> bool {
        matches!(self.phase, Phase::Running { .. })
    }
}

impl Worker {
    pub fn busy_slots(&self) -> usize {
        self.runs.iter().filter(|run| run.is_running()).count()
    }
}

impl Fleet {
    /// Returns the worker's place. Its name is `w` and that number.
    pub fn add_worker(&mut self, slots: usize) -> usize {
        self.workers.push(Worker {
            slots,
            socket: None,
            is_broken: false,
            is_outdated: false,
            is_stopped: false,
            runs: Vec::new(),
            deliveries: 0,
        });
        self.workers.len() - 1
    }

    /// Ends a worker's process. Another one takes its place.
    pub fn restart_worker(&mut self, place: usize) {
        self.workers[place].runs.clear();
        if let Some(socket) = self.workers[place].socket.take() {
            self.site.close(socket);
        }
    }

    pub fn stop_workers(&mut self) {
        for place in 0..self.workers.len() {
            self.restart_worker(place);
            self.workers[place].is_stopped = true;
        }
    }

    pub fn starts_of(&self, id: &str) -> Vec<&Start> {
        self.starts.iter().filter(|start| start.id == id).collect()
    }

    /// Waits until a task has been started `count` times.
    #[track_caller]
    pub fn await_starts(&mut self, id: &str, count: usize, nanos: u64) {
        assert!(self.within(nanos, |fleet| fleet.starts_of(id).len() >= count), "{id} has not started");
    }

    /// Waits until a handler runs for a task, and returns its job.
    #[track_caller]
    pub fn running_job(&mut self, id: &str) -> Rc<Message> {
        let find = |fleet: &Fleet| {
            let mut runs = fleet.workers.iter().flat_map(|worker| &worker.runs);
            runs.rfind(|run| run.id() == id && run.is_running()).map(|run| Rc::clone(&run.job))
        };
        assert!(self.within(MINUTE, |fleet| find(fleet).is_some()), "{id} does not run: {}", self.get(id));
        find(self).expect("it runs")
    }

    /// Makes the handler of a task return this result. Returns whether that is confirmed within 20 s.
    #[track_caller]
    pub fn end_run(&mut self, id: &str, headers: &[&str], body: &str) -> bool {
        let job = self.running_job(id);
        let is_own = |run: &Run| Rc::ptr_eq(&run.job, &job);
        for run in self.workers.iter_mut().flat_map(|worker| &mut worker.runs).filter(|run| is_own(run)) {
            run.result = Some(([&["Kind: run"], headers].concat().join("\r\n"), body.to_owned()));
            run.phase = Phase::Running { until: 0 };
        }
        self.within(20 * SECOND, |fleet| !fleet.workers.iter().flat_map(|worker| &worker.runs).any(is_own))
    }

    pub fn serve_workers(&mut self) {
        for place in 0..self.workers.len() {
            let worker = &self.workers[place];
            match worker.socket {
                _ if worker.is_stopped => {}
                None => self.subscribe(place),
                Some(socket) if self.site.is_closed(socket) => self.restart_worker(place),
                Some(socket) => {
                    for message in self.read(socket) {
                        self.on_worker_message(place, message);
                    }
                    for run in 0..self.workers[place].runs.len() {
                        self.serve_agent(place, run);
                        if let Some(text) = self.advance(place, run, socket) {
                            self.write(socket, &text);
                        }
                    }
                    self.workers[place].runs.retain(|run| run.phase != Phase::Done);
                }
            }
        }
    }

    fn subscribe(&mut self, place: usize) {
        let Some(socket) = self.connect() else { return };
        let worker = &mut self.workers[place];
        worker.socket = Some(socket);
        let slots = worker.slots;
        self.write(
            socket,
            &format!("SUB $TASK.job.c task-c;ack;durable;task=w{place};slots={slots} jobs\r\n"),
        );
    }

    fn on_worker_message(&mut self, place: usize, message: Message) {
        let now = self.now();
        let worker = &mut self.workers[place];
        if message.sid == "inbox" {
            return self.on_worker_answer(place, &message);
        }
        if message.reply.is_empty() {
            let cause = message.header("Task-Stop").expect("a cause");
            for run in worker.runs.iter().filter(|run| run.is_running()) {
                if message.header("Task-Delivery") == Some(&run.delivery().join(".")) {
                    self.starts[run.start].stop = Some(cause.to_owned());
                }
            }
            return;
        }
        worker.deliveries += 1;
        let run = worker.runs.len();
        worker.runs.push(Run {
            number: worker.deliveries,
            job: Rc::new(message),
            phase: Phase::Running { until: now },
            start: 0,
            send_at: now,
            confirmed_at: now,
            agent: None,
            result: None,
        });
        self.start_handler(place, run);
    }

    fn on_worker_answer(&mut self, place: usize, answer: &Message) {
        let tokens = Vec::from_iter(answer.subject.split('.'));
        let runs = &mut self.workers[place].runs;
        let Some(position) = runs.iter().position(|run| tokens[2].parse() == Ok(run.number)) else { return };
        let run = &mut runs[position];
        match (tokens[3], run.phase, answer.task_status()) {
            ("beat", Phase::Running { .. }, 410) => {
                self.starts[run.start].stop.get_or_insert_with(|| "410".to_owned());
            }
            ("beat", _, 200) => run.confirmed_at = tokens[4].parse().expect("a time"),
            ("result", Phase::Reporting, 200 | 410) => run.phase = Phase::Done,
            _ => {}
        }
    }

    fn start_handler(&mut self, place: usize, position: usize) {
        let now = self.now();
        self.check_key(&self.workers[place].runs[position]);
        let worker = &mut self.workers[place];
        let run = &mut worker.runs[position];
        let millis = if worker.is_broken { 0 } else { run.word(1).parse().unwrap_or(0) };
        let until = if run.word(0) == "hold" { u64::MAX } else { now + millis * MILLISECOND };
        run.phase = Phase::Running { until };
        run.agent = (run.word(0) == "agent").then(Agent::default);
        run.start = self.starts.len();
        run.send_at = now + REPEAT_NANOS;
        self.starts.push(Start {
            id: run.id().to_owned(),
            time: now,
            worker: place,
            job: Rc::clone(&run.job),
            stop: None,
            wakes: None,
        });
    }

    /// A real worker stops a job with a key when its lease has run out or its task has ended.
    fn check_key(&self, new: &Run) {
        let has_lease = |run: &Run| self.now() < run.confirmed_at + LEASE_NANOS - SECOND;
        let Some(key) = new.job.header("Task-Key").filter(|_| self.checks_keys && has_lease(new)) else {
            return;
        };
        for run in self.workers.iter().flat_map(|worker| &worker.runs) {
            let holds_key = run.job.header("Task-Key") == Some(key)
                && run.is_running()
                && !std::ptr::eq(run, new)
                && has_lease(run)
                && self.starts[run.start].stop.is_none()
                && !self.callers.endings.contains_key(run.id());
            assert!(!holds_key, "{:?} starts beside {:?}", new.job, run.job);
        }
    }

    fn serve_agent(&mut self, place: usize, position: usize) {
        let run = &mut self.workers[place].runs[position];
        let Some(mut agent) = run.agent.take() else { return };
        let job = Rc::clone(&run.job);
        let turn = agent.advance(&job, self);
        let run = &mut self.workers[place].runs[position];
        match turn {
            Turn::Busy => run.agent = Some(agent),
            Turn::Suspends(headers, state) => run.result = Some((headers, state)),
            Turn::Completes(wakes) => self.starts[run.start].wakes = Some(wakes),
            Turn::Refused(status) => self.starts[run.start].stop = Some(status.to_string()),
        }
    }

    /// Returns what the worker sends for a run now.
    fn advance(&mut self, place: usize, position: usize, socket: Socket) -> Option<String> {
        let now = self.now();
        let worker = &mut self.workers[place];
        let run = &mut worker.runs[position];
        if let Phase::Running { until } = run.phase {
            if worker.is_outdated && run.job.body.ends_with("new") {
                run.phase = Phase::Done;
                return Some(publish(
                    &run.job.reply,
                    "Task-Hand-Back: true\r\nNats-Task-Decline: true",
                    "-NAK",
                ));
            }
            let is_stopped = self.starts[run.start].stop.is_some();
            if until <= now && run.agent.is_none() || is_stopped && run.word(0) != "hang" {
                let failure = match run.word(0) {
                    _ if is_stopped => Some("-NAK"),
                    _ if worker.is_broken || self.is_provider_down => Some("-NAK no provider"),
                    "fail" => Some("-NAK bad input"),
                    "flaky" if run.delivery()[0] == "1" => Some(r#"-NAK {"reason":"busy","delay":1000000}"#),
                    "reject" => Some("+TERM hopeless"),
                    "agent" if run.result.is_none() && run.job.body.ends_with("nest") => {
                        Some("+TERM hopeless")
                    }
                    _ => None,
                };
                if let Some(words) = failure {
                    let detail = if is_stopped { "" } else { "Task-Error-Detail: at%20one%0Aat%20two" };
                    run.phase = Phase::Done;
                    return Some(publish(&run.job.reply, detail, words));
                }
                run.phase = Phase::Reporting;
                run.send_at = now;
            }
        }
        if now < run.send_at {
            return None;
        }
        run.send_at = now + REPEAT_NANOS;
        let inbox = format!("inbox.{socket}.{}", run.number);
        let ack = &run.job.reply;
        match run.phase {
            Phase::Running { .. } => Some(publish(&format!("{ack} {inbox}.beat.{now}"), "", "+WPI")),
            Phase::Reporting => {
                let plain = ("Kind: run".to_owned(), run.start.to_string());
                let (more, body) = run.result.as_ref().unwrap_or(&plain);
                let headers = format!("Ringbolt-Ack: result\r\n{more}");
                Some(publish(&format!("{ack} {inbox}.result"), &headers, body))
            }
            Phase::Done => None,
        }
    }
}
