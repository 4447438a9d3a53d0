//! The figures that only the leaders of streams have, for monitoring.
//!
//! Followers report nothing, so a sum over the nodes counts each stream once. A shard can have any number of
//! streams and consumers, so it reports them in pages of a bounded cost, and the admin thread decides which
//! of them get series.

use super::entry_points::Streams;
use super::replica_reports::{ReplicaCursor, is_reported};
use crate::base::time::{Clock, SECOND};
use crate::config::stream::Discard;
use crate::consumer::lag::Lag;
use crate::stream::mqtt::losses::Owner;
use crate::stream::state::Stream;
use crate::stream::tasks::ledger::queue::TaskCounts;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

/// A page ends when it has cost this much. A visit to a stream or a capability costs 1.
const PAGE_COST_MAX: usize = 1024;
/// The cost of a stream's size or a consumer's lag.
const REPORT_COST: usize = 2;
/// A stream or a consumer is active for this long after a message.
const ACTIVE_NANOS: u64 = 60 * SECOND;
/// A younger ephemeral consumer is left out, because each read of a bucket's keys makes one with a new name.
const EPHEMERAL_NANOS_MIN: u64 = 60 * SECOND;

/// The tasks of one capability. The leader of the schedules gives a second report for it, which has only
/// `stopped_schedules`. So a reader adds up the reports of a capability.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TaskReport {
    pub account: String,
    pub capability: String,
    pub unfinished: u64,
    pub counts: TaskCounts,
}

/// One stream.
#[derive(Clone, Debug, Default)]
pub struct SizeReport {
    /// The account and the stream.
    pub names: [Arc<str>; 2],
    pub messages: u64,
    pub bytes: u64,
    pub messages_max: Option<u64>,
    pub bytes_max: Option<u64>,
    /// At a limit, the stream refuses new messages instead of removing old ones.
    pub discards_new: bool,
    pub is_active: bool,
}

/// One consumer.
#[derive(Clone, Debug, Default)]
pub struct LagReport {
    /// The account, the stream and the consumer.
    pub names: [Arc<str>; 3],
    pub lag: Lag,
    pub is_active: bool,
}

#[derive(Debug, Default)]
pub struct LeaderReports {
    pub tasks: Vec<TaskReport>,
    /// For each account whose MQTT queues are nearly full: the longest, and the thousandths of their share
    /// that they take.
    pub mqtt_queues: Vec<(Owner, u64)>,
    pub streams: Vec<SizeReport>,
    /// Without the consumers of durable groups and MQTT sessions, which are reported as queues.
    pub consumers: Vec<LagReport>,
}

impl Streams {
    /// A page of reports, and the start of the next page if there is one.
    #[doc(hidden)]
    pub fn leader_reports(
        &self,
        from: &ReplicaCursor,
        clock: Clock,
    ) -> (LeaderReports, Option<ReplicaCursor>) {
        let unix = self.common.wall_clock.corrected(clock).unix;
        let mut page = Page { reports: LeaderReports::default(), cost: 0, unix };
        for stream @ &Stream { id, .. } in self.engine.streams.range(from.stream..) {
            if page.cost >= PAGE_COST_MAX {
                return (page.reports, Some(ReplicaCursor { stream: id, consumer: None }));
            }
            page.cost += 1;
            let after = from.consumer.as_deref().filter(|_| id == from.stream);
            if after.is_none() {
                page.add_roles(stream);
            }
            if !stream.is_serving() || !is_reported(stream) {
                continue;
            }
            let names = [stream.account(), &stream.machine.config.name].map(Arc::from);
            if after.is_none() {
                page.add_size(stream, names.clone());
            }
            if let Some(last) = page.add_consumers(stream, &names, after) {
                return (page.reports, Some(ReplicaCursor { stream: id, consumer: Some(last) }));
            }
        }
        (page.reports, None)
    }
}

struct Page {
    reports: LeaderReports,
    cost: usize,
    unix: u64,
}

impl Page {
    fn add_roles(&mut self, stream: &Stream) {
        self.reports.mqtt_queues.extend(stream.longest_queue().map(|(owner, share)| (owner.clone(), share)));
        for (capability, unfinished, counts) in stream.task_counts() {
            self.cost += 1;
            self.reports.tasks.push(TaskReport {
                account: stream.account().to_owned(),
                capability: capability.to_owned(),
                unfinished: unfinished as u64,
                counts,
            });
        }
    }

    fn add_size(&mut self, Stream { machine, .. }: &Stream, names: [Arc<str>; 2]) {
        let limit = |max: i64| (max > 0).then_some(max as u64);
        self.cost += REPORT_COST;
        self.reports.streams.push(SizeReport {
            names,
            messages: machine.messages.count,
            bytes: machine.messages.bytes,
            messages_max: limit(machine.config.max_msgs),
            bytes_max: limit(machine.config.max_bytes),
            discards_new: machine.config.discard == Discard::New,
            is_active: self.unix.saturating_sub(machine.counters.last_time) < ACTIVE_NANOS,
        });
    }

    /// Adds the consumers whose names follow `after`. Returns the last name if that fills the page.
    fn add_consumers(
        &mut self,
        stream: &Stream,
        names: &[Arc<str>; 2],
        after: Option<&str>,
    ) -> Option<String> {
        let (machine, unix) = (&stream.machine, self.unix);
        if machine.traits.has_sessions {
            return None;
        }
        for (name, &key) in
            machine.consumers.names.range::<str, _>((after.map_or(Unbounded, Excluded), Unbounded))
        {
            let consumer = &machine.consumers.all[key];
            let is_lasting = !consumer.config.durable_name.is_empty()
                || unix.saturating_sub(consumer.definition.created) >= EPHEMERAL_NANOS_MIN;
            self.cost += REPORT_COST;
            if is_lasting
                && !consumer.config.is_group_of(&machine.config.name)
                && let Some(lag) =
                    consumer.lag(&machine.messages, machine.jumps.as_deref(), unix, &mut self.cost)
            {
                let [account, stream] = names.clone();
                self.reports.consumers.push(LagReport {
                    names: [account, stream, name.as_str().into()],
                    lag,
                    is_active: unix.saturating_sub(consumer.times.delivered) < ACTIVE_NANOS,
                });
            }
            if self.cost >= PAGE_COST_MAX {
                return Some(name.clone());
            }
        }
        None
    }
}
