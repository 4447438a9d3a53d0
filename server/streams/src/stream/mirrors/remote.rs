//! Copies from another account, domain or server with nats-server's protocol: a push consumer on the origin,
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
const SILENCE_NANOS: u64 = 5 * SECOND;
const IDENTITY: &str = "Nats-Stream-Identity";
/// Marks an identity that is eight characters, as in nats-server. ringbolt's is a hexadecimal time.
const IS_TEXT: u64 = 1 << 63;
const BACKOFF_DOUBLINGS_MAX: u32 = 3;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Phase {
    #[default]
    Closed,
    /// The position is final once this command is applied.
    Draining(u64),
    Requested,
    Active,
}

#[derive(Debug, Default)]
pub struct Session {
    phase: Phase,
    /// When to connect again.
    due: u64,
    failures: u32,
    /// The subjects of the API's answer and of the deliveries.
    inboxes: Option<Inboxes>,
    /// The consumer and stream sequences of the last delivery.
    delivered: (u64, u64),
    /// A flow control subject, the delivery that precedes it, and the command that stores that delivery.
    flow: Option<(String, (u64, u64), u64)>,
    /// The request that deletes the consumer, if the origin has made it durable.
    deletion: Option<String>,
    /// The origin removes nothing because of this consumer.
    is_ephemeral: bool,
    /// The origin is older than nats-server 2.14, and refuses `sourcing`.
    is_legacy: bool,
    /// The origin may have been recreated, so its sequences cannot be trusted.
    resumes_by_time: bool,
    /// The identity that the origin last gave, or 0 if it gave none.
    identity: Option<u64>,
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

/// Splits `$JS.ACK.….SEQUENCE.CONSUMER_SEQUENCE.TIME.PENDING@SUBJECT` into those numbers and the subject.
fn read_delivery(reply: &str) -> Option<([u64; 4], &str)> {
    let (ack, subject) = ringbolt_protocol::nats::link::split_delivery_reply(reply.as_bytes())?;
    let tokens = || ack.split(|&byte| byte == b'.');
    // The long form has a domain and an account before the stream.
    let mut numbers = tokens().skip(if tokens().count() == 9 { 5 } else { 7 });
    let mut next = || decimal::parse(numbers.next()?, 19).filter(|&number| number < NUMBER_MAX);
    let sequence = next().filter(|&sequence| sequence > 0)?;
    Some(([sequence, next()?, next()?, next()?], Subject::relaxed(subject).ok()?.as_str()))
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
            && self.inboxes.as_ref().is_some_and(|own| own.subjects.iter().any(|own| own == subject))
    }

    pub fn needs_sync(&self) -> bool {
        !self.is_ephemeral
    }

    fn reconnect(&mut self, at: u64) {
        (self.phase, self.due, self.flow) = (Phase::Closed, at, None);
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

    /// Returns the note that stops listening. `is_final`: it also deletes the consumer.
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

    pub fn connect(&mut self, target: Target<'_>, turn: &mut Turn<'_>) {
        self.close(false).inspect(|note| note.send_to_all_shards(turn));
        let source = target.source;
        let (deliver, (subject, payload)) = if let Some(consumer) = &source.consumer {
            let subject = format!("{}.CONSUMER.RESET.{}.{}", source.api(), source.name, consumer.name);
            (consumer.deliver_subject.clone(), (subject, String::new()))
        } else {
            let kind = if target.is_mirror() { "M" } else { "S" };
            let deliver = format!("{}.{kind}.{}", source.deliver_prefix(), turn.random_name(12));
            let request = self.creation(target, &deliver, turn);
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
        (self.phase, self.inboxes, self.delivered) = (Phase::Requested, Some(inboxes), (0, 0));
        (self.due, self.is_ephemeral) = (turn.clock.now + self.backoff(), false);
    }

    /// The subject and payload of the request that creates the consumer.
    fn creation(&self, target: Target<'_>, deliver: &str, turn: &mut Turn<'_>) -> (String, String) {
        let Target { source, machine: Machine { birth, config: stream, .. }, position, .. } = target;
        let (role, domain) =
            (if target.is_mirror() { "mirror" } else { "src" }, turn.common.settings.domain.clone());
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
            "idle_heartbeat": SECOND, "inactive_threshold": 2 * SILENCE_NANOS, "direct": true,
            "sourcing": !self.is_legacy, "metadata": without_empty(metadata, ""),
        });
        let mut subject = format!("{}.CONSUMER.CREATE.{}", source.api(), source.name);
        match &source.mappings().into_iter().map(|mapping| mapping.src).collect::<Vec<String>>()[..] {
            all if all.iter().any(String::is_empty) => {}
            [one] => (config["filter_subject"], subject) = (json!(one), format!("{subject}.{name}.{one}")),
            several => config["filter_subjects"] = json!(several),
        }
        turn.budget.charge(256);
        (subject, json!({ "stream_name": source.name, "config": without_empty(config, "") }).to_string())
    }

