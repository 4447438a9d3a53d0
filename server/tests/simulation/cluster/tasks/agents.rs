//! Handlers with several steps, and the requests of workers. An agent's state lists what has woken each of
//! its steps. Its requests outlive its worker, like those that the network has delayed.
//!
//! | step | the agent saves a checkpoint, and then waits for |
//! |---|---|
//! | `signal` | any signal |
//! | `sleep` | 30 ms |
//! | `fork` | two new children, of which one sleeps |
//! | `nest` | 30 ms, beside two new children that never end by themselves. Then it fails its task. |

use super::callers::Ticket;
use super::fleet::Fleet;
use super::oracle::decode;
use crate::simulation::cluster::world::Message;
use serde_json::Value;

pub const SUSPEND: &str = "Task-Suspend: true";
pub const ANY_SIGNAL: &str = "Task-Signal: *";
pub const CHILDREN: &str = "Task-Children: true";

#[derive(Clone, Copy, Default)]
enum Stage {
    #[default]
    New,
    Resuming,
    Joining,
    /// After the checkpoint, this many children are submitted.
    Spawning(usize),
}

#[derive(Default)]
pub struct Agent {
    stage: Stage,
    request: Option<Ticket>,
    wakes: Vec<String>,
}

pub enum Turn {
    Busy,
    /// The headers and the state.
    Suspends(String, String),
    Completes(Vec<String>),
    Refused(u16),
}

impl Agent {
    pub fn advance(&mut self, job: &Message, fleet: &mut Fleet) -> Turn {
        let answer = match self.request.map(|ticket| fleet.callers.answers.remove(&ticket)) {
            None => Value::Null,
            Some(None) => return Turn::Busy,
            Some(Some(answer)) if answer.task_status() != 200 => {
                let has_lost_record = answer.body.contains("unreadable");
                assert!(answer.task_status() != 400 && !has_lost_record, "{answer:?} for {job:?}");
                return Turn::Refused(answer.task_status());
            }
            Some(Some(answer)) => serde_json::from_str(&answer.body).unwrap_or_default(),
        };
        let earlier = self.stage;
        let (stage, verb) = match earlier {
            Stage::New if job.header("Task-Resume").is_some() => (Stage::Resuming, "resume"),
            Stage::Resuming if !self.resume(&answer, fleet) => (Stage::Joining, "children"),
            Stage::New | Stage::Resuming => (Stage::Spawning(0), "checkpoint"),
            Stage::Joining => {
                let children = answer["tasks"].as_array().expect("children");
                let ended = children.iter().filter(|child| !is_open(child)).count();
                self.wakes.push(format!("{ended}/{}", children.len()));
                (Stage::Spawning(0), "checkpoint")
            }
            Stage::Spawning(count) => return self.spawn_or_end(count, job, fleet),
        };
        let state = if verb == "checkpoint" { self.wakes.join(" ") } else { String::new() };
        self.stage = stage;
        self.request = Some(fleet.send_for_run(verb, job, &[], &state));
        Turn::Busy
    }

    /// Returns whether it is known what has woken this step.
    fn resume(&mut self, answer: &Value, fleet: &Fleet) -> bool {
        self.wakes = decode(&answer["state"]).split_whitespace().map(str::to_owned).collect();
        // An earlier attempt has saved its checkpoint, or this is the first step.
        if answer["step"] == self.wakes.len() + 1 {
            return true;
        }
        let is_renumbered =
            fleet.has_lost_records && answer["step"].as_u64() <= Some(self.wakes.len() as u64);
        assert!(
            answer["step"] == self.wakes.len() + 2 || is_renumbered,
            "the state is of another step: {answer}"
        );
        if is_renumbered {
            return true;
        }
        match answer["woken"].as_str().expect("a cause") {
            "children" => return false,
            "signal" => self.wakes.push(decode(&answer["signal"]["data"])),
            cause => self.wakes.push(cause.to_owned()),
        }
        true
    }

