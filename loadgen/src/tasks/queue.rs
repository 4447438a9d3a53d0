//! The names of a run's queue, and the streams behind it.

use super::plan::Plan;
use super::rig::Scene;
use crate::client::{Client, Endpoint, PATIENCE, REFUSED};
use crate::interrupts;
use ringbolt_driver::tasks::jobs::{Queue, Setup};
use ringbolt_protocol::tasks::Verb;
use ringbolt_protocol::tasks::subjects::{
    EVENT_PATTERN, OUTPUT_PATTERN, OUTPUT_STREAM, RECORD_PATTERN, STREAM, job_subject, queue_stream,
};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const CONSUMER: &str = "workers";
/// A cluster that is electing its leader may never answer a request.
const ATTEMPT_TIME: Duration = Duration::from_secs(2);
const ATTEMPT_PAUSE: Duration = Duration::from_millis(100);
const POLL_PAUSE: Duration = Duration::from_millis(2);
const TASK_AGE: Duration = Duration::from_secs(14 * 86_400);

pub struct Names {
    pub setup: Setup,
    job_stream: String,
    result_stream: String,
    probe_stream: String,
}

impl Names {
    pub fn new(scene: &Scene<'_>) -> Names {
        let (plan, prefix, own) = (scene.plan, &scene.workload.prefix, scene.own.clone());
        let is_tasks = plan.queue == Queue::Tasks;
        let limit = match plan.queue {
            Queue::Tasks => "slots",
            _ if plan.inflight.is_some() => "inflight",
            _ => "prefetch",
        };
        let mut options = format!("{limit}={}", plan.prefetch);
        if plan.queue == Queue::Durable {
            options += &format!(";replicas={}", plan.replicas);
        }
        if let Some(more) = &plan.group_options {
            options += &format!(";{more}");
        }
        let (group, job_stream) = match plan.queue {
            Queue::Memory => (Some(format!("{own};ack;{options}")), String::new()),
            Queue::Durable => (Some(format!("{own};ack;durable;{options}")), format!("GROUP_{own}")),
            Queue::Pull => (None, format!("JOBS_{own}")),
            Queue::Tasks => (Some(format!("task-{own};ack;durable;task;{options}")), queue_stream(&own)),
        };
        let jobs = if is_tasks { job_subject(&own) } else { format!("{prefix}.jobs") };
        let (result_stream, probe_stream) = (format!("RESULTS_{own}"), format!("PROBE_{own}"));
        let setup = Setup {
            queue: plan.queue,
            workers: plan.workers.clone(),
            publishers: plan.places().len(),
            prefetch: plan.prefetch,
            has_results: plan.has_results(),
            submissions: if is_tasks { Verb::Call.subject(&own) } else { jobs.clone() },
            jobs,
            group,
            pull: format!("$JS.API.CONSUMER.MSG.NEXT.{job_stream}.{CONSUMER}"),
            results: format!("{prefix}.results"),
            tenant: scene.tenant().filter(|_| is_tasks).map(str::to_owned),
            own,
        };
        Names { setup, job_stream, result_stream, probe_stream }
    }

    /// The streams that a run creates, and that nobody else uses.
    pub fn streams(&self, plan: &Plan) -> Vec<String> {
        let jobs = plan.is_stored().then_some(&self.job_stream).filter(|_| !plan.keep);
        let results = has_result_stream(plan).then_some(&self.result_stream);
        let probe = (plan.queue == Queue::Durable && !plan.has_results()).then_some(&self.probe_stream);
        jobs.into_iter().chain(results).chain(probe).cloned().collect()
    }

    /// Creates all but the stream of a durable group, which its first member creates.
    pub fn create_streams(&self, scene: &Scene<'_>) -> Result<(), String> {
        let Scene { plan, nodes, .. } = *scene;
        let create = |name: &str, config: Value| create_stream(plan, name, config, nodes);
        if plan.queue == Queue::Tasks {
            // A running server keeps its own settings. A started cluster would choose three replicas.
            if !scene.is_shared() && plan.nodes > 1 {
                create(STREAM, task_records(TASK_AGE))?;
            }
            create_queue(&self.setup.own, nodes)?;
        } else if plan.has_results() {
            let config = json!({
                "subjects": [format!("{}.>", self.setup.results)],
                "max_msgs_per_subject": 1, "discard": "new", "discard_new_per_subject": true,
            });
            create(&self.result_stream, config)?;
        } else if plan.queue == Queue::Pull {
            let stream = &self.job_stream;
            create(stream, json!({ "subjects": [self.setup.jobs], "retention": "workqueue" }))?;
            let config = json!({
                "durable_name": CONSUMER, "ack_policy": "explicit", "max_ack_pending": -1,
                "max_waiting": plan.workers.len() as u64 * u64::from(plan.prefetch) + 1,
            });
            let body = json!({ "stream_name": stream, "config": config });
            insist(&nodes[0], &format!("CONSUMER.CREATE.{stream}.{CONSUMER}"), &body)?;
            for node in nodes {
                insist(node, &format!("CONSUMER.INFO.{stream}.{CONSUMER}"), &Value::Null)?;
            }
        } else {
            // A subscription cannot be tried again, so this shows that the cluster can place the group.
            let probe = &self.probe_stream;
            create(probe, json!({}))?;
            Client::connect(&nodes[0])?.api(&format!("STREAM.DELETE.{probe}"), &Value::Null)?;
        }
        Ok(())
    }

