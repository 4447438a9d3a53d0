//! Plays the scenarios that the workers and the callers of all languages share.

mod answers;
mod format;
mod handler;
pub mod script;

use crate::support::*;
use crate::tasks::quick_retries;
use format::{Members, Object, Scenario, check, fits};
use handler::Handler;
use ringbolt_client::tasks::{
    Deletion, Filter, Limits, OutputEvent, Question, Recurrence, Status, Task, TaskOptions, Tasks, Worker,
    WorkerOptions,
};
use ringbolt_client::{Result, Wait};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

const CAPABILITY: &str = "scenario";
/// Scenarios mostly wait.
const SCENARIOS_AT_ONCE: usize = 4;

struct Caller {
    server: Server,
    tasks: Tasks,
    handler: Arc<Handler>,
    worker: Option<(Arc<Worker>, JoinHandle<()>)>,
    questions: BTreeMap<String, Question>,
}

#[test]
fn client_follows_every_scenario() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scenarios");
    let mut files = Vec::from_iter(folder.read_dir().unwrap().map(|entry| entry.unwrap().path()));
    files.retain(|file| file.extension().is_some_and(|extension| extension == "json"));
    assert!(!files.is_empty());
    let (files, failed) = (Mutex::new(files), Mutex::new(Vec::new()));
    let next = || files.lock().unwrap().pop();
    let play_all = || {
        while let Some(file) = next() {
            // The thread's name tells the panics of the files apart.
            let name = file.file_name().unwrap().to_string_lossy().into_owned();
            if thread::Builder::new().name(name.clone()).spawn(|| play(file)).unwrap().join().is_err() {
                failed.lock().unwrap().push(name);
            }
        }
    };
    thread::scope(|scope| (0..SCENARIOS_AT_ONCE).for_each(|_| drop(scope.spawn(play_all))));
    assert_eq!(*failed.lock().unwrap(), [""; 0]);
}

fn play(file: PathBuf) {
    let scenario: Scenario = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
    let is_scripted = !scenario.script.is_empty();
    let mut flags = if is_scripted { vec!["--streams-directory", ""] } else { vec!["--shards", "2"] };
    flags.extend(scenario.flags.iter().map(String::as_str));
    let server = start(&flags);
    let script = is_scripted.then(|| script::answer(&server, scenario.script));
    let (tasks, handler) = (client_of(&server.native).tasks(), Arc::new(Handler::new(scenario.handler)));
    let mut caller = Caller { server, tasks, handler, worker: None, questions: BTreeMap::new() };
    scenario.caller.into_iter().for_each(|operation| caller.play(operation));
    if caller.worker.is_some() {
        caller.close(PATIENCE / 2);
    }
    assert!(script.is_none_or(|thread| thread.join().is_ok()), "a request does not fit the script");
    for (input, runs) in caller.handler.runs.lock().unwrap().iter() {
        assert!(runs.is_empty(), "{} runs of {input} were not played: {}", runs.len(), scenario.rule);
    }
}

impl Caller {
    fn play(&mut self, mut operation: Object) {
        let place = json!(operation);
        let [expect, until, fails] = ["expect", "until", "fails"].map(|name| operation.remove(name));
        let start = Instant::now();
        let outcome = loop {
            let mut op = Members::new(operation.clone());
            let name = op.text("op");
            let outcome = self.perform(&name, &mut op);
            match (&outcome, &until) {
                (Ok(found), Some(until)) if !fits(found, until) && start.elapsed() < PATIENCE => {
                    thread::sleep(Duration::from_millis(10));
                }
                _ => break outcome,
            }
        };
        match (outcome, fails.as_ref().and_then(Value::as_str)) {
            (Ok(found), None) => expect.iter().chain(&until).for_each(|pattern| check(&found, pattern)),
            (Err(error), Some(fails)) => {
                let (kind, part) = fails.split_once(": ").unwrap_or((fails, ""));
                let is_met = answers::kind(&error) == kind && error.to_string().contains(part);
                assert!(is_met, "{place}: {error:?}");
            }
            (outcome, _) => panic!("{place}: {outcome:?}"),
        }
    }

