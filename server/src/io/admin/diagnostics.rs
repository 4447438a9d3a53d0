//! The pages that show where time goes: `/shards`, `/subjects`, `/stalls` and `/hints`.

use super::history::{Distribution, History, Window, family, hints};
use super::nats::rfc3339;
use super::query::Query;
use super::state::{AdminState, JSON, Response};
use crate::io::os::clock::unix_nanos;
use crate::io::telemetry::profile::{LANE_NAMES, STALL_NANOS_MIN, seconds};
use ringbolt_shard::limits::LANES;
use ringbolt_shard::metrics::Counter;
use serde_json::{Value, json};

pub(super) const PATHS: [&str; 4] = ["/shards", "/subjects", "/stalls", "/hints"];
const SUBJECTS_DEFAULT: usize = 20;

/// Serves one of [`PATHS`].
pub(super) fn page(state: &AdminState, path: &str, query: &Query<'_>) -> Response {
    let history = &*state.history();
    let page = match path {
        "/shards" => shards(history.recent()),
        "/subjects" => match query.number("limit") {
            Ok(0) => subjects(state, history, SUBJECTS_DEFAULT),
            Ok(limit) => subjects(state, history, limit as usize),
            Err(refusal) => return refusal,
        },
        "/stalls" => stalls(history),
        _ => {
            let file_bytes_max = state.info.streams.as_ref().and_then(|own| own.rules.stored_bytes_max[1]);
            json!({ "hints": hints(history, &state.queues.surveys(), file_bytes_max.unwrap_or(0)) })
        }
    };
    (200, JSON, format!("{page:#}\n"))
}

fn shards(window: Window<'_>) -> Value {
    let shard = |(number, own)| shard(number, own, window.work_nanos());
    let [unreplicated, replicated] = window.publishes().each_ref().map(percentiles);
    json!({
        "window_seconds": window.seconds,
        "latency": percentiles(&window.latency(0..LANES)),
        "publishes": { "unreplicated": unreplicated, "replicated": replicated },
        "on_packet_cpu": window.on_packet_cpu(),
        "shards": window.shards().enumerate().map(shard).collect::<Value>(),
    })
}

fn shard(number: usize, window: Window<'_>, all_work_nanos: u64) -> Value {
    let lanes = LANE_NAMES.into_iter().enumerate().map(|(lane, name)| {
        let mut latency = percentiles(&window.latency(lane..lane + 1));
        latency["lane"] = name.into();
        latency
    });
    json!({
        "shard": number,
        "connections": window.gauge(Counter::Connections),
        "subscriptions": window.gauge(Counter::Subscriptions),
        "messages_in_per_second": window.rate(Counter::MessagesIn),
        "messages_out_per_second": window.rate(Counter::MessagesOut),
        "bytes_in_per_second": window.rate(Counter::BytesIn),
        "bytes_out_per_second": window.rate(Counter::BytesOut),
        "drops_per_second": family("messages_dropped").map(|reason| window.rate(reason)).sum::<f64>(),
        "busy": window.busy(),
        "work_share": window.work_nanos() as f64 / all_work_nanos.max(1) as f64,
        "on_packet_cpu": window.on_packet_cpu(),
        "spin": window.share(|times| times.spin_nanos),
        "sleep": window.share(|times| times.sleep_nanos),
        "run_queue": window.share(|times| times.run_queue_nanos),
        "memory_bytes": window.memory_bytes(),
        "memory_bytes_max": window.latest(|profile| profile.memory_bytes_max),
        "outbox_bytes": window.gauge(Counter::OutboxQueuedBytes),
        "publishers_paused": window.gauge(Counter::PublishersPaused),
        "stalls": window.latest(|profile| profile.times.stalls.iter().sum()),
        "latency": percentiles(&window.latency(0..LANES)),
        "lanes": lanes.collect::<Value>(),
        "turns": percentiles(&window.turns()),
    })
}

fn percentiles(distribution: &Distribution) -> Value {
    let [p50, p95, p99, p999] = [0.5, 0.95, 0.99, 0.999].map(|quantile| distribution.quantile(quantile));
    json!({ "samples": distribution.samples, "p50": p50, "p95": p95, "p99": p99, "p999": p999 })
}

fn subjects(state: &AdminState, history: &History, limit: usize) -> Value {
    let (traffic, window, settings) = (history.traffic(), history.recent(), state.settings());
    let account = |number| settings.account(number).unwrap_or_default();
    let busiest = traffic.ranked().take(limit).map(|(name, totals)| {
        json!({
            "account": account(name.account), "subject": name.subject,
            "messages_per_second": totals.messages as f64 / window.seconds,
            "bytes_per_second": totals.bytes as f64 / window.seconds,
        })
    });
    let drops = history.drops.ranked().take(limit).map(|(name, totals)| {
        json!({
            "account": account(name.account), "subject": name.subject,
            "reason": name.reason, "messages": totals.messages,
        })
    });
    json!({
        "window_seconds": window.seconds,
        "busiest": busiest.collect::<Value>(),
        "drops": drops.collect::<Value>(),
        "drops_total": family("messages_dropped").map(|reason| window.gauge(reason)).sum::<u64>(),
    })
}

fn stalls(history: &History) -> Value {
    let stalls = history.stalls.iter().map(|(shard, stall)| {
        json!({
            "shard": shard, "time": rfc3339(stall.ended_unix_nanos),
            "age_seconds": seconds(unix_nanos().saturating_sub(stall.ended_unix_nanos)),
            "seconds": seconds(stall.nanos), "cause": stall.cause.name(), "detail": stall.cause.detail(),
        })
    });
    json!({ "threshold_seconds": seconds(STALL_NANOS_MIN), "stalls": stalls.collect::<Value>() })
}
