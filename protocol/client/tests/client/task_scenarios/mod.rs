//! Plays the scenarios that the workers of all languages share.

mod format;
mod handler;

use crate::support::*;
use crate::tasks::{bus, quick_retries};
use format::{CallerOperation, OutputRun, Scenario};
use handler::{Handler, check_end};
use ringbolt_client::tasks::{
    Deletion, Limits, OutputEvent, Question, Task, TaskOptions, Tasks, Worker, WorkerOptions,
};
use ringbolt_client::{Error, Wait};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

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
fn worker_follows_every_scenario() {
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
    let (server, _client, tasks) = bus();
    let handler = Arc::new(Handler::new(scenario.handler));
    let mut caller = Caller { server, tasks, handler, worker: None, questions: BTreeMap::new() };
    scenario.caller.into_iter().for_each(|operation| caller.perform(operation));
    if caller.worker.is_some() {
        caller.close(PATIENCE / 2);
    }
    for (input, runs) in caller.handler.runs.lock().unwrap().iter() {
        assert!(runs.is_empty(), "{} runs of {input} were not played: {}", runs.len(), scenario.rule);
    }
}

impl Caller {
    fn perform(&mut self, operation: CallerOperation) {
        match operation {
            CallerOperation::Work { attempts, concurrency, lease } => self.work(&WorkerOptions {
                name: None,
                concurrency: concurrency.unwrap_or(1),
                attempts: attempts.or(Some(5)),
                wait: lease.map(millis),
            }),
            CallerOperation::Close { timeout } => self.close(millis(timeout)),
            CallerOperation::Submit { task, key, tenant, deadline, timeout } => {
                let mut options = TaskOptions::new().id(&task);
                options.key = key;
                options.tenant = tenant;
                options.deadline = deadline.map(millis);
                options.timeout = timeout.map(millis);
                self.tasks.submit_with(CAPABILITY, task, &options).done();
            }
            CallerOperation::Ends(end) => {
                let task = self.task(&end.task);
                task.result().wait_timeout(PATIENCE).expect("the task does not end").ok();
                check_end(&task.status().done(), &end);
            }
            CallerOperation::Question { task, name, signal, step, note } => {
                let question = self.task(&task).question().done().expect("the task has ended");
                assert_eq!((&question.signal, question.step, &question.note), (&signal, step, &note));
                self.questions.insert(name, question);
            }
            CallerOperation::Answer { task, question, text, stale } => {
                let answered = self.task(&task).answer(&self.questions[&question], text).wait();
                let is_met =
                    matches!((&answered, stale), (Ok(_), false) | (Err(Error::StaleAnswer(_)), true));
                assert!(is_met, "{answered:?}");
            }
            CallerOperation::Signal { task, name, text, id, refused } => {
                let sent = match id {
                    Some(id) => self.task(&task).signal_with_id(&name, text, &id).wait(),
                    None => self.task(&task).signal(&name, text).wait(),
                };
                match sent {
                    Err(Error::Api { code: 412, description, .. }) if refused => {
                        assert!(description.contains("`answer`"), "{description}");
                    }
                    sent => assert!(sent.is_ok() && !refused, "{sent:?}"),
                }
            }
            CallerOperation::Cancel { task } => drop(self.task(&task).cancel().done()),
            CallerOperation::Retry { task } => drop(self.task(&task).retry().done()),
            CallerOperation::Delete { task, count } => {
                assert_eq!(self.task(&task).delete(&Deletion::new().cancel(true)).done(), count);
                assert!(matches!(self.task(&task).status().error(), Error::Api { code: 404, .. }));
            }
            CallerOperation::Output { task, runs, .. } => assert_eq!(read_output(&self.task(&task)), runs),
            CallerOperation::Paused { task, scope, tenant } => {
                let pauses = || self.tasks.configure(CAPABILITY, &Limits::new()).done().pauses;
                eventually(|| pauses().iter().any(|pause| pause.task.is_some()));
                let [pause] = &pauses()[..] else { panic!("{:?}", pauses()) };
                assert_eq!((&pause.task, &pause.scope, &pause.tenant), (&Some(task), &scope, &tenant));
            }
            CallerOperation::Unpause {} => {
                self.tasks.configure(CAPABILITY, &Limits::new().pause(Duration::ZERO)).done();
            }
            CallerOperation::Mark { name } => self.handler.mark(&name),
            CallerOperation::Await { name } => eventually(|| self.handler.has_mark(&name)),
            CallerOperation::Kill {} => self.server.kill(),
            CallerOperation::Start {} => self.server.restart(),
            CallerOperation::Freeze { time } => self.server.freeze(millis(time)),
        }
    }

    fn task(&self, id: &str) -> Task {
        self.tasks.task(id, Some(CAPABILITY)).unwrap()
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

fn read_output(task: &Task) -> Vec<OutputRun> {
    let output = task.output(None).unwrap();
    let mut runs = Vec::new();
    while let Some(event) = output.next().done() {
        match event {
            OutputEvent::Start { step, attempt, .. } => {
                runs.push(OutputRun { step, attempt, kept: output.kept(), chunks: Vec::new() });
            }
            OutputEvent::Chunk(chunk) if chunk.data.is_empty() => {}
            OutputEvent::Chunk(chunk) => runs.last_mut().expect("a start").chunks.push(chunk.text().into()),
            other => panic!("{other:?}"),
        }
    }
    runs
}

fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}
