//! Commands for all shards (reload, shutdown), admin queries, and the little state that shards share.

use super::interactivity::Interactivity;
use super::loads::ShardLoads;
use crate::config::Links;
use crate::io::transport::dial::DialResult;
use ringbolt_shard::DeadLetterReport;
use ringbolt_shard::auth::Access;
use ringbolt_shard::cluster::{ClusterStatus, LinkReport};
use ringbolt_shard::internal::{QueueCursor, StreamAccountReport};
use ringbolt_shard::limits::Limits;
use ringbolt_shard::monitoring::closed_connections::ClosedTotals;
use ringbolt_shard::monitoring::connections::{AgentCursor, AgentPage, ConnectionReport, PatternReport};
use ringbolt_shard::monitoring::queues::QueueReport;
use ringbolt_shard::{ConnectionId, DeadLettersDone, ShardId};
use ringbolt_streams::{LeaderReports, ReplicaCursor, ReplicaPage, ReplicaQuery};
use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

#[derive(Debug, Default)]
pub struct Commands {
    /// Refuse new work, finish, then stop.
    pub drain: AtomicBool,
    /// Ask clients to reconnect elsewhere, close them gradually, then stop.
    pub lame_duck: AtomicBool,
    /// Stop now.
    pub stop: AtomicBool,
    /// The latest settings, and how often they have changed.
    changed: Mutex<Option<Arc<ReloadedSettings>>>,
    changes: AtomicU64,
    /// The latest link settings, if the server has links.
    links: Mutex<Option<Arc<Links>>>,
    /// Pending queries, and how many were ever submitted.
    queries: Mutex<Vec<(ShardId, ShardQuery)>>,
    query_count: AtomicU64,
    nats_clients: NatsClients,
    interactivity: Interactivity,
    loads: ShardLoads,
}

/// The NATS clients of all shards, as tickets in order of arrival. A shard takes the lock when a client
/// connects or disconnects, and while there are too many.
#[derive(Debug, Default)]
pub struct NatsClients {
    tickets: Mutex<BTreeSet<NonZeroU64>>,
    count: AtomicUsize,
}

/// The settings that shards apply on a reload.
#[derive(Clone, Debug)]
pub struct ReloadedSettings {
    pub access: Access,
    pub limits: Limits,
}

/// One shard's view of [`Commands`]. It tracks what the shard has already applied.
#[derive(Default, Debug)]
pub struct CommandReceiver {
    shared: Arc<Commands>,
    draining: bool,
    lame_duck: bool,
    changes: u64,
    query_count: u64,
}

/// A message for one shard. Admin queries have a reply channel.
#[derive(Debug)]
pub enum ShardQuery {
    /// An event that has no answer.
    Link(ringbolt_shard::cluster::LinkEvent),
    /// A page of connections, and the cursor of the next page.
    Connections {
        from_slot: u32,
        max: usize,
        answer: Sender<(Vec<ConnectionReport>, Option<u32>)>,
    },
    /// A page of recently closed connections, and the cursor of the next page.
    Closed {
        from: u64,
        max: usize,
        answer: Sender<(Vec<ConnectionReport>, Option<u64>)>,
    },
    /// A page of routes and leaf connections, and the cursor of the next page.
    Links {
        from_slot: u32,
        max: usize,
        interest_max: usize,
        answer: Sender<(Vec<LinkReport>, Option<u32>)>,
    },
    Cluster {
        answer: Sender<ClusterStatus>,
    },
    /// A page of the registry, which shard 0 holds.
    Agents {
        from: AgentCursor,
        max: usize,
        answer: Sender<AgentPage>,
    },
    /// A page of ack groups, and the cursor of the next page.
    Queues {
        from: QueueCursor,
        answer: Sender<(Vec<QueueReport>, Option<QueueCursor>)>,
    },
    /// A page of the figures that only the leaders of streams have, and the cursor of the next page.
    Led {
        from: ReplicaCursor,
        answer: Sender<(LeaderReports, Option<ReplicaCursor>)>,
    },
    /// The result of a dial that the shard asked for.
    Dialled {
        ticket: u64,
        result: DialResult,
    },
    /// The traffic of closed connections, by account.
    Past {
        answer: Sender<Vec<(String, ClosedTotals)>>,
    },
    /// The subscriptions in `max` slots, and the cursor of the next page. `of` filters by connection and must
    /// be sorted.
    Patterns {
        of: Option<Arc<[ConnectionId]>>,
        from: usize,
        max: usize,
        answer: Sender<(Vec<PatternReport>, Option<usize>)>,
    },
    /// A JetStream API request in an account.
    Streams {
        account: String,
        subject: String,
        payload: Vec<u8>,
        answer: Sender<Vec<u8>>,
    },
    /// Those of the named accounts that have JetStream.
    StreamAccounts {
        names: Vec<String>,
        answer: Sender<Vec<StreamAccountReport>>,
    },
    /// A page of the streams and replicas that the shard stores.
    Replicas {
        query: Arc<ReplicaQuery>,
        from: ReplicaCursor,
        answer: Sender<ReplicaPage>,
    },
    /// A page of dead letters.
    Letters {
        from: u64,
        max: usize,
        contents: bool,
        answer: Sender<Vec<DeadLetterReport>>,
    },
    /// Republishes as many dead letters as fit in a turn.
    Replay {
        numbers: RangeInclusive<u64>,
        answer: Sender<DeadLettersDone>,
    },
    /// Deletes as many dead letters as fit in a turn.
    Purge {
        numbers: RangeInclusive<u64>,
        answer: Sender<DeadLettersDone>,
    },
}