    /// Waits until the results of so many jobs are stored, and the queue has removed the jobs.
    pub fn await_settled(&self, scene: &Scene<'_>, jobs: u64, patience: Duration) -> Result<(), String> {
        if !scene.plan.is_stored() {
            return Ok(());
        }
        let mut tries = scene.nodes.iter().map(|node| Client::probe(node, patience));
        let first = tries.next().expect("a run has a node");
        let mut client = first.or_else(|error| tries.find_map(Result::ok).ok_or(error))?;
        if has_result_stream(scene.plan) {
            await_messages(&mut client, &self.result_stream, jobs)?;
        }
        await_messages(&mut client, &self.job_stream, 0)
    }
}

/// Tasks keep their results in a stream that the run does not own, and answer once they are stored.
fn has_result_stream(plan: &Plan) -> bool {
    plan.has_results() && plan.queue != Queue::Tasks
}

/// Sets up new servers for tasks and output that are kept for `max_age`.
pub fn set_up_tasks(plan: &Plan, max_age: Duration, nodes: &[Endpoint]) -> Result<(), String> {
    create_stream(plan, STREAM, task_records(max_age), nodes)?;
    let output = json!({ "subjects": [OUTPUT_PATTERN], "max_age": max_age.as_nanos() as u64 });
    create_stream(plan, OUTPUT_STREAM, output, nodes)
}

fn create_stream(plan: &Plan, name: &str, mut config: Value, nodes: &[Endpoint]) -> Result<(), String> {
    config["name"] = json!(name);
    config["storage"] = json!("file");
    config["num_replicas"] = json!(plan.replicas);
    insist(&nodes[0], &format!("STREAM.CREATE.{name}"), &config)?;
    let info = format!("STREAM.INFO.{name}");
    nodes.iter().try_for_each(|node| insist(node, &info, &Value::Null))
}

pub fn create_queue(capability: &str, nodes: &[Endpoint]) -> Result<(), String> {
    let subject = Verb::Configure.subject(capability);
    nodes
        .iter()
        .try_for_each(|node| repeat(node, |client| client.request(&subject, "", &Value::Null)))
        .map_err(|fault| format!("{subject}: {fault}"))
}

/// The configuration that `ringbolt task setup` gives the stream of task records.
fn task_records(max_age: Duration) -> Value {
    json!({
        "subjects": [RECORD_PATTERN], "max_age": max_age.as_nanos() as u64,
        "max_msgs_per_subject": 1, "discard": "new", "discard_new_per_subject": true,
        "republish": { "src": RECORD_PATTERN, "dest": EVENT_PATTERN, "headers_only": true },
    })
}

fn await_messages(client: &mut Client, stream: &str, expected: u64) -> Result<(), String> {
    let (mut before, mut changed_at) = (None, Instant::now());
    loop {
        let info = client.api(&format!("STREAM.INFO.{stream}"), &Value::Null)?;
        let messages = info["state"]["messages"].as_u64().ok_or(format!("{stream} has no state"))?;
        if messages == expected {
            return Ok(());
        }
        if before.replace(messages) != Some(messages) {
            changed_at = Instant::now();
        } else if changed_at.elapsed() > client.patience {
            return Err(format!("the stream {stream} has {messages} messages, not {expected}"));
        }
        std::thread::sleep(POLL_PAUSE);
    }
}

/// Repeats a request of the API until it succeeds: a new cluster needs time to elect its leaders.
fn insist(node: &Endpoint, subject: &str, body: &Value) -> Result<(), String> {
    repeat(node, |client| client.api(subject, body))
}

fn repeat(node: &Endpoint, request: impl Fn(&mut Client) -> Result<Value, String>) -> Result<(), String> {
    let began = Instant::now();
    loop {
        let mut client = Client::connect(node)?;
        client.patience = ATTEMPT_TIME;
        match request(&mut client) {
            Err(error) if !error.contains(REFUSED) && began.elapsed() < PATIENCE => interrupts::check()?,
            answer => return answer.map(drop),
        }
        std::thread::sleep(ATTEMPT_PAUSE);
    }
}
