//! The JetStream API requests that find or create the stream `TASKS` and a *target*: the queue of a
//! capability, or the stream of output or of schedules. The pattern of its subjects names such a stream.

use super::request::Failure;
use crate::base::ids::{AccountId, Nanos};
use crate::base::task_requests::{RECORD_PATTERN, group_of};
use crate::budget::steps::steps_of_text;
use crate::queue_groups::options::AckOptions;
use crate::streams::durable_groups::{
    CONSUMER_EXISTS, NAME_IN_USE, NO_CONSUMER, NO_LEADER, NO_STREAM, consumer_creation, consumer_update,
    is_being_restored, stream_creation,
};
use crate::streams::host::ShardHost;
use ringbolt_streams::codes;
use ringbolt_streams::group_protocol::GROUP_CONSUMER;
use ringbolt_streams::task_protocol::{
    EVENT_PATTERN, JOBS, OUTPUT_PATTERN, OUTPUT_STREAM, SCHEDULE_PATTERN, SCHEDULE_STREAM, STREAM,
    queue_stream,
};
use ringbolt_streams::{AccountLimits, Incoming, Streams};
use serde_json::{Value, json};

const SECOND: u64 = 1_000_000_000;
const MAX_AGE_NANOS: u64 = 14 * 86_400 * SECOND;
const OUTPUT_AGE_NANOS: u64 = 3 * 86_400 * SECOND;
/// How long a setup waits for leaders, and for enough nodes. A client should learn of too few nodes before
/// its request times out.
const PATIENCE_NANOS: u64 = 10 * SECOND;
const NODES_PATIENCE_NANOS: u64 = 2 * SECOND;
/// Where an account requires `max_bytes`, the records and each queue take this fraction of its storage.
const RECORDS_DIVISOR: i64 = 4;
const QUEUE_DIVISOR: i64 = 32;
/// Output always takes this fraction, of the server's storage too. If other streams have reserved that, it
/// shrinks by the same factor, down to a least size.
const OUTPUT_DIVISOR: i64 = 8;
const OUTPUT_BYTES_MIN: i64 = 64 << 10;

/// Without this key in its metadata, a node of version 0.6.0 offers `TASKS` to other clusters.
const SCOPE_KEY: &str = "ringbolt.task_scope";
/// A request that creates `TASKS` is much shorter.
const CREATION_BYTES_MAX: usize = 8 << 10;

/// JetStream error codes.
const NO_PEERS: u64 = codes::NO_PEERS as u64;
const NO_STORAGE: u64 = codes::STORAGE_LIMIT as u64;
const ACK_PENDING_LIMIT: u64 = codes::ACK_PENDING_LIMIT as u64;
const TOO_MANY_REQUESTS: u64 = codes::TOO_MANY_REQUESTS as u64;

#[derive(Debug)]
enum Stage {
    LookAtRecords,
    CreateRecords,
    LookAtConsumer,
    CreateQueue,
    CreateConsumer,
    LookAtStream,
    CreateStream,
    /// The consumer or the stream has this info.
    Found(Value),
    Failed(Failure),
}

/// What a setup needs next.
pub enum Progress<'a> {
    Ask((String, Value)),
    Pause,
    /// The info of the queue's consumer.
    Ended(Result<&'a Value, &'a Failure>),
}

#[derive(Debug)]
pub struct Setup {
    account: AccountId,
    target: String,
    stage: Stage,
    /// Those of `TASKS`, once it is found.
    replicas: u8,
    placement: Value,
    /// The server's limit on `max_ack_pending` is below that of a queue, so the default applies.
    has_default_window: bool,
    /// The size of the stream of output, once its creation has been tried.
    output_bytes: Option<i64>,
    since: Nanos,
    /// The last request has failed for a reason that may pass.
    must_pause: bool,
}