    /// Performs an operation that has no answer, or passes it on.
    fn perform(&mut self, name: &str, op: &mut Members) -> Result<Value> {
        match name {
            "work" => self.work(&WorkerOptions {
                name: None,
                concurrency: op.take::<Option<_>>("concurrency").unwrap_or(1),
                attempts: op.take::<Option<_>>("attempts").or(Some(5)),
                wait: op.time("lease"),
            }),
            "close" => self.close(op.time("timeout").unwrap()),
            "ends" => {
                let task = self.task(op);
                task.result().wait_timeout(PATIENCE).expect("the task does not end").ok();
                answers::check_end(&task.status().done(), op.rest());
            }
            "question" => {
                let (task, timeout) = (self.task(op), op.time("timeout").unwrap_or(PATIENCE));
                let question = task.question_within(timeout).wait()?;
                let found = question.clone().map(|own| (own.signal, own.step, own.note));
                assert_eq!(found, op.optional("signal").map(|own| (own, op.take("step"), op.take("note"))));
                self.questions.extend(op.optional("name").zip(question));
            }
            "output" => {
                check(&read_output(&self.task(op)), &op.take("runs"));
                // The text follows from the runs.
                op.text("text");
            }
            "mark" => self.handler.mark(&op.text("name")),
            "await" => {
                let name = op.text("name");
                eventually(|| self.handler.has_mark(&name));
            }
            "kill" => self.server.kill(),
            "start" => self.server.restart(),
            "freeze" => self.server.freeze(op.time("time").unwrap()),
            _ => return self.ask(name, op).wait_timeout(PATIENCE).expect("the operation hangs"),
        }
        Ok(Value::Null)
    }

    async fn ask(&mut self, name: &str, op: &mut Members) -> Result<Value> {
        let tasks = &self.tasks;
        Ok(match name {
            "submit" => {
                let (capability, input, options) = submission(op);
                let mut answer = Value::Null;
                for _ in 0..op.take::<Option<u32>>("count").unwrap_or(1) {
                    let task = tasks.submit_with(&capability, &input, &options).await?;
                    let state = task.existing_state().map(|state| state.to_string());
                    answer = json!({"existed": task.existed(), "existing_state": state});
                }
                answer
            }
            "call" => {
                let (capability, input, options) = submission(op);
                answers::text(&tasks.call(&capability, input, &options).await?).into()
            }
            "status" => answers::status(&self.task(op).status().await?),
            "cancel" => answers::status(&self.task(op).cancel().await?),
            "retry" => answers::status(&self.task(op).retry().await?),
            "inspect" => answers::inspection(&self.task(op).inspect().await?),
            "answer" | "signal" => answers::status(&self.send(name, op).await?),
            "list" => {
                let listed =
                    tasks.list_with(op.take::<Option<_>>("limit").unwrap_or(20), &filter(op)).await?;
                self.questions.extend(op.optional("name").zip(listed.first().and_then(Status::question)));
                listed.iter().map(answers::status).collect()
            }
            "retry_all" => answers::changes(tasks.retry_all(&filter(op)).await?),
            "cancel_all" => answers::changes(tasks.cancel_all(&filter(op)).await?),
            "delete_all" => answers::changes(tasks.delete_all(&filter(op), &deletion(op)).await?),
            "delete" | "delete_tenant" => self.delete(name, op).await?,
            "configure" => answers::settings(&tasks.configure(CAPABILITY, &limits(op)).await?),
            "schedule" => {
                let (capability, input, options) = submission(op);
                let mut recurrence = Recurrence::new(op.text("name"), op.text("cron"));
                recurrence.time_zone = op.take("time_zone");
                recurrence.overlap = op.take::<Option<_>>("overlap").unwrap_or_default();
                answers::schedule(&tasks.schedule(&capability, &recurrence, input, &options).await?)
            }
            "unschedule" => tasks.unschedule(CAPABILITY, &op.text("name")).await?.into(),
            "schedules" => {
                let schedules = tasks.schedules(op.optional("capability").as_deref()).await?;
                schedules.iter().map(answers::schedule).collect()
            }
            other => panic!("unknown operation {other}"),
        })
    }

    async fn send(&self, name: &str, op: &mut Members) -> Result<Status> {
        let (task, text) = (self.task(op), op.text("text"));
        match (name, op.optional("id")) {
            ("signal", None) => task.signal(&op.text("name"), text).await,
            ("signal", Some(id)) => task.signal_with_id(&op.text("name"), text, &id).await,
            (_, None) => task.answer(&self.questions[&op.text("question")], text).await,
            (_, Some(id)) => {
                task.answer_with_id(&self.questions[&op.text("question")].token, text, &id).await
            }
        }
    }

