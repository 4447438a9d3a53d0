//! Requests that are repeated until they have a definite answer, as the real clients repeat them.

use super::fleet::{Fleet, MINUTE};
use crate::simulation::cluster::world::{MILLISECOND, Message, SECOND, publish};
use ringbolt_server::sim::cluster::Socket;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

const TIMEOUT_NANOS: u64 = 5 * SECOND;
/// A client repeats a wait after this long, in case its answer was lost.
const WAIT_NANOS: u64 = 30 * SECOND;
const PAUSE_NANOS: u64 = 200 * MILLISECOND;

pub type Ticket = usize;

struct Request {
    subject: String,
    headers: String,
    body: String,
}

/// Requests of which each follows the success of the one before.
struct Operation {
    requests: VecDeque<Request>,
    send_at: u64,
    /// The last answer after which a request was repeated.
    refusal: String,
    /// An earlier request has succeeded, so an unknown task is about to be adopted.
    has_begun: bool,
}

#[derive(Default)]
pub struct Callers {
    pub socket: Option<Socket>,
    operations: BTreeMap<Ticket, Operation>,
    /// The last answer of each operation that has ended.
    pub answers: BTreeMap<Ticket, Message>,
    /// By task: the sequences of the `final` records that the server has announced.
    pub endings: BTreeMap<String, BTreeSet<String>>,
    /// By task: when a copy of its submission was sent.
    pub submissions: BTreeMap<String, Vec<u64>>,
    tickets: Ticket,
}

impl Request {
    fn new(subject: &str, headers: &[&str], body: &str) -> Request {
        Request { subject: subject.to_owned(), headers: headers.join("\r\n"), body: body.to_owned() }
    }
}

