//! Copies from another account, domain or cluster with nats-server's protocol: a push consumer on the origin,
//! which is created or reset whenever a delivery is missing. Flow control replies acknowledge stored copies.

use crate::base::codes;
use crate::base::error::{Error, Result};
use crate::base::json::without_empty;
use crate::base::time::{MILLISECOND, SECOND, Time};
use crate::config::source::Source;
use crate::context::host::StreamId;
use crate::context::input::Input;
use crate::context::turn::Turn;
use crate::machine::command::Position;
use crate::machine::snapshot::NUMBER_MAX;
use crate::machine::state::Machine;
use crate::shard_message::{Inboxes, ShardMessage};
use crate::stream::log::Log;
use ringbolt_protocol::subject::Subject;
use ringbolt_protocol::{decimal, headers};
use serde_json::{Value, json};
use twox_hash::XxHash3_64;

/// Five missed heartbeats.
const IDLE_TIMEOUT_NANOS: u64 = 5 * SECOND;
const IDENTITY: &str = "Nats-Stream-Identity";
/// Marks an identity that is eight characters, as in nats-server. ringbolt's is a hexadecimal time.
const IS_TEXT: u64 = 1 << 63;
const BACKOFF_DOUBLINGS_MAX: u32 = 3;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Phase {
    #[default]
    Closed,
    /// Waits until this command is applied, because only then is the copier's position final.
    Draining(u64),
    /// The request to create or reset the consumer was sent.
    Requested,
    /// The origin has confirmed the consumer.
    Active,
}

/// The sequences of a delivery.
#[derive(Clone, Copy, Debug, Default)]
struct Delivered {
    consumer: u64,
    stream: u64,
}

/// A flow control request that is not yet answered.
#[derive(Debug)]
struct FlowRequest {
    subject: String,
    /// The last delivery before the request.
    delivered: Delivered,
    /// The number of the command that stores that delivery.
    command: u64,
}

/// The fields of a delivery's reply subject.
struct DeliveryInfo<'a> {
    sequence: u64,
    consumer_sequence: u64,
    /// The message's timestamp, in Unix nanoseconds.
    time: u64,
    /// How many messages the consumer has left to deliver.
    pending: u64,
    subject: &'a str,
}

/// A copier's connection to its consumer on the origin.
#[derive(Debug, Default)]
pub struct Session {
    phase: Phase,
    /// When to connect again or, once connected, when to time out, in monotonic nanoseconds.
    due: u64,
    /// Consecutive failures, which lengthen the backoff.
    failures: u32,
    /// The subjects of the API's reply and of the deliveries.
    inboxes: Option<Inboxes>,
    /// The last delivery.
    delivered: Delivered,
    flow: Option<FlowRequest>,
    /// The subject of the request that deletes the consumer, if the origin has made it durable.
    deletion: Option<String>,
    /// The consumer takes no acks, so the origin removes no message because of it.
    is_ephemeral: bool,
    /// The origin is older than nats-server 2.14, and refuses `sourcing`.
    is_legacy: bool,
    /// The origin may have been recreated, so its sequences cannot be trusted.
    resumes_by_time: bool,
    /// The identity that the origin last sent, or 0 if it sent none.
    identity: Option<u64>,
    /// How many messages the consumer has left to deliver.
    pub lag: u64,
}

/// The mirror or source that a session serves.
#[derive(Clone, Copy)]
pub struct Target<'a> {
    pub id: StreamId,
    pub source: &'a Source,
    pub machine: &'a Machine,
    pub position: Position,
}

impl Target<'_> {
    fn is_mirror(self) -> bool {
        self.machine.config.mirror.is_some()
    }

    pub fn error(self, text: &'static str) -> Error {
        Error::new(if self.is_mirror() { codes::MIRROR_FAILED } else { codes::SOURCE_FAILED }, text)
    }
}

/// Parses `$JS.ACK.….SEQUENCE.CONSUMER_SEQUENCE.TIME.PENDING@SUBJECT`.
fn read_delivery(reply: &str) -> Option<DeliveryInfo<'_>> {
    let (ack, subject) = ringbolt_protocol::nats::link::split_delivery_reply(reply.as_bytes())?;
    let tokens = || ack.split(|&byte| byte == b'.');
    // The long form has a domain and an account before the stream.
    let mut numbers = tokens().skip(if tokens().count() == 9 { 5 } else { 7 });
    let mut next = || decimal::parse(numbers.next()?, 19).filter(|&number| number < NUMBER_MAX);
    let sequence = next().filter(|&sequence| sequence > 0)?;
    Some(DeliveryInfo {
        sequence,
        consumer_sequence: next()?,
        time: next()?,
        pending: next()?,
        subject: Subject::relaxed(subject).ok()?.as_str(),
    })
}

