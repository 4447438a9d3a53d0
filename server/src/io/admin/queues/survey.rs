//! Sums the shards' reports by group, and decides which groups are stuck.

use super::selection::{Candidate, Selection};
use ringbolt_protocol::text;
use ringbolt_shard::monitoring::queues::{QueueAccount, QueueFigures, QueueReport};
use ringbolt_streams::{LagReport, MqttQueueOwner, SizeReport, TaskReport};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long jobs may wait without progress, in addition to the time allowed for those in flight.
const GRACE: Duration = Duration::from_secs(10);
const NAME_BYTES_MAX: usize = 200;
/// The number of queues that have their own metrics.
pub const FEATURED_MAX: usize = 100;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct QueueId {
    /// The account's name, or in operator mode its key.
    pub account: String,
    pub name: String,
    pub is_durable: bool,
}

impl QueueId {
    pub fn new(account: String, mut name: String, is_durable: bool) -> QueueId {
        if name.len() > NAME_BYTES_MAX {
            name = format!("{}…{}", &name[..name.floor_char_boundary(NAME_BYTES_MAX)], suffix(&name));
        }
        QueueId { account, name, is_durable }
    }

    pub fn storage(&self) -> &'static str {
        if self.is_durable { "durable" } else { "memory" }
    }
}

/// The likely reason why a queue is stuck.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    NoMembers,
    BreakersOpen,
    AllBusy,
    NoEligibleMember,
}

impl Cause {
    pub fn name(self) -> &'static str {
        match self {
            Cause::NoMembers => "no_members",
            Cause::BreakersOpen => "breakers_open",
            Cause::AllBusy => "all_busy",
            Cause::NoEligibleMember => "no_eligible_member",
        }
    }

    pub fn words(self) -> String {
        self.name().replace('_', " ")
    }
}

#[derive(Debug)]
pub struct Queue {
    pub id: QueueId,
    pub figures: QueueFigures,
    /// How long jobs have been waiting without progress.
    pub stalled: Duration,
}

impl Queue {
    /// Members that hold jobs get the group's `wait` to show progress, so long jobs are no problem.
    pub fn stuck(&self) -> Option<Cause> {
        let QueueFigures { in_flight, members, open_breakers, wait_nanos, .. } = self.figures;
        let patience = GRACE + Duration::from_nanos(if in_flight > 0 { wait_nanos } else { 0 });
        (self.stalled >= patience).then_some(match members {
            0 => Cause::NoMembers,
            _ if open_breakers >= members => Cause::BreakersOpen,
            _ if in_flight > 0 => Cause::AllBusy,
            _ => Cause::NoEligibleMember,
        })
    }

    pub fn state(&self) -> String {
        match self.stuck() {
            Some(cause) => format!("stuck: {}", cause.words()),
            None if self.figures.is_paused => "paused".to_owned(),
            None if self.figures.is_limited => "limited".to_owned(),
            None => "ok".to_owned(),
        }
    }

    fn candidate(&self) -> Candidate<'_, QueueId, 3> {
        let (stuck, depth) =
            (self.stuck().map_or(0, |_| self.stalled.as_millis() as u64), self.figures.depth());
        Candidate { key: &self.id, is_busy: depth > 0, measures: [stuck, depth, self.figures.oldest_nanos] }
    }

    /// Whether jobs still wait and nothing has moved. Gaining the first member or losing the last is a new
    /// situation, which gets its own time. A paused or limited queue is not expected to move.
    fn is_still_stalled(&self, now: &QueueFigures) -> bool {
        let before = &self.figures;
        before.waiting > 0
            && now.waiting > 0
            && !(before.is_paused || before.is_limited)
            && !(now.is_paused || now.is_limited)
            && before.progress == now.progress
            && (before.members == 0) == (now.members == 0)
    }
}

/// The reports of a survey in progress.
#[derive(Debug, Default)]
pub struct Census {
    pub mqtt_queues: Vec<(MqttQueueOwner, u64)>,
    queues: BTreeMap<QueueId, QueueFigures>,
    pub tasks: Vec<TaskReport>,
    pub streams: Vec<SizeReport>,
    pub consumers: Vec<LagReport>,
    /// The server's limits on memory streams and on file streams.
    pub stored_bytes_max: [Option<u64>; 2],
    pub(super) stopped_schedules: u64,
}