    async fn delete(&self, name: &str, op: &mut Members) -> Result<Value> {
        let (options, capability) = (deletion(op), op.optional("capability"));
        let (tasks, scope) = (&self.tasks, capability.as_deref());
        let report = match (name, options.erase) {
            ("delete", false) => return Ok(json!({"deleted": self.task(op).delete(&options).await?})),
            ("delete", true) => self.task(op).delete_with_report(&options).await?,
            (_, false) => {
                return Ok(
                    json!({"deleted": tasks.delete_tenant(&op.text("tenant"), scope, &options).await?}),
                );
            }
            (_, true) => tasks.delete_tenant_with_report(&op.text("tenant"), scope, &options).await?,
        };
        Ok(json!({"deleted": report.count, "unreachable": report.unreachable}))
    }

    fn task(&self, op: &mut Members) -> Task {
        self.tasks.task(&op.text("task"), None).unwrap()
    }

    fn work(&mut self, options: &WorkerOptions) {
        assert!(self.worker.is_none(), "a scenario has one worker at a time");
        let client = client_of(&self.server.native);
        let worker = Arc::new(client.tasks().worker_with(CAPABILITY, options, &quick_retries()).done());
        let (running, handler) = (worker.clone(), self.handler.clone());
        let run = move || running.run(|job| handler.handle(job, &client)).wait().unwrap();
        let name = format!("worker of {}", thread::current().name().unwrap());
        self.worker = Some((worker, thread::Builder::new().name(name).spawn(run).unwrap()));
    }

    fn close(&mut self, timeout: Duration) {
        let (worker, thread) = self.worker.take().expect("no worker is running");
        worker.close(timeout).done();
        thread.join().expect("an expectation of the handler is unmet");
    }
}

/// The capability, the input and the options.
fn submission(op: &mut Members) -> (String, String, TaskOptions) {
    let mut options = TaskOptions::new();
    options.id = op.take("task");
    options.key = op.take("key");
    options.tenant = op.take("tenant");
    options.deadline = op.time("deadline");
    options.timeout = op.time("timeout");
    options.delay = op.time("delay");
    for (name, value) in op.take::<Option<BTreeMap<String, String>>>("headers").unwrap_or_default() {
        options.headers.append(&name, &value).unwrap();
    }
    let input = op.optional("input").or(options.id.clone()).unwrap_or_default();
    (op.optional("capability").unwrap_or(CAPABILITY.into()), input, options)
}

fn filter(op: &mut Members) -> Filter {
    let mut filter = op.optional("state").map_or(Filter::new(), |label| Filter::new().label(&label).unwrap());
    filter.capability = op.take("capability");
    filter.tenant = op.take("tenant");
    filter.parent = op.take("parent");
    filter.id_prefix = op.take("id_prefix");
    filter
}

fn deletion(op: &mut Members) -> Deletion {
    Deletion::new().cancel(op.flag("cancel")).erase(op.flag("erase"))
}

fn limits(op: &mut Members) -> Limits {
    let mut limits = Limits::new();
    limits.rate = op.take("rate");
    limits.concurrency = op.take("concurrency");
    limits.pause = op.time("pause");
    limits.keep = op.take("keep");
    limits.tenant = op.take("tenant");
    limits.tenant_rate = op.take("tenant_rate");
    limits.tenant_concurrency = op.take("tenant_concurrency");
    limits.tenant_tasks = op.take("tenant_tasks");
    limits
}

fn read_output(task: &Task) -> Value {
    let output = task.output(None).unwrap();
    let mut runs = Vec::new();
    while let Some(event) = output.next().done() {
        match event {
            OutputEvent::Start { step, attempt, .. } => {
                runs.push(json!({"step": step, "attempt": attempt, "kept": output.kept(), "chunks": []}));
            }
            OutputEvent::Chunk(chunk) if chunk.data.is_empty() => {}
            OutputEvent::Chunk(chunk) => {
                runs.last_mut().expect("a start")["chunks"].as_array_mut().unwrap().push(chunk.text().into());
            }
            other => panic!("{other:?}"),
        }
    }
    runs.into()
}
