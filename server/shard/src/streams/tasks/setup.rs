//! The JetStream API requests that find or create the stream `TASKS` and a *target*: the queue of a
//! capability, or the stream of output or of schedules. The pattern of its subjects names such a stream.

use super::request::Failure;
use crate::base::ids::{AccountId, Nanos};
use crate::base::task_requests::{RECORD_PATTERN, group_of};
use crate::budget::steps::steps_of_text;
use crate::queue_groups::options::AckOptions;
use crate::streams::durable_groups::{consumer_creation, stream_config};
use crate::streams::group_options;
use crate::streams::host::ShardHost;
use ringbolt_streams::codes::{
    ACK_PENDING_LIMIT, CONSUMER_EXISTS, NAME_IN_USE, NO_CONSUMER, NO_LEADER, NO_PEERS, NO_STREAM,
    STORAGE_LIMIT, TOO_MANY_REQUESTS,
};
use ringbolt_streams::group_protocol::GROUP_CONSUMER;
use ringbolt_streams::own_api::{
    Answer, Call, ConsumerAction, ConsumerConfig, ConsumerInfo, Discard, Placement, Republish, Retention,
    StreamConfig, read_creation,
};
use ringbolt_streams::task_protocol::{
    EVENT_PATTERN, JOBS, OUTPUT_PATTERN, OUTPUT_STREAM, SCHEDULE_PATTERN, SCHEDULE_STREAM, STREAM,
    queue_stream,
};
use ringbolt_streams::{AccountLimits, Incoming, Streams};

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

#[derive(Debug)]
enum Stage {
    LookAtRecords,
    CreateRecords,
    LookAtConsumer,
    CreateQueue,
    CreateConsumer,
    /// The consumer has the options of a plain group. It is repaired last, so that an interruption shows.
    Repair(Box<ConsumerInfo>, Repair),
    LookAtStream,
    CreateStream,
    /// Has the info of a queue's consumer. The other targets have none.
    Found(Option<Box<ConsumerInfo>>),
    Failed(Failure),
}

#[derive(Debug)]
enum Repair {
    Look,
    Stream(Box<StreamConfig>),
    Consumer,
}

/// What a setup needs next.
pub enum Progress<'a> {
    Ask(Call),
    Pause,
    /// The info of the queue's consumer.
    Ended(Result<Option<&'a ConsumerInfo>, &'a Failure>),
}

#[derive(Debug)]
pub struct Setup {
    account: AccountId,
    target: String,
    stage: Stage,
    /// Those of `TASKS`, once it is found.
    replicas: u8,
    placement: Placement,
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

fn failure_of(answer: &Answer, stream: &str) -> Failure {
    let error = answer.code().unwrap_or(NO_LEADER);
    let may_pass = answer.lacks_leader()
        || [NO_STREAM, NAME_IN_USE, CONSUMER_EXISTS, TOO_MANY_REQUESTS].contains(&error)
        || answer.is_being_restored();
    let cause = answer.failure().unwrap_or_default();
    let advice = if error == NO_PEERS { "; `ringbolt task setup --replicas N` chooses fewer" } else { "" };
    Failure {
        status: if may_pass { 503 } else { 507 },
        error,
        description: format!("cannot set up stream {stream}: {cause}{advice}"),
    }
}

fn conflict(description: String) -> Stage {
    Stage::Failed(Failure { status: 507, error: NAME_IN_USE, description })
}

impl Setup {
    pub fn new(account: AccountId, target: &str, now: Nanos) -> Setup {
        Setup {
            account,
            target: target.to_owned(),
            stage: Stage::LookAtRecords,
            replicas: 1,
            placement: Placement::default(),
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
            Stage::LookAtRecords => Call::stream_info(STREAM),
            Stage::CreateRecords => Call::create_stream(&self.records_config(streams, host)),
            Stage::LookAtConsumer => Call::consumer_info(&self.stream(), GROUP_CONSUMER),
            Stage::CreateQueue => Call::create_stream(&StreamConfig {
                max_bytes: host.required_bytes(self.account, self.replicas, QUEUE_DIVISOR),
                ..stream_config(&self.group(), &self.jobs(), &self.options(host))
            }),
            Stage::CreateConsumer => consumer_creation(&self.group(), &self.jobs(), &self.options(host)),
            Stage::Repair(ref info, ref step) => self.repair(&info.config, step, host),
            Stage::LookAtStream => Call::stream_info(&self.stream()),
            Stage::CreateStream => Call::create_stream(&self.named_config(streams, host)),
            Stage::Found(ref info) => return Progress::Ended(Ok(info.as_deref())),
            Stage::Failed(ref failure) => return Progress::Ended(Err(failure)),
        })
    }

