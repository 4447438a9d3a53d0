//! Compares a stream on both servers, message by message. It shares no code with snapshots and restores.

use super::positions::{copied_to, items, status};
use super::progress::Progress;
use super::redelivery::Redelivery;
use super::server::{Server, Stored, expires, is_durable, number};
use crate::failure::Failure;
use crate::output::Output;
use base64::prelude::{BASE64_STANDARD, Engine};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

/// The sequences are split into at most this many ranges, which are compared concurrently.
const RANGES_MAX: u64 = 4096;
/// The servers do not remove an expired message at the same moment.
const EXPIRY_SKEW: Duration = Duration::from_secs(3);
const SOURCES_START: Duration = Duration::from_secs(2);
const CLOCK_SKEW_SECONDS: i64 = 60;
const STREAM_SETTINGS: [&str; 16] = [
    "name",
    "subjects",
    "retention",
    "storage",
    "max_age",
    "max_msgs",
    "max_bytes",
    "sealed",
    "max_msgs_per_subject",
    "max_msg_size",
    "discard",
    "deny_delete",
    "deny_purge",
    "allow_rollup_hdrs",
    "republish",
    "subject_transform",
];
const CONSUMER_SETTINGS: [&str; 8] = [
    "filter_subject",
    "filter_subjects",
    "ack_policy",
    "ack_wait",
    "max_deliver",
    "backoff",
    "deliver_subject",
    "deliver_group",
];

pub enum Stop {
    Differs(String),
    Failed(Failure),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Failed(failure)
    }
}

pub type Compared<T = ()> = Result<T, Stop>;

pub struct Verified {
    pub messages: u64,
    pub consumers: usize,
    /// The last sequence that both servers had.
    pub last: u64,
    pub redeliveries: Vec<Redelivery>,
}

struct Comparison<'a> {
    servers: &'a [Server; 2],
    name: &'a str,
    expires: bool,
    copied_at: jiff::Timestamp,
    progress: Progress,
    /// Differing messages that a server wrote by itself.
    generated: Cell<u64>,
    /// The source's messages, which decide how a range is split.
    count: u64,
    /// If set, collects the messages that only the target has, which are then no difference.
    removed: Option<RefCell<Vec<u64>>>,
}

/// The mirror or sourcing stream for which nats-server has created a consumer.
pub fn copier_of(consumer: &Value) -> Option<&str> {
    let metadata = &consumer["config"]["metadata"];
    metadata["_nats.src.stream"].as_str().or(metadata["_nats.mirror.stream"].as_str())
}

/// Compares the settings that decide which messages a stream has.
pub fn same_settings(theirs: &Value, ours: &Value) -> Compared {
    let (theirs, ours) = (&theirs["config"], &ours["config"]);
    let origins = |config: &Value| Value::from_iter(items(&config["sources"]).map(|own| own["name"].clone()));
    same("the list of sources", &origins(theirs), &origins(ours))?;
    STREAM_SETTINGS.iter().try_for_each(|key| same(key, &setting(&theirs[key]), &setting(&ours[key])))
}

/// Checks that both streams have the same durable consumers, which deliver by the same rules.
pub fn same_consumers(theirs: &BTreeMap<String, Value>, ours: &BTreeMap<String, Value>) -> Compared {
    for (own, other, role) in [(theirs, ours, "source"), (ours, theirs, "target")] {
        if let Some((name, _)) = durables(own).find(|(name, _)| !other.contains_key(*name)) {
            return Err(Stop::Differs(format!("consumer {name} is only on the {role}")));
        }
    }
    for (name, consumer) in durables(theirs) {
        for key in CONSUMER_SETTINGS {
            let [theirs, ours] = [consumer, &ours[name]].map(|info| setting(&info["config"][key]));
            same(&format!("{key} of consumer {name}"), &theirs, &ours)?;
        }
    }
    Ok(())
}

fn durables(consumers: &BTreeMap<String, Value>) -> impl Iterator<Item = (&String, &Value)> {
    consumers.iter().filter(|(_, consumer)| is_durable(consumer) && copier_of(consumer).is_none())
}

/// Servers differ in which unset values they omit, and in writing 0 or -1 for no limit.
fn setting(value: &Value) -> Value {
    let is_unset = [json!(false), json!(0), json!(-1), json!(""), json!([])].contains(value);
    if is_unset { Value::Null } else { value.clone() }
}