fn read_identity(text: &[u8]) -> Option<u64> {
    let characters = text.try_into().ok().map(|text| u64::from_be_bytes(text) | IS_TEXT);
    characters.or_else(|| u64::from_str_radix(str::from_utf8(text).ok()?, 16).ok())
}

/// The headers with which a request fails if the origin has another identity.
fn expect_identity(identity: u64) -> String {
    let text = match identity {
        0 => return String::new(),
        1..IS_TEXT => format!("{identity:x}"),
        _ => (identity - IS_TEXT).to_be_bytes().escape_ascii().to_string(),
    };
    format!("NATS/1.0\r\n{IDENTITY}: {text}\r\n\r\n")
}

impl Session {
    pub fn listens(&self, subject: &str) -> bool {
        matches!(self.phase, Phase::Requested | Phase::Active)
            && self
                .inboxes
                .as_ref()
                .is_some_and(|inboxes| inboxes.subjects.iter().any(|inbox| inbox == subject))
    }

    /// Whether copies must be synced to disk, because the origin may remove what is acknowledged.
    pub fn needs_sync(&self) -> bool {
        !self.is_ephemeral
    }

    fn reconnect(&mut self, at: u64) {
        self.phase = Phase::Closed;
        self.due = at;
        self.flow = None;
    }

    fn backoff(&self) -> u64 {
        SECOND << self.failures.min(BACKOFF_DOUBLINGS_MAX)
    }

    pub fn fail(&mut self, now: u64) {
        if matches!(self.phase, Phase::Requested | Phase::Active) {
            self.reconnect(now + self.backoff() / 2);
            self.failures = self.failures.saturating_add(1);
        }
    }

    /// Returns the shard message that unsubscribes the inboxes. If `is_final`, it also deletes the consumer.
    pub fn close(&mut self, is_final: bool) -> Option<ShardMessage> {
        let request =
            self.deletion.take_if(|_| is_final).map(|subject| [subject, String::new(), String::new()]);
        Some(ShardMessage::Inboxes(Inboxes { listens: false, request, ..self.inboxes.take()? }))
    }

    pub fn has_timed_out(&self, now: u64) -> bool {
        matches!(self.phase, Phase::Requested | Phase::Active) && self.due <= now
    }

    /// Whether [`Session::connect`] is due.
    pub fn is_ready(&mut self, log: &Log, now: u64) -> bool {
        if self.phase == Phase::Closed {
            self.phase = Phase::Draining(log.proposed);
        }
        matches!(self.phase, Phase::Draining(command) if log.has_applied(command) && self.due <= now)
    }

    /// Subscribes to new inboxes, and sends the request that creates or resets the consumer.
    pub fn connect(&mut self, target: Target<'_>, turn: &mut Turn<'_>) {
        if let Some(message) = self.close(false) {
            message.send_to_all_shards(turn);
        }
        let source = target.source;
        let (deliver, (subject, payload)) = if let Some(consumer) = &source.consumer {
            let subject = format!("{}.CONSUMER.RESET.{}.{}", source.api(), source.name, consumer.name);
            (consumer.deliver_subject.clone(), (subject, String::new()))
        } else {
            let kind = if target.is_mirror() { "M" } else { "S" };
            let deliver = format!("{}.{kind}.{}", source.deliver_prefix(), turn.random_name(12));
            let request = self.create_request(target, &deliver, turn);
            (deliver, request)
        };
        let request =
            [subject, expect_identity(*self.identity.get_or_insert(target.position.created)), payload];
        let inboxes = Inboxes {
            stream: target.id,
            account: target.machine.birth.account.clone(),
            subjects: [format!("$JSC.R.{}", turn.random_name(12)), deliver],
            listens: true,
            request: None,
        };
        ShardMessage::Inboxes(Inboxes { request: Some(request), ..inboxes.clone() }).send_to_all_shards(turn);
        self.phase = Phase::Requested;
        self.inboxes = Some(inboxes);
        self.delivered = Delivered::default();
        self.due = turn.clock.now + self.backoff();
        self.is_ephemeral = false;
    }