pub fn is_success(answer: &Message) -> bool {
    answer.task_status() == 200 && !answer.body.contains(r#""error":{"#)
}

fn should_repeat(answer: &Message) -> bool {
    matches!(answer.task_status(), 409 | 429 | 503) || answer.body.contains(r#""err_code":10008"#)
}

impl Fleet {
    pub fn serve_callers(&mut self) {
        let now = self.now();
        let Some(socket) = self.callers.socket.filter(|&socket| !self.site.is_closed(socket)) else {
            return self.reconnect_callers();
        };
        for message in self.read(socket) {
            self.on_caller_message(message);
        }
        let mut text = String::new();
        for (ticket, operation) in self.callers.operations.iter_mut().filter(|(_, it)| it.send_at <= now) {
            let Request { subject, headers, body } = &operation.requests[0];
            let left = operation.requests.len();
            text += &publish(&format!("{subject} inbox.{socket}.{ticket}.{left}"), headers, body);
            let waits = subject.starts_with("$TASKAPI.wait") || subject.starts_with("$TASKAPI.call");
            if let Some(id) = headers.lines().find_map(|line| line.strip_prefix("Task-Id: "))
                && subject.starts_with("$TASKAPI.submit")
            {
                self.callers.submissions.entry(id.to_owned()).or_default().push(now);
            }
            operation.send_at = now + if waits { WAIT_NANOS } else { TIMEOUT_NANOS };
        }
        if !text.is_empty() {
            self.write(socket, &text);
        }
    }

    /// Moves the callers to a random node and shard.
    pub fn reconnect_callers(&mut self) {
        if let Some(socket) = self.callers.socket {
            self.site.close(socket);
        }
        self.callers.socket = self.connect();
        if let Some(socket) = self.callers.socket {
            self.write(socket, "SUB $TASK.event.*.final endings\r\n");
        }
        for operation in self.callers.operations.values_mut() {
            operation.send_at = 0;
        }
    }

    fn on_caller_message(&mut self, message: Message) {
        let now = self.now();
        let callers = &mut self.callers;
        let tokens = Vec::from_iter(message.subject.split('.'));
        if message.sid == "endings" {
            let sequence = message.header("Nats-Sequence").expect("an event names its record");
            callers.endings.entry(tokens[2].to_owned()).or_default().insert(sequence.to_owned());
            return;
        }
        let [ticket, left] = [tokens[2], tokens[3]].map(|token| token.parse().expect("a number"));
        let Some(operation) = callers.operations.get_mut(&ticket).filter(|it| it.requests.len() == left)
        else {
            return;
        };
        if should_repeat(&message) || operation.has_begun && message.task_status() == 404 {
            operation.send_at = now + PAUSE_NANOS;
            operation.refusal = message.headers;
        } else if left > 1 && is_success(&message) {
            operation.requests.pop_front();
            operation.has_begun = true;
            operation.send_at = now;
        } else {
            callers.operations.remove(&ticket);
            callers.answers.insert(ticket, message);
        }
    }

    fn begin(&mut self, requests: impl IntoIterator<Item = Request>) -> Ticket {
        self.callers.tickets += 1;
        let operation = Operation {
            requests: VecDeque::from_iter(requests),
            send_at: 0,
            refusal: String::new(),
            has_begun: false,
        };
        self.callers.operations.insert(self.callers.tickets, operation);
        self.serve_callers();
        self.callers.tickets
    }

    pub fn send(&mut self, subject: &str, headers: &[&str], body: &str) -> Ticket {
        self.begin([Request::new(subject, headers, body)])
    }

    #[track_caller]
    pub fn answer(&mut self, ticket: Ticket) -> Message {
        if !self.within(4 * MINUTE, |fleet| fleet.callers.answers.contains_key(&ticket)) {
            let Operation { requests, refusal, .. } = &self.callers.operations[&ticket];
            let Request { subject, headers, .. } = &requests[0];
            panic!("{subject} with {headers:?} gets no definite answer; the last was {refusal:?}");
        }
        self.callers.answers.remove(&ticket).expect("it has come")
    }

    #[track_caller]
    pub fn request(&mut self, subject: &str, headers: &[&str], body: &str) -> Message {
        let ticket = self.send(subject, headers, body);
        self.answer(ticket)
    }

    /// Starts a request about a task of the capability `c`.
    pub fn send_verb(&mut self, verb: &str, id: &str, headers: &[&str], body: &str) -> Ticket {
        let id = format!("Task-Id: {id}");
        self.send(&format!("$TASKAPI.{verb}.c"), &[&[&*id], headers].concat(), body)
    }

    #[track_caller]
    pub fn verb(&mut self, verb: &str, id: &str, headers: &[&str], body: &str) -> Message {
        let ticket = self.send_verb(verb, id, headers, body);
        self.answer(ticket)
    }

    /// Stores a job as a client of version 0.3.0 did, with the only copy of its input, and waits until the
    /// server has made a task of it. The world must take task writes.
    pub fn send_old_task(&mut self, id: &str, headers: &[&str], input: &str) -> Ticket {
        let nanos = self.site.unix_epoch_nanos + self.now() + 7 * 24 * 60 * MINUTE;
        let deadline = jiff::Timestamp::from_nanosecond(nanos.into()).expect("a time");
        let name = format!("Task-Id: {id}");
        let job = format!(
            "{name}\r\nNats-Msg-Id: {id}\r\nRingbolt-Result: $TASK.state.{id}.final\r\n\
             Ringbolt-Deadline: {deadline}"
        );
        self.begin([
            Request::new("$TASK.job.c", &[&[&*job], headers].concat(), input),
            Request::new("$TASKAPI.get.c", &[&name], ""),
        ])
    }

    #[track_caller]
    pub fn store_old_task(&mut self, id: &str, headers: &[&str], input: &str) {
        let ticket = self.send_old_task(id, headers, input);
        self.succeed(ticket);
    }

    #[track_caller]
    pub fn succeed(&mut self, ticket: Ticket) -> Message {
        let answer = self.answer(ticket);
        assert!(is_success(&answer), "{answer:?}");
        answer
    }

    /// `input` is a script for the worker's handler.
    #[track_caller]
    pub fn submit(&mut self, id: &str, headers: &[&str], input: &str) -> Message {
        let ticket = self.send_verb("submit", id, headers, input);
        self.succeed(ticket)
    }

    #[track_caller]
    pub fn configure(&mut self, headers: &[&str]) -> Value {
        let ticket = self.send("$TASKAPI.configure.c", headers, "");
        self.succeed(ticket).task_json()
    }

    #[track_caller]
    pub fn get(&mut self, id: &str) -> Value {
        self.verb("get", id, &[], "").task_json()
    }

    /// Waits for the end of a task, which must be in this state. Returns its status.
    #[track_caller]
    pub fn ends(&mut self, id: &str, state: &str) -> Value {
        let answer = self.verb("wait", id, &[], "");
        let status = self.get(id);
        assert_eq!(answer.header("Task-State"), Some(state), "{answer:?} {status}");
        assert_eq!(status["state"], state, "{status}");
        status
    }

    #[track_caller]
    pub fn api(&mut self, call: &str, body: &Value) -> Value {
        let ticket = self.send(&format!("$JS.API.{call}"), &[], &body.to_string());
        self.succeed(ticket).task_json()
    }

    /// Changes some members of a stream's configuration.
    #[track_caller]
    pub fn update(&mut self, stream: &str, changes: &[(&str, u64)]) {
        let mut config = self.api(&format!("STREAM.INFO.{stream}"), &json!({}))["config"].take();
        for &(name, value) in changes {
            config[name] = value.into();
        }
        self.api(&format!("STREAM.UPDATE.{stream}"), &config);
    }
}