    /// Starts again after a failure that may pass, or ends with it if the time is up.
    pub fn repeat(&mut self, failure: Failure, now: Nanos) {
        let has_time = now.since(self.since) < PATIENCE_NANOS;
        // An account's first submission fails only for lack of `TASKS`, and waiting does not cure that.
        self.must_pause = has_time && self.has_reached_queue();
        self.stage = if has_time { Stage::LookAtRecords } else { Stage::Failed(failure) };
    }

    /// Whether `TASKS` is found, and the queue comes next.
    pub fn has_reached_queue(&self) -> bool {
        matches!(self.stage, Stage::LookAtConsumer)
    }

    /// Takes the answer to the request of [`Progress::Ask`].
    pub fn on_answer(&mut self, answer: Answer, host: &mut ShardHost<'_, '_>) {
        if let Stage::Repair(info, step) = &self.stage {
            let info = info.clone();
            self.stage = match (step, answer) {
                (Repair::Look, Answer::Stream(stream))
                    if stream.config.max_msgs == i64::from(AckOptions::default().pending_max) =>
                {
                    Stage::Repair(info, Repair::Stream(stream.config.into()))
                }
                (_, Answer::Stream(_)) => Stage::Repair(info, Repair::Consumer),
                (_, Answer::Consumer(repaired)) => Stage::Found(Some(repaired)),
                (_, answer) if answer.code() == Some(ACK_PENDING_LIMIT) && !self.has_default_window => {
                    self.has_default_window = true;
                    Stage::Repair(info, Repair::Consumer)
                }
                // The queue works meanwhile, and its leader asks again.
                _ => Stage::Found(Some(info)),
            };
            return;
        }
        self.stage = match answer {
            Answer::Stream(info) => self.after_stream(info.config, host),
            Answer::Consumer(info)
                if info.config.filter_subject == self.jobs() && info.config.deliver_group == self.group() =>
            {
                match info.config.lacks_task_options() {
                    true => Stage::Repair(info, Repair::Look),
                    false => Stage::Found(Some(info)),
                }
            }
            Answer::Consumer(_) => {
                conflict(format!("stream {} belongs to a group with another pattern", self.stream()))
            }
            _ => self.after_failure(&answer, host),
        };
    }

    fn after_failure(&mut self, answer: &Answer, host: &ShardHost<'_, '_>) -> Stage {
        let is_about_records = matches!(self.stage, Stage::LookAtRecords | Stage::CreateRecords);
        let stream = if is_about_records { STREAM } else { &self.stream() };
        let failure = failure_of(answer, stream);
        let patience = match failure.status {
            503 => PATIENCE_NANOS,
            _ if failure.error == NO_PEERS => NODES_PATIENCE_NANOS,
            _ => 0,
        };
        match (&self.stage, failure.error) {
            (Stage::LookAtRecords, NO_STREAM) => Stage::CreateRecords,
            (Stage::LookAtStream, NO_STREAM) => Stage::CreateStream,
            // In a cluster, a lack of storage shows as a lack of nodes.
            (Stage::CreateStream, STORAGE_LIMIT | NO_PEERS)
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
        }
    }

    fn after_stream(&mut self, config: StreamConfig, host: &mut ShardHost<'_, '_>) -> Stage {
        match self.stage {
            Stage::LookAtRecords | Stage::CreateRecords if holds_records(&config) => {
                self.replicas = config.num_replicas.max(1) as u8;
                self.placement = config.placement;
                named_stream(&self.target).map_or(Stage::LookAtConsumer, |_| Stage::LookAtStream)
            }
            Stage::LookAtRecords | Stage::CreateRecords => conflict(format!(
                "stream {STREAM} exists, but does not keep the first message of each subject in \
                 {RECORD_PATTERN}"
            )),
            Stage::CreateQueue => {
                // The stream of dead letters comes last, because it can shrink to the room that is left.
                host.need_dead_letters(self.account, self.replicas);
                Stage::CreateConsumer
            }
            _ if config.subjects == [&*self.target] => Stage::Found(None),
            _ => {
                conflict(format!("stream {} exists, but its subjects are not {}", self.stream(), self.target))
            }
        }
    }