    /// Answers flow control once all earlier deliveries are stored. Returns when to look again.
    pub fn acknowledge(
        &mut self,
        account: &str,
        log: &Log,
        has_room: bool,
        turn: &mut Turn<'_>,
    ) -> Option<u64> {
        if let Some((subject, (consumer, stream), _)) =
            self.flow.take_if(|own| has_room && log.has_applied(own.2))
        {
            let block =
                format!("NATS/1.0\r\nNats-Last-Consumer: {consumer}\r\nNats-Last-Stream: {stream}\r\n\r\n");
            turn.request(account, (&subject, ""), block.len(), block.as_bytes());
            self.failures = 0;
        }
        if self.flow.is_some() {
            return Some(turn.clock.now + 10 * MILLISECOND);
        }
        Some(self.due).filter(|&due| due > turn.clock.now)
    }

    /// Takes a message on one of the inboxes. Returns its position and subject if it is to be copied.
    pub fn on_message<'a>(
        &mut self,
        input: Input<'a>,
        target: Target<'_>,
        log: &Log,
        now: u64,
    ) -> Result<Option<(Position, &'a str)>> {
        if self.inboxes.as_ref().is_some_and(|own| own.subjects[0] == input.subject) {
            return self.answered(input, target, now).map(|()| None);
        }
        if self.phase == Phase::Active {
            self.due = now + SILENCE_NANOS;
        }
        let Some(([sequence, number, time, pending], subject)) = read_delivery(input.reply) else {
            self.on_status(input, log, now);
            return Ok(None);
        };
        // After a reset, the numbers start again.
        if number != 1 && number != self.delivered.0 + 1 {
            self.missed_delivery(now);
            return Ok(None);
        }
        (self.delivered, self.lag) = ((number, sequence), pending);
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

    /// Until the answer, a named consumer's deliveries may be from before its reset.
    fn missed_delivery(&mut self, now: u64) {
        if self.phase == Phase::Active {
            self.fail(now);
        }
    }

    fn on_status(&mut self, input: Input<'_>, log: &Log, now: u64) {
        let header = |name| headers::find(input.headers, name);
        match header("Nats-Last-Consumer").and_then(|text| decimal::parse(text, 19)) {
            Some(sent) if sent > self.delivered.0 => return self.missed_delivery(now),
            Some(_) => self.failures = 0,
            None => {}
        }
        let stalled = header("Nats-Consumer-Stalled").and_then(|text| str::from_utf8(text).ok());
        // The origin must not be able to make this server publish anywhere else.
        if let Some(subject) = stalled.or(Some(input.reply)).filter(|subject| subject.starts_with("$JS.FC."))
        {
            self.flow = Some((subject.to_owned(), self.delivered, log.proposed));
        }
    }

    fn answered(&mut self, input: Input<'_>, target: Target<'_>, now: u64) -> Result<()> {
        let (mut answer, source) =
            (serde_json::from_slice(input.payload).map_or(json!({}), Value::Object), target.source);
        if let Ok(error) = serde_json::from_value::<Error>(answer["error"].take()) {
            if error.err_code == codes::STREAM_IDENTITY && self.identity.replace(0) != Some(0) {
                // A restored origin has a new identity too, so the times of its messages decide.
                self.resumes_by_time = true;
                self.reconnect(now);
                return Ok(());
            }
            self.is_legacy = error.err_code == codes::INVALID_JSON && !self.is_legacy;
            return error.when(!self.is_legacy).map(|()| self.reconnect(now));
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
        (self.phase, self.due, self.is_legacy) = (Phase::Active, now + SILENCE_NANOS, false);
        if self.delivered.0 == 0 {
            self.lag = answer["num_pending"].as_u64().unwrap_or(0);
        }
        // A durable consumer's start counts only if its stream was recreated.
        self.resumes_by_time |= !self.is_ephemeral;
        let lacks_last_copy = target.position.time > 0 && (self.delivered.0, self.lag) == (0, 0);
        if lacks_last_copy && !std::mem::replace(&mut self.resumes_by_time, true) {
            self.reconnect(now);
        }
        Ok(())
    }
}
