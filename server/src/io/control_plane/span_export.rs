//! Sends spans to an OpenTelemetry collector in batches, as OTLP/HTTP with JSON. While the collector is slow
//! or down, the bounded queue fills and the shards drop new spans.

use crate::config::Otlp;
use crate::io::admin::AdminState;
use crate::io::channels::control::{QueueReceiver, SpanMessage};
use crate::io::telemetry::log::LogLimiter;
use crate::io::transport::tls::https_client;
use ringbolt_shard::monitoring::traces::Span;
use serde_json::{Value, json};
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

const BATCH_MAX: usize = 512;
const BATCH_TIME: Duration = Duration::from_millis(200);
const REQUEST_TIME_MAX: Duration = Duration::from_secs(10);
const RETRIES: u32 = 4;
const FIRST_DELAY: Duration = Duration::from_millis(500);
const DELAY_MAX: Duration = Duration::from_secs(30);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
const RESPONSE_BYTES_MAX: u64 = 64 << 10;

const SPAN_KIND_INTERNAL: u8 = 1;
const STATUS_CODE_ERROR: u8 = 2;

pub(super) fn run(settings: &Otlp, queue: &QueueReceiver<SpanMessage>, state: &AdminState) {
    let (client, control) = (https_client(&settings.url, REQUEST_TIME_MAX), state.control());
    let (started, mut warnings) = (Instant::now(), LogLimiter::new(WARNING_INTERVAL));
    let resource = attributes([
        ("service.name", json!("ringbolt")),
        ("service.version", json!(env!("CARGO_PKG_VERSION"))),
        ("service.instance.id", json!(state.info.server_id)),
        ("ringbolt.server.name", json!(state.info.server_name)),
    ]);
    while let Some(first) = queue.take(Duration::MAX) {
        // Sleeping, unlike waiting on the queue, spares the shards a wake-up call per span.
        if queue.length() < BATCH_MAX && matches!(first, SpanMessage::Ended(..)) {
            std::thread::sleep(BATCH_TIME);
        }
        let (mut spans, mut flushes) = (Vec::new(), Vec::new());
        let more = std::iter::from_fn(|| queue.take(Duration::ZERO));
        for message in [first].into_iter().chain(more).take(BATCH_MAX) {
            match message {
                SpanMessage::Ended(span, end) => spans.push(encode(&span, end)),
                SpanMessage::Flush(done) => flushes.push(done),
            }
        }
        if spans.is_empty() {
            continue;
        }
        let scope = format!(r#"{{"scope":{{"name":"ringbolt"}},"spans":[{}]}}"#, spans.join(","));
        let body = format!(
            r#"{{"resourceSpans":[{{"resource":{{"attributes":{resource}}},"scopeSpans":[{scope}]}}]}}"#
        );
        let (count, result) = (spans.len() as u64, post(&client, settings, &body));
        let lost = result.as_ref().map_or(count, |&rejected| rejected.min(count));
        if lost > 0 && warnings.record(started.elapsed()).is_some() {
            let why = result.err().unwrap_or("the collector rejected them".to_owned());
            tracing::warn!("otlp_endpoint: {lost} spans were not exported: {why}");
        }
        control.spans_exported.fetch_add(count - lost, Ordering::Relaxed);
        control.spans_lost.fetch_add(lost, Ordering::Relaxed);
    }
}

/// Sends a batch, and repeats it after the failures that OTLP calls temporary. Returns the rejected spans.
fn post(client: &ureq::Agent, settings: &Otlp, body: &str) -> Result<u64, String> {
    let mut delays = (0..RETRIES).map(|retry| FIRST_DELAY * (1 << retry));
    loop {
        let request = client.post(&settings.url).config().http_status_as_error(false).build();
        let request =
            settings.headers.iter().fold(request, |request, (name, value)| request.header(name, value));
        let (why, asked) = match request.content_type("application/json").send(body) {
            Ok(mut response) if response.status().is_success() => {
                let text = response.body_mut().with_config().limit(RESPONSE_BYTES_MAX).read_to_vec();
                let answer: Value = serde_json::from_slice(&text.unwrap_or_default()).unwrap_or_default();
                let rejected = &answer["partialSuccess"]["rejectedSpans"];
                return Ok(rejected.as_u64().or_else(|| rejected.as_str()?.parse().ok()).unwrap_or(0));
            }
            Ok(response) => {
                let why = format!("the collector answered {}", response.status());
                if !matches!(response.status().as_u16(), 429 | 502..=504) {
                    return Err(why);
                }
                (
                    why,
                    response.headers().get("retry-after").and_then(|value| value.to_str().ok()?.parse().ok()),
                )
            }
            Err(error) => (error.to_string(), None),
        };
        let delay = delays.next().ok_or(why)?;
        std::thread::sleep(Duration::from_secs(asked.unwrap_or(0)).clamp(delay, DELAY_MAX));
    }
}

fn encode(span: &Span, end_unix_nanos: u64) -> String {
    // Subjects are often unique, so they are not part of the name.
    let name = if span.source == "shard" { "deliver" } else { "route" };
    let mut encoded = json!({
        "traceId": format!("{:032x}", span.parent.trace_id),
        "spanId": format!("{:016x}", RandomState::new().hash_one(end_unix_nanos).max(1)),
        "parentSpanId": format!("{:016x}", span.parent.span_id),
        "name": name,
        "kind": SPAN_KIND_INTERNAL,
        "startTimeUnixNano": span.start_unix_nanos.to_string(),
        "endTimeUnixNano": end_unix_nanos.max(span.start_unix_nanos).to_string(),
    });
    encoded["attributes"] = attributes([
        ("messaging.system", json!("nats")),
        ("messaging.operation.name", json!(name)),
        ("messaging.destination.name", json!(span.subject)),
        ("messaging.message.body.size", json!(span.body_bytes)),
        ("ringbolt.account", json!(span.account)),
        ("ringbolt.shard", json!(span.shard)),
        ("ringbolt.source", json!(span.source)),
        ("ringbolt.subscriptions", json!(span.subscriptions)),
        ("ringbolt.queue_groups", json!(span.queue_groups)),
        ("ringbolt.streams", json!(span.streams)),
        ("error.type", json!(span.error)),
    ]);
    if let Some(error) = span.error {
        encoded["status"] = json!({ "code": STATUS_CODE_ERROR, "message": error });
    }
    encoded.to_string()
}

fn attributes<const N: usize>(pairs: [(&str, Value); N]) -> Value {
    let typed = |(key, value)| match value {
        Value::Null => None,
        Value::Number(number) => Some(json!({ "key": key, "value": { "intValue": number.to_string() } })),
        text => Some(json!({ "key": key, "value": { "stringValue": text } })),
    };
    pairs.into_iter().filter_map(typed).collect()
}