/// Compares the state, the consumers, the last message, and the messages from sequence `start` on. Earlier
/// ones were equal when they were compared, and cannot change, so it is enough to count them.
pub async fn verify(
    servers: &[Server; 2],
    name: &str,
    start: Option<u64>,
    out: Output,
) -> Compared<Verified> {
    let [source, target] = servers;
    let (stream, copy) = tokio::try_join!(source.info(name), started(target, name))?;
    if stream.is_null() {
        return Err(source.failure("the stream was deleted").into());
    }
    same_settings(&stream, &copy)?;
    same_positions(source, &stream, &copy).await?;
    let comparison = Comparison::new(servers, name, [&stream, &copy], out);
    let (theirs, ours) = (&stream["state"], &copy["state"]);
    let both = |key: &str| {
        let [theirs, ours] = [theirs, ours].map(|state| number(&state[key]));
        (theirs.min(ours), theirs.max(ours))
    };
    let ((first, later_first), (last, later_last)) = (both("first_seq"), both("last_seq"));
    // The counts of a stream that expires messages move, so its front and its gaps are checked instead.
    let has_other_gaps = comparison.expires && number(&theirs["num_deleted"]) != number(&ours["num_deleted"]);
    let from = start.map_or(last, |start| if has_other_gaps { 1 } else { start.min(last) }).max(first).max(1);
    if comparison.expires && start.is_some() {
        comparison.range(first.max(1)..later_first.min(from)).await?;
    }
    comparison.range(from..later_last + 1).await?;
    let is_moving = comparison.expires || comparison.generated.get() > 0;
    match comparison.generated.get() {
        0 => same("the last sequence", &theirs["last_seq"], &ours["last_seq"])?,
        count => out.note(format!("{name}: skipped {count} new scheduled messages and expiry markers")),
    }
    if !is_moving {
        same("the message count", &theirs["messages"], &ours["messages"])?;
    }
    let (consumers, redeliveries) = comparison.consumers().await?;
    Ok(Verified { messages: comparison.progress.done.get(), consumers, last, redeliveries })
}

/// Compares some messages of an unfinished copy. Returns the number of equal ones, and the sequences of those
/// that the source has removed. `infos` are the stream's on both servers.
pub async fn compare(
    servers: &[Server; 2],
    name: &str,
    infos: [&Value; 2],
    range: Range<u64>,
    out: Output,
) -> Compared<(u64, Vec<u64>)> {
    let mut comparison = Comparison::new(servers, name, infos, out);
    comparison.removed = Some(RefCell::default());
    comparison.progress = Progress::new(out, format!("{name}: verified"), format!("from {} on", range.start));
    comparison.range(range).await?;
    Ok((comparison.progress.done.get(), comparison.removed.unwrap_or_default().into_inner()))
}