impl Census {
    pub fn add(&mut self, report: QueueReport, name_of_account: impl Fn(u16) -> String) {
        let QueueReport { account, name, is_durable, figures } = report;
        let account = match account {
            QueueAccount::Number(number) => name_of_account(number),
            QueueAccount::Name(name) => name,
        };
        self.queues.entry(QueueId::new(account, name, is_durable)).or_default().add(&figures);
    }
}

/// A client's name as the value of a label.
pub fn label(name: &str) -> String {
    let shown = text::line(name);
    if shown == name { shown } else { shown + &suffix(name) }
}

/// Tells apart names that are shown alike.
fn suffix(name: &str) -> String {
    let digest = Sha256::digest(name);
    format!("#{:08x}", u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]]))
}

#[derive(Debug)]
pub struct Survey {
    /// The longest of each account's nearly full MQTT queues, and the thousandths of their share in use.
    pub mqtt_queues: Vec<(MqttQueueOwner, u64)>,
    pub started: Instant,
    /// Ordered by id.
    pub queues: Vec<Queue>,
    pub stuck_count: usize,
    /// The tasks that have failed in the minute before, on any node.
    pub failed_tasks: u64,
    pub stopped_schedules: u64,
    featured: Selection<QueueId>,
}

impl Survey {
    pub fn new(census: Census, started: Instant, before: Option<&Survey>) -> Survey {
        let elapsed = before.map_or(Duration::ZERO, |before| started.duration_since(before.started));
        let mut earlier = before.into_iter().flat_map(|before| &before.queues).peekable();
        let queues = census.queues.into_iter().map(|(id, figures)| {
            while earlier.next_if(|old| old.id < id).is_some() {}
            let old = earlier.next_if(|old| old.id == id).filter(|old| old.is_still_stalled(&figures));
            Queue { id, figures, stalled: old.map_or(Duration::ZERO, |old| old.stalled + elapsed) }
        });
        let queues: Vec<Queue> = queues.collect();
        let stuck_count = queues.iter().filter(|queue| queue.stuck().is_some()).count();
        let stopped_schedules = census.stopped_schedules;
        let (first, candidates) = (Selection::default(), Vec::from_iter(queues.iter().map(Queue::candidate)));
        let featured =
            before.map_or(&first, |before| &before.featured).next(FEATURED_MAX, &candidates, started);
        Survey {
            started,
            stuck_count,
            failed_tasks: 0,
            mqtt_queues: Vec::new(),
            stopped_schedules,
            featured,
            queues,
        }
    }

    /// Up to [`FEATURED_MAX`] queues, which include those that most need attention.
    pub fn featured(&self) -> impl Iterator<Item = &Queue> {
        self.queues.iter().filter(|queue| self.featured.has(&queue.id))
    }

    pub fn has(&self, id: &QueueId) -> bool {
        self.queues.binary_search_by(|queue| queue.id.cmp(id)).is_ok()
    }
}

/// What this node knows of its own groups, and of those that other nodes lead.
#[derive(Debug, Default)]
pub struct Surveys {
    pub own: Option<Arc<Survey>>,
    pub others: Option<Arc<Survey>>,
}

impl Surveys {
    /// The rows that the table of queues shows as stuck.
    pub fn stuck(&self) -> impl Iterator<Item = (&Queue, Cause)> {
        let own = self.own.iter().filter(|own| own.stuck_count > 0).flat_map(|own| &own.queues);
        // This node may have become the leader since.
        let is_foreign = |queue: &&Queue| self.own.as_ref().is_none_or(|own| !own.has(&queue.id));
        let others = self.others.iter().flat_map(|others| &others.queues).filter(is_foreign);
        own.chain(others).filter_map(|queue| Some((queue, queue.stuck()?)))
    }

    /// The survey of other nodes counts those of the whole cluster.
    pub fn stopped_schedules(&self) -> u64 {
        self.own.iter().chain(&self.others).map(|survey| survey.stopped_schedules).max().unwrap_or(0)
    }
}