/// The name of a target's stream, unless that is a queue.
fn named_stream(target: &str) -> Option<&'static str> {
    match target {
        OUTPUT_PATTERN => Some(OUTPUT_STREAM),
        SCHEDULE_PATTERN => Some(SCHEDULE_STREAM),
        _ => None,
    }
}

/// Whether this shard knows both streams.
pub fn has_streams(account: &str, target: &str, streams: &Streams) -> bool {
    streams.stores(account, STREAM, RECORD_PATTERN)
        && match named_stream(target) {
            Some(name) => streams.stores(account, name, target),
            None => streams.find(account, &queue_stream(target)).is_some(),
        }
}

/// The failure that an answer reports, if any. The answer is null after a timeout.
fn failure_of(answer: &Value, stream: &str) -> Option<Failure> {
    if answer["config"].is_object() {
        return None;
    }
    let error = &answer["error"];
    let code = error["err_code"].as_u64().unwrap_or(NO_LEADER[0]);
    let may_pass = NO_LEADER.contains(&code)
        || [NO_STREAM, NAME_IN_USE, CONSUMER_EXISTS, TOO_MANY_REQUESTS].contains(&code)
        || is_being_restored(error);
    let cause = error["description"].as_str().unwrap_or("the JetStream API request timed out");
    let advice = if code == NO_PEERS { "; `ringbolt task setup --replicas N` chooses fewer" } else { "" };
    Some(Failure {
        status: if may_pass { 503 } else { 507 },
        error: code as u16,
        description: format!("cannot set up stream {stream}: {cause}{advice}"),
    })
}

fn conflict(description: String) -> Stage {
    Stage::Failed(Failure { status: 507, error: NAME_IN_USE as u16, description })
}

impl Setup {
    pub fn new(account: AccountId, target: &str, now: Nanos) -> Setup {
        Setup {
            account,
            target: target.to_owned(),
            stage: Stage::LookAtRecords,
            replicas: 1,
            placement: Value::Null,
            has_default_window: false,
            output_bytes: None,
            since: now,
            must_pause: false,
        }
    }