    fn spawn_or_end(&mut self, count: usize, job: &Message, fleet: &mut Fleet) -> Turn {
        let step = self.wakes.len() + 1;
        let (children, condition): (&[&str], _) = match job.body.split(' ').nth(step + 1) {
            Some("signal") => (&[], ANY_SIGNAL),
            Some("sleep") => (&[], "Task-Delay: 30ms"),
            Some("fork") => (&["echo 10", "agent 0 sleep"], CHILDREN),
            Some("nest") => (&["agent 0 signal"; 2], "Task-Delay: 30ms"),
            _ => return Turn::Completes(self.wakes.clone()),
        };
        let Some(input) = children.get(count) else {
            return Turn::Suspends(format!("{SUSPEND}\r\n{condition}"), self.wakes.join(" "));
        };
        let id = job.header("Task-Id").expect("an id");
        self.stage = Stage::Spawning(count + 1);
        self.request = Some(fleet.send_child(id, &format!("{id}-{step}-{count}"), &[], input));
        Turn::Busy
    }
}

fn is_open(status: &Value) -> bool {
    status["state"] == "submitted" || status["state"] == "working"
}

impl Fleet {
    pub fn send_for_run(&mut self, verb: &str, job: &Message, headers: &[&str], body: &str) -> Ticket {
        let run = format!("Task-Run: {}", job.header("Task-Run").expect("a job names its run"));
        self.send_verb(verb, job.header("Task-Id").expect("an id"), &[&[&*run], headers].concat(), body)
    }

    #[track_caller]
    pub fn ask_for_run(&mut self, verb: &str, job: &Message, body: &str) -> Message {
        let ticket = self.send_for_run(verb, job, &[], body);
        self.answer(ticket)
    }

    pub fn send_child(&mut self, parent: &str, id: &str, headers: &[&str], input: &str) -> Ticket {
        let parent = format!("Task-Parent: {parent}");
        self.send_verb("submit", id, &[&[&*parent, "Task-Parent-Capability: c"], headers].concat(), input)
    }

    #[track_caller]
    pub fn add_child(&mut self, parent: &str, id: &str, input: &str) -> Message {
        let ticket = self.send_child(parent, id, &[], input);
        self.succeed(ticket)
    }

    /// The data is also the signal's id.
    pub fn send_signal(&mut self, id: &str, name: &str, data: &str) -> Ticket {
        let headers = [&*format!("Task-Signal: {name}"), &format!("Task-Signal-Id: {data:.20}")];
        self.send_verb("signal", id, &headers, data)
    }

    #[track_caller]
    pub fn give_signal(&mut self, id: &str, name: &str, data: &str) -> Message {
        let ticket = self.send_signal(id, name, data);
        self.answer(ticket)
    }

    /// Suspends a task whose input is `hold`, once it runs.
    #[track_caller]
    pub fn end_step(&mut self, id: &str, condition: &[&str], state: &str) {
        assert!(self.end_run(id, &[&[SUSPEND], condition].concat(), state), "{id} gets no confirmation");
    }

    /// Waits until a task runs. Returns its step and state, what has woken it, and the data of its signal.
    #[track_caller]
    pub fn resumed(&mut self, id: &str) -> String {
        let job = self.running_job(id);
        assert_eq!(job.header("Task-Resume"), Some("true"), "{job:?}");
        let ticket = self.send_for_run("resume", &job, &[], "");
        let answer = self.succeed(ticket).task_json();
        let woken = answer["woken"].as_str().unwrap_or_default();
        let [state, data] = [&answer["state"], &answer["signal"]["data"]].map(decode);
        format!("{} {state} {woken} {data}", answer["step"]).trim_end().to_owned()
    }

    /// Waits until a task runs. Returns the id, the state and the result of each child that it has awaited.
    #[track_caller]
    pub fn joined(&mut self, id: &str) -> Vec<String> {
        let job = self.running_job(id);
        let mut children = Vec::new();
        let mut cursor = None;
        loop {
            let ticket = self.send_for_run("children", &job, cursor.as_deref().as_slice(), "");
            let page = self.succeed(ticket).task_json();
            for child in page["tasks"].as_array().expect("children") {
                let [id, state] = ["id", "state"].map(|member| child[member].as_str().expect("text"));
                children.push(format!("{id} {state} {}", decode(&child["result"])).trim_end().to_owned());
            }
            let Some(next) = page["cursor"].as_str() else { return children };
            cursor = Some(format!("Task-Cursor: {next}"));
        }
    }
}