/// A stream's info, which shows its positions only once it has asked its origins.
pub async fn started(target: &Server, name: &str) -> Result<Value, Failure> {
    let began = Instant::now();
    let is_new = |own: &Value| own["active"] == -1 && own["seq"].is_null() && own["error"].is_null();
    loop {
        let info = target.info(name).await?;
        if !items(&info["sources"]).any(is_new) || began.elapsed() > SOURCES_START {
            return Ok(info);
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// A copy that is behind in an origin may be equal now, but would then store old messages again.
async fn same_positions(source: &Server, theirs: &Value, ours: &Value) -> Compared {
    let state = &theirs["state"];
    for origin in items(&theirs["config"]["sources"]).filter(|_| theirs["config"]["sealed"] != true) {
        let (name, reached) = (&origin["name"], status(ours, origin).map_or(0, |own| number(&own["seq"])));
        match copied_to(source, theirs, origin).await? {
            Some(wanted) if reached >= wanted => {}
            Some(wanted) => same(&format!("the position in {name}"), &wanted.into(), &reached.into())?,
            // The last message from this origin is still there, and its header gave the position.
            None if state["messages"] == state["last_seq"] => {}
            None if reached > 0 && number(&state["num_deleted"]) == 0 => {}
            None => {
                let why = format!("the position in {name} is unknown, so removed messages may return");
                return Err(source.failure(format!("{why}: let it catch up, or upgrade to 2.15")).into());
            }
        }
    }
    Ok(())
}

fn same(what: &str, source: &Value, target: &Value) -> Compared {
    if source == target {
        return Ok(());
    }
    Err(Stop::Differs(format!("{what} is {source} on the source and {target} on the target")))
}

/// Schedules and TTLs keep running on both servers.
fn is_generated(message: &Stored, since: jiff::Timestamp) -> bool {
    if message.time.as_second() + CLOCK_SKEW_SECONDS < since.as_second() {
        return false;
    }
    let headers = BASE64_STANDARD.decode(&message.hdrs).unwrap_or_default();
    let mut lines = headers.split(|&byte| byte == b'\n');
    lines.any(|line| line.starts_with(b"Nats-Scheduler:") || line.starts_with(b"Nats-Marker-Reason:"))
}

impl<'a> Comparison<'a> {
    fn new(servers: &'a [Server; 2], name: &'a str, [theirs, ours]: [&Value; 2], out: Output) -> Self {
        let count = number(&theirs["state"]["messages"]);
        Comparison {
            servers,
            name,
            expires: expires(theirs),
            progress: Progress::new(out, format!("{name}: verified"), format!("of {count} messages")),
            generated: Cell::new(0),
            copied_at: ours["created"].as_str().and_then(|text| text.parse().ok()).unwrap_or_default(),
            count,
            removed: None,
        }
    }

    async fn range(&self, Range { start, end }: Range<u64>) -> Compared {
        let step = (end.saturating_sub(start) / self.count.clamp(1, RANGES_MAX)).max(16);
        let in_flight = self.servers[0].in_flight_max();
        stream::iter((start..end).step_by(step as usize))
            .map(Ok)
            .try_for_each_concurrent(in_flight, |at| self.messages(at..end.min(at + step)))
            .await
    }

    async fn messages(&self, mut range: Range<u64>) -> Compared {
        let [source, target] = self.servers;
        while !range.is_empty() {
            let found =
                tokio::try_join!(source.next(self.name, range.start), target.next(self.name, range.start))?;
            let found = <[_; 2]>::from(found);
            let lowest = found.iter().flatten().map(|message| message.seq).min();
            let Some(sequence) = lowest.filter(|&sequence| sequence < range.end) else { break };
            match found.map(|message| message.filter(|message| message.seq == sequence)) {
                [theirs, ours] if theirs == ours => self.progress.add(1),
                [None, _] if self.removed.is_some() => {
                    self.removed.iter().for_each(|removed| removed.borrow_mut().push(sequence));
                }
                pair if pair.iter().flatten().all(|message| is_generated(message, self.copied_at)) => {
                    self.generated.set(self.generated.get() + 1);
                }
                [Some(theirs), Some(ours)] => {
                    let parts = [
                        (theirs.subject != ours.subject).then_some("subject"),
                        (theirs.time != ours.time).then_some("timestamp"),
                        (theirs.hdrs != ours.hdrs).then_some("headers"),
                        (theirs.data != ours.data).then_some("payload"),
                    ];
                    let parts = parts.into_iter().flatten().collect::<Vec<_>>().join(", ");
                    return Err(Stop::Differs(format!("message {sequence} differs in its {parts}")));
                }
                [Some(_), None] => self.await_expiry(source, sequence).await?,
                [None, _] => self.await_expiry(target, sequence).await?,
            }
            range.start = range.start.max(sequence) + 1;
        }
        Ok(())
    }

    async fn await_expiry(&self, holder: &Server, sequence: u64) -> Compared {
        let began = Instant::now();
        while self.expires && began.elapsed() < EXPIRY_SKEW {
            if holder.next(self.name, sequence).await?.is_none_or(|message| message.seq > sequence) {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Err(Stop::Differs(format!("message {sequence} is only on the {}", holder.role)))
    }

    /// Returns the number of compared consumers, and those that will deliver messages again.
    async fn consumers(&self) -> Compared<(usize, Vec<Redelivery>)> {
        let [source, target] = self.servers;
        let (all, copies) = tokio::try_join!(source.consumers(self.name), target.consumers(self.name))?;
        let mut redeliveries = Vec::new();
        same_consumers(&all, &copies)?;
        for (name, theirs) in durables(&all) {
            let ours = &copies[name];
            if let Some(redelivery) = Redelivery::between(theirs, ours) {
                redeliveries.extend((redelivery.messages > 0).then_some(redelivery));
                continue;
            }
            let check = |path: &str| {
                let [theirs, ours] = [theirs, ours].map(|info| info.pointer(path).unwrap_or_default());
                same(&format!("{} of consumer {name}", &path[1..]), theirs, ours)
            };
            // A consumer's position may or may not have moved over messages that its filter excludes.
            check("/delivered/stream_seq").or_else(|_| check("/num_pending"))?;
            check("/delivered/consumer_seq")?;
            // nats-server 2.10 saves a message as pending even after it has exhausted `max_deliver`.
            let has_more = number(&ours["num_ack_pending"]) > number(&theirs["num_ack_pending"]);
            if !has_more || number(&theirs["config"]["max_deliver"]) == 0 {
                check("/num_ack_pending")?;
            }
        }
        Ok((durables(&all).count(), redeliveries))
    }
}