impl NatsClients {
    fn tickets(&self) -> MutexGuard<'_, BTreeSet<NonZeroU64>> {
        self.tickets.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the next ticket, unless `max` are in use.
    pub fn acquire(&self, max: usize) -> Option<NonZeroU64> {
        let mut tickets = self.tickets();
        let next = tickets.last().map_or(NonZeroU64::MIN, |last| last.saturating_add(1));
        let entered = tickets.len() < max && tickets.insert(next);
        self.count.store(tickets.len(), Ordering::Relaxed);
        entered.then_some(next)
    }

    pub fn leave(&self, ticket: NonZeroU64) {
        let mut tickets = self.tickets();
        tickets.remove(&ticket);
        self.count.store(tickets.len(), Ordering::Relaxed);
    }

    /// The oldest ticket that is over the limit.
    pub fn excess(&self, max: usize) -> Option<NonZeroU64> {
        if self.count.load(Ordering::Relaxed) <= max {
            return None;
        }
        let tickets = self.tickets();
        let excess = tickets.len().checked_sub(max + 1)?;
        tickets.iter().nth_back(excess).copied()
    }
}

impl Commands {
    pub fn change(&self, changed: ReloadedSettings) {
        *self.changed.lock().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(changed));
        self.changes.fetch_add(1, Ordering::Release);
    }

    /// Shards apply these when they start, and with each [`Commands::change`].
    pub fn set_links(&self, links: Links) {
        *self.links.lock().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(links));
    }

    pub fn links(&self) -> Option<Arc<Links>> {
        self.links.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Queues a query. The caller must wake the shard.
    pub fn query(&self, shard: ShardId, query: ShardQuery) {
        self.queries.lock().unwrap_or_else(PoisonError::into_inner).push((shard, query));
        self.query_count.fetch_add(1, Ordering::Release);
    }
}

impl CommandReceiver {
    pub fn new(shared: Arc<Commands>) -> CommandReceiver {
        CommandReceiver { shared, ..CommandReceiver::default() }
    }

    #[inline]
    pub fn has_pending(&self) -> bool {
        self.must_stop()
            || (self.shared.drain.load(Ordering::Relaxed) && !self.draining)
            || (self.shared.lame_duck.load(Ordering::Relaxed) && !self.lame_duck)
            || self.shared.changes.load(Ordering::Relaxed) != self.changes
            || self.shared.query_count.load(Ordering::Relaxed) != self.query_count
    }

    #[inline]
    pub fn must_stop(&self) -> bool {
        self.shared.stop.load(Ordering::Relaxed)
    }

    /// The latest settings, if they changed since the last call.
    pub fn take_settings(&mut self) -> Option<Arc<ReloadedSettings>> {
        let changes = self.shared.changes.load(Ordering::Acquire);
        if std::mem::replace(&mut self.changes, changes) == changes {
            return None;
        }
        self.shared.changed.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn links(&self) -> Option<Arc<Links>> {
        self.shared.links()
    }

    pub fn take_queries(&mut self, own: ShardId) -> Vec<ShardQuery> {
        let count = self.shared.query_count.load(Ordering::Acquire);
        if std::mem::replace(&mut self.query_count, count) == count {
            return Vec::new();
        }
        let mut queries = self.shared.queries.lock().unwrap_or_else(PoisonError::into_inner);
        queries.extract_if(.., |(shard, _)| *shard == own).map(|(_, query)| query).collect()
    }

    /// Returns true once, after lame duck mode was requested.
    pub fn take_lame_duck(&mut self) -> bool {
        self.shared.lame_duck.load(Ordering::Relaxed) && !std::mem::replace(&mut self.lame_duck, true)
    }

    /// Returns true once, after a drain was requested.
    pub fn take_drain(&mut self) -> bool {
        self.shared.drain.load(Ordering::Relaxed) && !std::mem::replace(&mut self.draining, true)
    }

    pub fn is_draining(&self) -> bool {
        self.draining
    }

    pub fn is_shutting_down(&self) -> bool {
        self.lame_duck || self.draining
    }

    pub fn nats_clients(&self) -> &NatsClients {
        &self.shared.nats_clients
    }

    pub fn loads(&self) -> &ShardLoads {
        &self.shared.loads
    }

    #[inline]
    pub fn interactivity(&self) -> &Interactivity {
        &self.shared.interactivity
    }
}