    /// The subject and payload of the request that creates the consumer.
    fn create_request(&self, target: Target<'_>, deliver: &str, turn: &mut Turn<'_>) -> (String, String) {
        let Target { source, machine: Machine { birth, config: stream, .. }, position, .. } = target;
        let role = if target.is_mirror() { "mirror" } else { "src" };
        let domain = turn.common.settings.domain.clone();
        let identity = format!("{domain} {} {} {}", birth.account, stream.name, source.key());
        let id = XxHash3_64::oneshot_with_seed(birth.seed, identity.as_bytes());
        let name =
            format!("JS_{}_{:x}", role.to_uppercase(), if self.is_legacy { turn.random() } else { id });
        let metadata = json!({
            format!("_nats.{role}.stream"): stream.name, format!("_nats.{role}.acc"): birth.account,
            format!("_nats.{role}.domain"): domain,
        });
        // The last copy is delivered again, which shows whether the origin is still the same stream.
        let (policy, sequence, time) = match (position.sequence, source.opt_start_seq, source.opt_start_time)
        {
            (0, 0, None) => ("all", 0, None),
            (0, 0, time) => ("by_start_time", 0, time),
            _ if self.resumes_by_time && position.time > 0 => ("by_start_time", 0, Some(Time(position.time))),
            (0, sequence, _) | (sequence, ..) => ("by_start_sequence", sequence, None),
        };
        let mut config = json!({
            "name": name, "deliver_subject": deliver, "deliver_policy": policy, "opt_start_seq": sequence,
            "opt_start_time": time, "ack_policy": "none", "max_deliver": 1, "flow_control": true,
            "idle_heartbeat": SECOND, "inactive_threshold": 2 * IDLE_TIMEOUT_NANOS, "direct": true,
            "sourcing": !self.is_legacy, "metadata": without_empty(metadata, ""),
        });
        let mut subject = format!("{}.CONSUMER.CREATE.{}", source.api(), source.name);
        match &source.mappings().into_iter().map(|mapping| mapping.src).collect::<Vec<String>>()[..] {
            all if all.iter().any(String::is_empty) => {}
            [one] => {
                config["filter_subject"] = json!(one);
                subject = format!("{subject}.{name}.{one}");
            }
            several => config["filter_subjects"] = json!(several),
        }
        turn.budget.charge(256);
        (subject, json!({ "stream_name": source.name, "config": without_empty(config, "") }).to_string())
    }

    /// Replies to flow control once all earlier deliveries are stored. Returns when to run again.
    pub fn acknowledge(
        &mut self,
        account: &str,
        log: &Log,
        has_capacity: bool,
        turn: &mut Turn<'_>,
    ) -> Option<u64> {
        if let Some(flow) = self.flow.take_if(|flow| has_capacity && log.has_applied(flow.command)) {
            let Delivered { consumer, stream } = flow.delivered;
            let block =
                format!("NATS/1.0\r\nNats-Last-Consumer: {consumer}\r\nNats-Last-Stream: {stream}\r\n\r\n");
            turn.request(account, &flow.subject, "", block.len(), block.as_bytes());
            self.failures = 0;
        }
        if self.flow.is_some() {
            return Some(turn.clock.now + 10 * MILLISECOND);
        }
        Some(self.due).filter(|&due| due > turn.clock.now)
    }