    pub fn advance(&mut self, streams: &Streams, host: &ShardHost<'_, '_>) -> Progress<'_> {
        let is_blocked = match self.stage {
            Stage::Failed(_) => false,
            // The leader's answer can arrive before this shard lists the new streams.
            Stage::Found(_) => !has_streams(host.bus.accounts.name(self.account), &self.target, streams),
            // Without the metadata, this node does not know the number of nodes.
            Stage::CreateRecords => streams.lacks_metadata_leader(),
            _ => !streams.is_loaded(),
        };
        let has_time = host.turn.now.since(self.since) < PATIENCE_NANOS;
        if std::mem::take(&mut self.must_pause) || is_blocked && has_time {
            self.stage = Stage::LookAtRecords;
            return Progress::Pause;
        } else if is_blocked {
            self.stage = Stage::Failed(Failure::new(503, "the cluster has no metadata leader"));
        }
        Progress::Ask(match self.stage {
            Stage::LookAtRecords => (format!("$JS.API.STREAM.INFO.{STREAM}"), json!({})),
            Stage::CreateRecords => self.records_creation(streams, host),
            Stage::LookAtConsumer => {
                (format!("$JS.API.CONSUMER.INFO.{}.{GROUP_CONSUMER}", self.stream()), json!({}))
            }
            Stage::CreateQueue => {
                let (subject, mut config) = stream_creation(&self.group(), &self.jobs(), &self.options(host));
                config["max_bytes"] = host.required_bytes(self.account, self.replicas, QUEUE_DIVISOR).into();
                (subject, config)
            }
            Stage::CreateConsumer => consumer_creation(&self.group(), &self.jobs(), &self.options(host)),
            Stage::LookAtStream => (format!("$JS.API.STREAM.INFO.{}", self.stream()), json!({})),
            Stage::CreateStream => self.stream_creation(streams, host),
            Stage::Found(ref info) => return Progress::Ended(Ok(info)),
            Stage::Failed(ref failure) => return Progress::Ended(Err(failure)),
        })
    }

    /// Takes the answer to the request of [`Progress::Ask`], which is null after a timeout.
    pub fn on_answer(&mut self, answer: &Value, host: &mut ShardHost<'_, '_>) {
        let is_about_records = matches!(self.stage, Stage::LookAtRecords | Stage::CreateRecords);
        let stream = if is_about_records { STREAM } else { &self.stream() };
        let Some(failure) = failure_of(answer, stream) else {
            self.stage = self.after_success(answer, host);
            return;
        };
        let code = u64::from(failure.error);
        let patience = match failure.status {
            503 => PATIENCE_NANOS,
            _ if code == NO_PEERS => NODES_PATIENCE_NANOS,
            _ => 0,
        };
        self.stage = match (&self.stage, code) {
            (Stage::LookAtRecords, NO_STREAM) => Stage::CreateRecords,
            (Stage::LookAtStream, NO_STREAM) => Stage::CreateStream,
            // In a cluster, a lack of storage shows as a lack of nodes.
            (Stage::CreateStream, NO_STORAGE | NO_PEERS)
                if self.output_bytes >= Some(OUTPUT_DIVISOR * OUTPUT_BYTES_MIN)
                    && host.turn.now.since(self.since) >= patience =>
            {
                self.output_bytes = self.output_bytes.map(|bytes| bytes / OUTPUT_DIVISOR);
                Stage::CreateStream
            }
            (Stage::LookAtConsumer, NO_STREAM) => Stage::CreateQueue,
            (Stage::LookAtConsumer, NO_CONSUMER) => Stage::CreateConsumer,
            (Stage::CreateConsumer, ACK_PENDING_LIMIT) if !self.has_default_window => {
                self.has_default_window = true;
                Stage::CreateConsumer
            }
            _ if host.turn.now.since(self.since) < patience => {
                self.must_pause = true;
                Stage::LookAtRecords
            }
            _ => Stage::Failed(failure),
        };
    }

    fn after_success(&mut self, answer: &Value, host: &mut ShardHost<'_, '_>) -> Stage {
        let config = &answer["config"];
        match self.stage {
            Stage::LookAtRecords | Stage::CreateRecords if holds_records(config) => {
                self.replicas = config["num_replicas"].as_u64().unwrap_or(1).max(1) as u8;
                self.placement = config["placement"].clone();
                named_stream(&self.target).map_or(Stage::LookAtConsumer, |_| Stage::LookAtStream)
            }
            Stage::LookAtRecords | Stage::CreateRecords => conflict(format!(
                "stream {STREAM} exists, but does not keep the first message of each subject in \
                 {RECORD_PATTERN}"
            )),
            Stage::LookAtStream | Stage::CreateStream if config["subjects"] == json!([self.target]) => {
                Stage::Found(answer.clone())
            }
            Stage::LookAtStream | Stage::CreateStream => {
                conflict(format!("stream {} exists, but its subjects are not {}", self.stream(), self.target))
            }
            Stage::CreateQueue => {
                // The stream of dead letters comes last, because it can shrink to the room that is left.
                host.need_dead_letters(self.account, self.replicas);
                Stage::CreateConsumer
            }
            _ if config["filter_subject"] == self.jobs() && config["deliver_group"] == self.group() => {
                Stage::Found(answer.clone())
            }
            _ => conflict(format!("stream {} belongs to a group with another pattern", self.stream())),
        }
    }

    /// The request that gives the queue's consumer this configuration.
    pub fn update(&self, config: &Value) -> (String, Value) {
        let stream = self.stream();
        (consumer_update(&stream), json!({ "stream_name": stream, "config": config, "action": "update" }))
    }

    /// Takes the answer to [`Setup::update`]. A failure concerns only that change.
    pub fn on_updated(&mut self, answer: &Value) -> Result<(), Failure> {
        if let Some(failure) = failure_of(answer, &self.stream()) {
            // After a timeout, the configuration is unknown.
            self.stage = Stage::LookAtConsumer;
            return Err(failure);
        }
        self.stage = Stage::Found(answer.clone());
        Ok(())
    }

    fn stream(&self) -> String {
        named_stream(&self.target).map_or_else(|| queue_stream(&self.target), str::to_owned)
    }

    fn jobs(&self) -> String {
        format!("{JOBS}{}", self.target)
    }

    fn group(&self) -> String {
        format!("{};ack;durable", group_of(&self.target))
    }

    fn options(&self, host: &ShardHost<'_, '_>) -> AckOptions {
        let mut options = AckOptions { replicas: self.replicas, ..AckOptions::of_task_queue() };
        let limits = host.stream_limits(self.account, self.replicas).unwrap_or(AccountLimits::NONE);
        if self.has_default_window {
            options.in_flight_max = 0;
        } else if let Ok(most @ 1..) = u32::try_from(limits.max_ack_pending) {
            options.in_flight_max = options.in_flight_max.min(most);
        }
        options
    }

    fn stream_creation(&mut self, streams: &Streams, host: &ShardHost<'_, '_>) -> (String, Value) {
        let name = self.stream();
        let mut config = json!({
            "name": name, "subjects": [self.target], "storage": "file", "num_replicas": self.replicas,
        });
        if self.placement.is_object() {
            config["placement"] = self.placement.clone();
        }
        if self.target == OUTPUT_PATTERN {
            let share = host.share_of_store(self.account, self.replicas, OUTPUT_DIVISOR, streams);
            config["max_bytes"] = json!(self.output_bytes.get_or_insert(share));
            config["max_age"] = OUTPUT_AGE_NANOS.into();
        } else {
            config["max_bytes"] = host.required_bytes(self.account, self.replicas, QUEUE_DIVISOR).into();
            config["allow_msg_schedules"] = true.into();
        }
        (format!("$JS.API.STREAM.CREATE.{name}"), config)
    }

    fn records_creation(&self, streams: &Streams, host: &ShardHost<'_, '_>) -> (String, Value) {
        let replicas = host.replicas_for(self.account, STREAM, streams);
        let config = json!({
            "name": STREAM, "subjects": [RECORD_PATTERN], "storage": "file", "num_replicas": replicas,
            "max_msgs_per_subject": 1, "discard": "new", "discard_new_per_subject": true,
            "max_age": MAX_AGE_NANOS,
            "max_bytes": host.required_bytes(self.account, replicas, RECORDS_DIVISOR),
            "republish": { "src": RECORD_PATTERN, "dest": EVENT_PATTERN, "headers_only": true },
            "metadata": { SCOPE_KEY: "cluster" },
        });
        (format!("$JS.API.STREAM.CREATE.{STREAM}"), config)
    }
}

/// If a client creates `TASKS` in a supercluster, returns its request with [`SCOPE_KEY`].
pub fn marked_creation(request: &Incoming<'_>, host: &mut ShardHost<'_, '_>) -> Option<String> {
    host.bus.sinks.links.settings.gateways.as_ref()?;
    request.subject.strip_prefix("$JS.API.STREAM.CREATE.").filter(|&name| name == STREAM)?;
    let payload = Some(request.payload).filter(|payload| payload.len() <= CREATION_BYTES_MAX)?;
    host.turn.charge(steps_of_text(8 * payload.len()));
    let mut config = serde_json::from_slice(payload).ok().filter(holds_records)?;
    (config["metadata"].is_null() || config["metadata"].is_object()).then(|| {
        config["metadata"][SCOPE_KEY] = "cluster".into();
        config.to_string()
    })
}

/// Whether a stream with this configuration can hold the records of tasks.
fn holds_records(config: &Value) -> bool {
    config["subjects"] == json!([RECORD_PATTERN])
        && config["max_msgs_per_subject"] == 1
        && config["discard_new_per_subject"] == true
        && config["retention"].as_str().is_none_or(|retention| retention == "limits")
}
