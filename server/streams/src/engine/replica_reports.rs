//! The streams and replicas that a shard stores, for monitoring. A report needs no other shard or node.

use super::entry_points::Streams;
use super::replica_details::{Describer, ReplicaQuery};
use crate::base::members::METADATA;
use crate::base::time::Clock;
use crate::config::stream::Storage;
use crate::context::host::StreamId;
use crate::stream::state::Stream;
use serde_json::Value;
use std::ops::Bound::{Excluded, Unbounded};

/// A page ends when it has cost this much. A stream without details costs 1.
const PAGE_COST_MAX: usize = 1024;
/// The cost of describing a stream or a consumer, without its configuration.
const DETAIL_COST: usize = 16;
/// A configuration costs 1 for this many bytes of JSON.
const CONFIG_BYTES_PER_COST: usize = 64;

/// Where a page of reports starts.
#[derive(Clone, Debug, Default)]
pub struct ReplicaCursor {
    pub(super) stream: StreamId,
    /// The last reported consumer, if the previous page ended within the stream.
    pub(super) consumer: Option<String>,
}

/// One stream or replica.
#[derive(Clone, Debug)]
pub struct ReplicaReport {
    pub account: String,
    pub is_in_memory: bool,
    pub messages: u64,
    pub bytes: u64,
    /// The stream's `max_bytes`, or 0 if it has no limit.
    pub reserved_bytes: u64,
    pub consumer_count: u64,
    /// This node serves the stream and its consumers.
    pub is_leader: bool,
    pub is_replicated: bool,
    /// The name of the stream's group, in a cluster, if the stream is described.
    pub group: Option<String>,
    /// The stream's entry in `stream_detail` of `/jsz`, without its consumers.
    pub detail: Option<Value>,
    pub consumers: Vec<ConsumerReport>,
}

/// One consumer of a described stream.
#[derive(Clone, Debug)]
pub struct ConsumerReport {
    /// The consumer info of the JetStream API.
    pub info: Value,
    pub is_direct: bool,
    /// The leader is still counting the backlog, so `num_pending` is incomplete.
    pub is_counting: bool,
}

/// A part of a shard's reports.
#[derive(Clone, Debug, Default)]
pub struct ReplicaPage {
    /// More consumers of the last stream of the previous page.
    pub continued: Vec<ConsumerReport>,
    pub replicas: Vec<ReplicaReport>,
    pub next: Option<ReplicaCursor>,
}

impl Streams {
    /// A page of the streams and replicas that this shard stores, without the metadata.
    #[doc(hidden)]
    pub fn replica_reports(&self, query: &ReplicaQuery, from: &ReplicaCursor, clock: Clock) -> ReplicaPage {
        let describer =
            Describer { common: &self.common, query, clock: self.common.wall_clock.corrected(clock) };
        let mut page = ReplicaPage::default();
        let mut cost = 0;
        for stream @ &Stream { id, .. } in self.engine.streams.range(from.stream..) {
            if cost >= PAGE_COST_MAX {
                page.next = Some(ReplicaCursor { stream: id, consumer: None });
                break;
            }
            cost += 1;
            if !is_reported(stream) {
                continue;
            }
            let after = from.consumer.as_deref().filter(|_| id == from.stream);
            let consumers = if after.is_some() {
                &mut page.continued
            } else {
                page.replicas.push(report_of(stream, &describer, &mut cost));
                let report = page.replicas.last_mut().expect("one was just added");
                if report.detail.is_none() || !query.has_consumers {
                    continue;
                }
                &mut report.consumers
            };
            if let Some(last) = report_consumers(stream, after, &describer, consumers, &mut cost) {
                page.next = Some(ReplicaCursor { stream: id, consumer: Some(last) });
                break;
            }
        }
        page
    }

    /// The API calls of an account that this shard has answered, and those of them that have failed.
    #[doc(hidden)]
    pub fn api_calls(&self, account: &str) -> [u64; 2] {
        self.common.calls.get(account).copied().unwrap_or_default()
    }
}

pub(super) fn is_reported(stream: &Stream) -> bool {
    let is_discarded = stream.cluster.as_ref().is_some_and(|cluster| cluster.is_discarded);
    stream.key.number != METADATA && !stream.machine.is_deleted && !is_discarded
}

fn report_of(stream: &Stream, describer: &Describer<'_>, cost: &mut usize) -> ReplicaReport {
    let machine = &stream.machine;
    let query = describer.query;
    let mut report = ReplicaReport {
        account: stream.account().to_owned(),
        is_in_memory: machine.config.storage == Storage::Memory,
        messages: machine.messages.count,
        bytes: machine.messages.bytes,
        reserved_bytes: machine.config.max_bytes.max(0) as u64,
        consumer_count: (machine.consumers.all.len() - machine.consumers.direct) as u64,
        is_leader: stream.is_serving(),
        is_replicated: stream.group().is_some() && machine.config.num_replicas > 1,
        group: None,
        detail: None,
        consumers: Vec::new(),
    };
    if query.accounts.contains(stream.account()) && (report.is_leader || !query.is_leader_only) {
        *cost += DETAIL_COST + machine.config_text.len() / CONFIG_BYTES_PER_COST;
        report.group = Describer::group_name(stream);
        report.detail = Some(describer.stream(stream));
    }
    report
}

/// Describes the consumers whose names follow `after`. Returns the last name if the page is full before the
/// stream's end.
fn report_consumers(
    stream: &Stream,
    after: Option<&str>,
    describer: &Describer<'_>,
    reports: &mut Vec<ConsumerReport>,
    cost: &mut usize,
) -> Option<String> {
    let consumers = &stream.machine.consumers;
    let start = after.map_or(Unbounded, Excluded);
    let mut remaining = consumers.names.range::<str, _>((start, Unbounded)).peekable();
    while let Some((name, &key)) = remaining.next() {
        let consumer = &consumers.all[key];
        *cost += DETAIL_COST + consumer.definition.config.len() / CONFIG_BYTES_PER_COST;
        if !consumer.config.direct || describer.query.has_direct_consumers {
            reports.push(ConsumerReport {
                info: describer.consumer(stream, consumer),
                is_direct: consumer.config.direct,
                is_counting: stream.is_serving() && !consumer.backlog.is_counted(),
            });
        }
        if *cost >= PAGE_COST_MAX && remaining.peek().is_some() {
            return Some(name.clone());
        }
    }
    None
}