    /// Handles a message on one of the inboxes. Returns its position and subject if it is to be copied.
    pub fn on_message<'a>(
        &mut self,
        input: Input<'a>,
        target: Target<'_>,
        log: &Log,
        now: u64,
    ) -> Result<Option<(Position, &'a str)>> {
        if self.inboxes.as_ref().is_some_and(|inboxes| inboxes.subjects[0] == input.subject) {
            return self.on_api_response(input, target, now).map(|()| None);
        }
        if self.phase == Phase::Active {
            self.due = now + IDLE_TIMEOUT_NANOS;
        }
        let Some(DeliveryInfo { sequence, consumer_sequence, time, pending, subject }) =
            read_delivery(input.reply)
        else {
            self.on_status(input, log, now);
            return Ok(None);
        };
        // After a reset, the consumer sequence starts again at 1.
        if consumer_sequence != 1 && consumer_sequence != self.delivered.consumer + 1 {
            self.missed_delivery(now);
            return Ok(None);
        }
        self.delivered = Delivered { consumer: consumer_sequence, stream: sequence };
        self.lag = pending;
        let last = target.position;
        // The leaders of one stream may disagree about the time.
        let skew = if last.created != 0 && self.identity == Some(last.created) { SECOND } else { 0 };
        let has_diverged =
            sequence <= last.sequence && time.saturating_sub(skew) > last.time && last.time > 0;
        if has_diverged && target.is_mirror() {
            return Err(target.error("the origin stream no longer has the copied messages"));
        } else if has_diverged && !std::mem::replace(&mut self.resumes_by_time, true) {
            self.reconnect(now);
            return Ok(None);
        }
        let is_new = has_diverged || sequence > last.sequence;
        self.resumes_by_time &= !(is_new && self.is_ephemeral);
        Ok(is_new.then_some((Position { created: self.identity.unwrap_or(0), sequence, time }, subject)))
    }

    /// Reconnects after a gap. Gaps before the API's reply are ignored, because a named consumer's deliveries
    /// may be from before its reset.
    fn missed_delivery(&mut self, now: u64) {
        if self.phase == Phase::Active {
            self.fail(now);
        }
    }

    /// Handles a heartbeat or a flow control request.
    fn on_status(&mut self, input: Input<'_>, log: &Log, now: u64) {
        let header = |name| headers::find(input.headers, name);
        match header("Nats-Last-Consumer").and_then(|text| decimal::parse(text, 19)) {
            Some(sent) if sent > self.delivered.consumer => return self.missed_delivery(now),
            Some(_) => self.failures = 0,
            None => {}
        }
        let stalled = header("Nats-Consumer-Stalled").and_then(|text| str::from_utf8(text).ok());
        // The origin must not be able to make this server publish anywhere else.
        if let Some(subject) = stalled.or(Some(input.reply)).filter(|subject| subject.starts_with("$JS.FC."))
        {
            self.flow = Some(FlowRequest {
                subject: subject.to_owned(),
                delivered: self.delivered,
                command: log.proposed,
            });
        }
    }

    fn on_api_response(&mut self, input: Input<'_>, target: Target<'_>, now: u64) -> Result<()> {
        let mut answer = serde_json::from_slice(input.payload).map_or(json!({}), Value::Object);
        let source = target.source;
        if let Ok(error) = serde_json::from_value::<Error>(answer["error"].take()) {
            if error.err_code == codes::STREAM_IDENTITY && self.identity.replace(0) != Some(0) {
                // A restored origin has a new identity too, so the times of its messages decide.
                self.resumes_by_time = true;
                self.reconnect(now);
                return Ok(());
            }
            self.is_legacy = error.err_code == codes::INVALID_JSON && !self.is_legacy;
            error.when(!self.is_legacy)?;
            self.reconnect(now);
            return Ok(());
        }
        let name = answer["name"].as_str().filter(|name| crate::config::shared::is_name(name));
        let name = name.ok_or(target.error("the origin's JetStream API does not answer"))?;
        self.identity = Some(headers::find(input.headers, IDENTITY).and_then(read_identity).unwrap_or(0));
        self.is_ephemeral = answer["config"]["ack_policy"] != "flow_control";
        if source.consumer.is_some() && self.is_ephemeral {
            let (code, role) = if target.is_mirror() { (10214, "mirror") } else { (10217, "source") };
            return Err(Error::new(code, format!("stream {role} consumer requires flow control ack policy")));
        }
        self.deletion = (source.consumer.is_none() && !self.is_ephemeral)
            .then(|| format!("{}.CONSUMER.DELETE.{}.{name}", source.api(), source.name));
        self.phase = Phase::Active;
        self.due = now + IDLE_TIMEOUT_NANOS;
        self.is_legacy = false;
        if self.delivered.consumer == 0 {
            self.lag = answer["num_pending"].as_u64().unwrap_or(0);
        }
        // A durable consumer's start counts only if its stream was recreated.
        self.resumes_by_time |= !self.is_ephemeral;
        let lacks_last_copy = target.position.time > 0 && self.delivered.consumer == 0 && self.lag == 0;
        if lacks_last_copy && !std::mem::replace(&mut self.resumes_by_time, true) {
            self.reconnect(now);
        }
        Ok(())
    }
}
