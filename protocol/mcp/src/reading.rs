//! The tools that read from the bus as a client. None of them consumes or acknowledges a message.

use crate::arguments::Parameters;
use crate::bus::Bus;
use crate::reply::{self, Outcome, Problem, Reply};
use ringbolt_cli::failure::unanswered;
use ringbolt_cli::output::time;
use ringbolt_client::kv::{Operation, Store};
use ringbolt_client::registry::{Health, Query};
use ringbolt_client::streams::AckPolicy;
use ringbolt_client::{Client, Error, Message, SlowConsumer, Subscribe};
use ringbolt_protocol::subject::matches;
use rmcp::schemars::{self, JsonSchema};
use rmcp::{tool, tool_router};
use serde::Deserialize;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// A subscription to other `$` subjects can replace a service of the server, such as the registry.
const SYSTEM_EVENTS: [&str; 4] = ["$DLQ.", "$EVENTS.", "$JS.EVENT.", "$KV."];
const NO_JETSTREAM: u32 = 10039;

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct Agents {
    /// Only agents that have all of these.
    capabilities: Vec<String>,
    name: Option<String>,
    include_unhealthy: bool,
    /// 10 by default, at most 100.
    limit: Option<usize>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Sample {
    /// A subject or a pattern: `*` matches one token and `>` the rest, as in `orders.>`.
    subject: String,
    /// 10 by default, at most 100.
    limit: Option<usize>,
    /// How long to listen: 2 by default, at most 30.
    seconds: Option<usize>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct List {
    /// Lists the keys of this bucket instead.
    bucket: Option<String>,
    /// Only names that start with this.
    prefix: String,
    /// The last name of the previous page.
    after: String,
    /// 50 by default, at most 500.
    limit: Option<usize>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Read {
    stream: String,
    /// The first sequence to read. A negative number counts from the end of the stream: -1 is the last one.
    start: Option<i64>,
    /// Only messages that match this subject or pattern.
    subject: Option<String>,
    /// 10 by default, at most 100. Payloads are cut at 1 KiB. To read a whole one, set the limit to 1.
    limit: Option<usize>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Key {
    bucket: String,
    key: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Page {
    answer_id: String,
    /// The next_offset of the previous page, in bytes.
    #[serde(default)]
    offset: usize,
    /// How long to wait for an agent that is still answering: 30 by default, at most 600.
    seconds: Option<usize>,
}

#[tool_router(router = reading_tools, vis = "pub")]
impl Bus {
    /// Finds registered agents with their capabilities, load and metadata, the best choice first.
    /// Agents that use the NATS services API instead are listed by services_find.
    #[tool]
    async fn agents_find(&self, Parameters(wanted): Parameters<Agents>) -> Outcome {
        let query = Query {
            all: wanted.capabilities,
            name: wanted.name,
            health: if wanted.include_unhealthy { Health::Any } else { Health::Healthy },
            limit: Some(reply::limit(wanted.limit)?),
            ..Query::default()
        };
        let found = self.client().await?.registry().find(&query).await;
        let found = found.map_err(|error| unanswered(error, "the server's agent registry is off"))?;
        Ok(Reply(json!({ "agents": found.agents, "total": found.total, "stale": found.stale })))
    }

    /// Listens briefly and returns copies of the messages that are published meanwhile. Their subscribers
    /// still receive them. For earlier messages, use stream_read.
    #[tool]
    async fn messages_sample(&self, Parameters(wanted): Parameters<Sample>) -> Outcome {
        let Sample { subject, limit, seconds } = wanted;
        let (limit, seconds) = (reply::limit(limit)?, reply::bounded("seconds", seconds, 2, 30)?);
        if subject.starts_with('$') && !SYSTEM_EVENTS.iter().any(|prefix| subject.starts_with(prefix)) {
            return Err(Problem(format!("a $ subject must start with one of {}", SYSTEM_EVENTS.join(" "))));
        }
        match push_consumer_within(&self.client().await?, &subject).await {
            Ok(Some(consumer)) => {
                let advice = "use a narrower subject, or stream_read";
                return Err(Problem(format!(
                    "this could take the messages of push consumer {consumer}: {advice}"
                )));
            }
            // The server has no streams, or this user may not list them.
            Ok(None)
            | Err(
                Error::NoResponders | Error::Refused { .. } | Error::Api { error_code: NO_JETSTREAM, .. },
            ) => {}
            Err(error) => return Err(Problem(format!("cannot check for push consumers: {error}"))),
        }
        // A flood must delay neither its publishers nor other calls.
        let subscribe = Subscribe::new(subject).slow_consumer(SlowConsumer::DropNewest);
        let subscriber = self.connect().await?.subscribe(subscribe).await?;
        let (deadline, mut messages) = (Instant::now() + Duration::from_secs(seconds as u64), Vec::new());
        while messages.len() < limit {
            match timeout_at(deadline, subscriber.next()).await {
                Ok(Some(Err(Error::SlowConsumer { .. }))) => {}
                Ok(Some(message)) => messages.push(self.list_item(&message?, limit)),
                Ok(None) | Err(_) => break,
            }
        }
        Ok(Reply(json!({ "messages": messages })))
    }

    /// Lists the streams and key-value buckets, or the keys of one bucket, sorted by name.
    #[tool]
    async fn storage_list(&self, Parameters(wanted): Parameters<List>) -> Outcome {
        let (limit, client) = (reply::bounded("limit", wanted.limit, 50, 500)?, self.client().await?);
        let is_wanted = |name: &String| name.starts_with(&wanted.prefix) && *name > wanted.after;
        if let Some(bucket) = &wanted.bucket {
            let keys = self.keys.of(&Store::open(&client, bucket).await?, wanted.after.is_empty()).await?;
            let keys = &keys[keys.partition_point(|key| *key < wanted.prefix || *key <= wanted.after)..];
            let keys = &keys[..keys.partition_point(is_wanted)];
            return Ok(Reply(json!({ "total": keys.len(), "keys": keys[..limit.min(keys.len())] })));
        }
        let mut all = client.streams().list_all_streams().await?;
        all.retain(|info| is_wanted(&info.config.name));
        all.sort_by(|one, other| one.config.name.cmp(&other.config.name));
        let streams = all.iter().take(limit).map(|info| {
            let (config, state) = (&info.config, &info.state);
            if info.lacks_leader() {
                return json!({ "name": config.name, "subjects": config.subjects, "unavailable": true });
            }
            json!({
                "name": config.name, "bucket": config.name.strip_prefix("KV_"), "subjects": config.subjects,
                "messages": state.messages, "bytes": state.bytes, "last_sequence": state.last_seq,
            })
        });
        Ok(Reply(json!({ "total": all.len(), "streams": streams.collect::<Vec<_>>() })))
    }

    /// Reads stored messages in order, without consuming them. To continue, set `start` to the last
    /// sequence returned plus 1.
    #[tool]
    async fn stream_read(&self, Parameters(wanted): Parameters<Read>) -> Outcome {
        let (limit, streams) = (reply::limit(wanted.limit)?, self.client().await?.streams());
        let last = streams.stream_info(&wanted.stream).await?.state.last_seq;
        let mut next = match wanted.start.unwrap_or(1) {
            back @ ..0 => (last + 1).saturating_add_signed(back),
            start => start as u64,
        };
        let (pattern, mut messages) = (wanted.subject.as_deref().unwrap_or(">"), Vec::new());
        while messages.len() < limit
            && let Some(stored) = streams.next_message(&wanted.stream, next.max(1), pattern).await?
        {
            let mut message = self.list_item(&stored, limit);
            (message["sequence"], message["time"]) = (stored.sequence.into(), time(stored.time).into());
            messages.push(message);
            next = stored.sequence + 1;
        }
        Ok(Reply(json!({ "messages": messages, "last_sequence": last })))
    }

    /// The current value of a key in a key-value bucket.
    #[tool]
    async fn kv_get(&self, Parameters(Key { bucket, key }): Parameters<Key>) -> Outcome {
        let entry = Store::open(&self.client().await?, &bucket).await?.entry(&key).await?;
        let entry = entry.filter(|entry| entry.operation == Operation::Put);
        let entry = entry.ok_or_else(|| Problem(format!("bucket {bucket} has no key {key}")))?;
        let fields = json!({ "key": key, "revision": entry.revision, "time": time(entry.created) });
        Ok(Reply(self.answers.first_page(fields, &entry.value)))
    }

    /// Returns another page of a result that has an answer_id, without repeating the call. The last page
    /// has no next_offset.
    #[tool]
    async fn answer_read(&self, Parameters(page): Parameters<Page>) -> Outcome {
        self.answers.read(&page.answer_id, page.offset, reply::wait(page.seconds)?).await.map(Reply)
    }
}

impl Bus {
    /// The payloads of a longer list are not kept, because they would displace the answers of calls.
    fn list_item(&self, message: &Message, limit: usize) -> Value {
        let fields = reply::message_fields(message);
        match limit {
            1 => self.answers.first_page(fields, &message.payload),
            _ => reply::preview(fields, &message.payload),
        }
    }
}

/// A push consumer delivers as soon as anybody subscribes, even while its own client is away.
async fn push_consumer_within(client: &Client, pattern: &str) -> Result<Option<String>, Error> {
    // Unlike the calls below, this is not retried if nothing serves it.
    match client.request("$JS.API.INFO", "").await {
        Err(Error::TimedOut) if client.server_info().is_some_and(|info| !info.streams) => return Ok(None),
        answer => answer?,
    };
    let streams = client.streams();
    for stream in streams.list_streams().await?.iter().filter(|info| info.state.consumer_count > 0) {
        for consumer in streams.list_consumers(&stream.config.name).await? {
            let text = |key: &str| consumer.config.extra.get(key)?.as_str().filter(|text| !text.is_empty());
            // Ordered consumers, such as those of watchers, start again after a gap.
            let is_reader = consumer.config.durable_name.is_none()
                && consumer.config.ack_policy == AckPolicy::None
                && consumer.config.mem_storage;
            let subject = text("deliver_subject").filter(|_| !is_reader && text("deliver_group").is_none());
            if let Some(subject) = subject.filter(|subject| matches(pattern, subject)) {
                return Ok(Some(format!("{} on {subject}", consumer.name)));
            }
        }
    }
    Ok(None)
}