    /// Keeps the options that `configure` sets, and limits that are not the defaults of a plain group.
    fn repair(&self, found: &ConsumerConfig, step: &Repair, host: &ShardHost<'_, '_>) -> Call {
        let options = self.options(host);
        match step {
            Repair::Look => Call::stream_info(&self.stream()),
            Repair::Stream(config) => {
                Call::update_stream(&StreamConfig { max_msgs: options.pending_max.into(), ..*config.clone() })
            }
            Repair::Consumer => {
                let mut config = found.clone();
                group_options::write(&options, &mut config);
                (config.ack_wait, config.max_deliver) = (found.ack_wait, found.max_deliver);
                if found.max_ack_pending != i64::from(AckOptions::default().in_flight_max) {
                    config.max_ack_pending = found.max_ack_pending;
                }
                self.update(&config)
            }
        }
    }

    /// The request that gives the queue's consumer this configuration.
    pub fn update(&self, config: &ConsumerConfig) -> Call {
        Call::set_consumer(&self.stream(), config, ConsumerAction::Update)
    }

    /// Takes the answer to [`Setup::update`]. A failure concerns only that change.
    pub fn on_updated(&mut self, answer: Answer) -> Result<ConsumerInfo, Failure> {
        let Answer::Consumer(info) = answer else {
            // After a timeout, the configuration is unknown.
            self.stage = Stage::LookAtConsumer;
            return Err(failure_of(&answer, &self.stream()));
        };
        self.stage = Stage::Found(Some(info.clone()));
        Ok(*info)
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

    fn named_config(&mut self, streams: &Streams, host: &ShardHost<'_, '_>) -> StreamConfig {
        let mut config = StreamConfig {
            name: self.stream(),
            subjects: vec![self.target.clone()],
            num_replicas: self.replicas.into(),
            placement: self.placement.clone(),
            ..StreamConfig::default()
        };
        if self.target == OUTPUT_PATTERN {
            let share = host.share_of_store(self.account, self.replicas, OUTPUT_DIVISOR, streams);
            config.max_bytes = *self.output_bytes.get_or_insert(share);
            config.max_age = OUTPUT_AGE_NANOS as i64;
        } else {
            config.max_bytes = host.required_bytes(self.account, self.replicas, QUEUE_DIVISOR);
            config.allow_msg_schedules = true;
        }
        config
    }

    fn records_config(&self, streams: &Streams, host: &ShardHost<'_, '_>) -> StreamConfig {
        let replicas = host.replicas_for(self.account, STREAM, streams);
        let events = Republish { src: RECORD_PATTERN.into(), dest: EVENT_PATTERN.into(), headers_only: true };
        StreamConfig {
            name: STREAM.into(),
            subjects: vec![RECORD_PATTERN.into()],
            num_replicas: replicas.into(),
            max_msgs_per_subject: 1,
            discard: Discard::New,
            discard_new_per_subject: true,
            max_age: MAX_AGE_NANOS as i64,
            max_bytes: host.required_bytes(self.account, replicas, RECORDS_DIVISOR),
            republish: Some(events),
            metadata: [(SCOPE_KEY.into(), "cluster".into())].into(),
            ..StreamConfig::default()
        }
    }
}

/// If a client creates `TASKS` in a supercluster, returns its request with [`SCOPE_KEY`].
pub fn marked_creation(request: &Incoming<'_>, host: &mut ShardHost<'_, '_>) -> Option<String> {
    host.bus.sinks.links.settings.gateways.as_ref()?;
    request.subject.strip_prefix("$JS.API.STREAM.CREATE.").filter(|&name| name == STREAM)?;
    let payload = Some(request.payload).filter(|payload| payload.len() <= CREATION_BYTES_MAX)?;
    host.turn.charge(steps_of_text(8 * payload.len()));
    read_creation(payload).filter(holds_records)?;
    // The request stays as it is otherwise, so that the engine can refuse its unknown members.
    let mut config: serde_json::Value = serde_json::from_slice(payload).ok()?;
    (config["metadata"].is_null() || config["metadata"].is_object()).then(|| {
        config["metadata"][SCOPE_KEY] = "cluster".into();
        config.to_string()
    })
}

/// Whether a stream with this configuration can hold the records of tasks.
fn holds_records(config: &StreamConfig) -> bool {
    config.subjects == [RECORD_PATTERN]
        && config.max_msgs_per_subject == 1
        && config.discard_new_per_subject
        && config.retention == Retention::Limits
}
