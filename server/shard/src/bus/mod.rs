//! The state that all clients of a shard act on. Clients call the bus; the bus never calls a client.

mod ack_capacity;
mod ack_dispatch;
mod ack_exchange;
mod ack_hand_over;
mod ack_relocation;
pub mod ack_results;
mod ack_sharing;
mod ack_transit;
mod advisories;
mod bulk_write;
mod dead_letters;
mod dealing;
pub mod durable_members;
pub mod fan_out;
mod fan_out_queue;
mod imports;
mod large_fan_out;
pub mod links;
pub mod mappings;
mod member_filters;
mod member_search;
pub mod mesh_input;
mod mesh_runs;
pub mod mqtt;
mod pending_traces;
mod permitted_shards;
pub mod private_answers;
mod publish;
mod pullers;
pub mod rate_limit_buckets;
mod registry;
mod replies;
mod requests;
pub mod runs;
pub mod sinks;
pub mod stream_blocks;
pub mod stream_hooks;
mod stream_inboxes;
mod submission_ages;
pub mod subscriptions;
pub mod system_requests;
pub(crate) mod task_guards;
pub mod tracing;

use crate::accounts::Accounts;
use crate::auth::{Access, User};
use crate::base::close_reason::CloseReason;
use crate::base::ids::{AccountId, ConnectionId, HashSeed, Nanos, ShardId};
use crate::base::timestamp;
use crate::budget::memory_accounting::MemoryKind;
use crate::control::ConnectionEvent;
use crate::event::Close;
use crate::event::follow_up::FollowUp;
use crate::event::incident_log::IncidentLog;
use crate::event::turn::Turn;
use crate::limits::{Limits, UNADMITTED_BYTES_MAX};
use crate::metrics::{Counter, Counters};
use crate::monitoring::incidents;
use crate::monitoring::sampling::SubjectTraffic;
use fan_out_queue::FanOutQueue;
use mqtt::state::Mqtt;
use pending_traces::Reports;
use rate_limit_buckets::Buckets;
use registry::state::Registry;
use requests::Requests;
use serde::{Deserialize, Serialize};
use sinks::Sinks;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use stream_hooks::StreamHooks;

/// With more accounts, subject gauges are updated once per second instead of before each sleep.
const FEW_ACCOUNTS: usize = 64;

/// What a shard tells its clients about the server.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ServerIdentity {
    pub server_id: String,
    pub server_name: String,
    pub version: String,
    /// The per-process secret that encrypts the reply subjects of imported services.
    pub reply_key: [u64; 4],
    /// The Unix time at which the shards' clock started.
    pub unix_epoch_nanos: u64,
    /// The host and port announced to NATS clients.
    pub nats: Option<(String, u16)>,
    /// The host and port announced to WebSocket clients.
    pub websocket: Option<(String, u16)>,
}

impl ServerIdentity {
    /// Formats a time as RFC 3339.
    pub fn time_text(&self, at: Nanos) -> String {
        timestamp::text(self.unix_epoch_nanos.saturating_add(at.0))
    }
}

#[derive(Debug)]
pub struct Bus {
    pub identity: ServerIdentity,
    pub accounts: Accounts,
    pub requests: Requests,
    /// Messages that are delivered incrementally.
    pub fan_outs: FanOutQueue,
    pub sinks: Sinks,
    /// The shard is shutting down and refuses new work.
    pub draining: bool,
    /// The drain deadline is near: publishers no longer wait for slow consumers or for memory.
    pub ignores_backpressure: bool,
    /// The last subject checked does not accept runs.
    refuses_runs: bool,
    pub traffic: SubjectTraffic,
    pub incidents: IncidentLog,
    /// Expiry times of grants, in Unix nanoseconds.
    pub expiries: BTreeSet<(u64, ConnectionId)>,
    pub buckets: Buckets,
    /// Subject numbers held by all connections.
    pub interned_subjects: u64,
    /// Bytes buffered for unauthenticated clients.
    pub unadmitted_bytes: usize,
    /// Set if streams are enabled.
    pub stream_hooks: Option<StreamHooks>,
    pub registry: Registry,
    pub mqtt: Mqtt,
    traces: Reports,
    /// While a mapped message is published, the subject that it came with.
    unmapped: Option<Vec<u8>>,
}

impl Bus {
    /// Finds the author of stored work: a will, a retained message or a schedule.
    pub fn find_user(&mut self, account: AccountId, name: &str, turn: &mut Turn<'_>) -> Option<&User> {
        let (user, steps) = self.accounts.find_user(account, name);
        turn.charge(steps);
        user
    }

    pub fn new(
        own: ShardId,
        limits: Rc<Limits>,
        access: &Access,
        identity: ServerIdentity,
        seed: HashSeed,
    ) -> Bus {
        let accounts = Accounts::new(access, identity.reply_key, seed, &limits);
        let mut sinks = Sinks::new(own, &identity.server_id, limits, seed);
        sinks.delivery.unix_epoch_nanos = identity.unix_epoch_nanos;
        sinks.has_logins = access.has_logins();
        Bus {
            accounts,
            requests: Requests::new(seed),
            fan_outs: FanOutQueue::default(),
            sinks,
            identity,
            draining: false,
            ignores_backpressure: false,
            refuses_runs: false,
            traffic: SubjectTraffic::new(seed),
            incidents: IncidentLog::default(),
            expiries: BTreeSet::new(),
            buckets: Buckets::default(),
            interned_subjects: 0,
            unadmitted_bytes: 0,
            stream_hooks: None,
            registry: Registry::default(),
            mqtt: Mqtt::default(),
            traces: Reports::default(),
            unmapped: None,
        }
    }

    pub fn limits(&self) -> &Limits {
        &self.sinks.limits
    }

    /// The number of connections that are not links.
    pub fn client_count(&self) -> usize {
        self.sinks.delivery.receivers.len() - self.sinks.links.connections.len()
    }

    /// Memory held on behalf of clients.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        let Sinks { delivery, ack_groups, memory, .. } = &self.sinks;
        delivery.memory_bytes() + ack_groups.bytes() + memory.total()
    }

    /// Updates the memory pressure level, which starts or stops shedding lanes.
    #[inline]
    pub fn update_memory_pressure(&mut self, turn: &mut Turn<'_>) {
        self.sinks.delivery.update_pool_mode();
        let bytes = self.memory_bytes();
        if self.sinks.delivery.pressure.needs_change(bytes) {
            self.change_pressure_level(bytes, turn);
        }
    }

    /// Whether timer work is left over from an earlier turn.
    #[inline]
    pub fn is_behind(&self) -> bool {
        self.sinks.ack_groups.is_behind()
            || self.requests.is_behind()
            || !self.sinks.delivery.expiring.is_empty()
            || self.has_dead_letters_to_publish()
    }

    /// Continues the leftover timer work.
    pub fn catch_up(&mut self, turn: &mut Turn<'_>) {
        if self.has_dead_letters_to_publish() {
            self.publish_dead_letters(usize::MAX, turn);
        }
        if self.sinks.ack_groups.is_behind() {
            self.sinks.run_due_work(turn);
        }
        if self.requests.is_behind() {
            self.requests.tick(turn);
            self.continue_calls(turn);
        }
        self.sinks.expire_further(turn);
    }

    /// The budget for one increment of work that spans turns.
    pub fn piece_steps(&self) -> i64 {
        self.sinks.delivery.turns.of_bulk(self.limits().piece_steps as usize) as i64
    }

    /// Accounts for memory that grows slowly and has its own limits.
    pub fn account_other_memory(&mut self, closed_bytes: usize) {
        let subjects = self.accounts.namespaces().map(|namespace| namespace.subjects.bytes()).sum::<usize>();
        let ack_groups = &self.sinks.ack_groups;
        let bytes = ack_groups.other_bytes() + ack_groups.groups_bytes() + self.requests.bytes() + subjects;
        let bytes = bytes + closed_bytes + self.sinks.links.bytes() + self.registry.bytes();
        let bytes = bytes + ack_groups.sharing.directory.bytes() + self.sinks.member_filters.bytes();
        self.sinks.memory.set(MemoryKind::Others, bytes + self.traces.bytes);
    }

    /// Sends the replies whose interest is now confirmed.
    pub fn release_replies(&mut self, turn: &mut Turn<'_>) {
        while let Some((sequence, id)) = self.sinks.mesh.interest.release() {
            let receiver = self.sinks.delivery.receivers.get_mut(id);
            let next = receiver.and_then(|own| own.answers.pop_of(sequence));
            match next.as_deref() {
                // See `Sinks::await_shards`.
                Some([]) => self.mqtt.ready.push_back((id, None)),
                Some(answer) => self.sinks.delivery.send_reply(id, answer, turn),
                None => {}
            }
        }
    }

    /// Closes a connection after flushing its outbox. Further input and output are ignored.
    pub fn end(&mut self, id: ConnectionId, reason: CloseReason, turn: &mut Turn<'_>) {
        let Some(receiver) = self.sinks.delivery.receivers.get_mut(id) else { return };
        if std::mem::take(&mut receiver.open) {
            self.request_close(id, Close::Flush, reason, turn);
        }
    }

    /// Closes a connection and discards its outbox.
    pub fn close_now(&mut self, id: ConnectionId, reason: CloseReason, turn: &mut Turn<'_>) {
        if self.sinks.delivery.discard_output(id) {
            self.request_close(id, Close::Now, reason, turn);
        }
    }

    /// Whether an audit log or a system account consumes connection events.
    pub fn is_observed(&self) -> bool {
        self.accounts.access().is_audited || self.accounts.access().system_account.is_some()
    }

    /// Emits a connection event if it has a consumer.
    #[cold]
    pub fn record(&self, id: ConnectionId, event: ConnectionEvent, turn: &mut Turn<'_>) {
        if self.is_observed() {
            turn.follow_ups.push(FollowUp::Happened(id, Box::new(event)));
        }
    }

    /// The time and connection of the next grant to expire.
    #[inline]
    pub fn next_expiry(&self) -> Option<(Nanos, ConnectionId)> {
        self.expiries.first().map(|&(at, id)| (Nanos(at.saturating_sub(self.identity.unix_epoch_nanos)), id))
    }

    fn request_close(&mut self, id: ConnectionId, how: Close, reason: CloseReason, turn: &mut Turn<'_>) {
        debug_assert!(!self.sinks.delivery.is_open(id), "the connection must be closed");
        if let Some((severity, words)) = incidents::ending(reason) {
            self.incidents.report(id, severity, true, || words.to_owned(), turn);
        }
        turn.follow_ups.push(FollowUp::Teardown(id, reason));
        turn.effects.close.push((id, how, reason));
    }

    pub fn refresh_gauges(&self, counters: &mut Counters) {
        let (delivery, ack_groups) = (&self.sinks.delivery, &self.sinks.ack_groups);
        counters.set(Counter::Connections, self.client_count() as u64);
        counters.set(Counter::MqttConnections, self.mqtt.connections);
        if self.sinks.links.is_enabled {
            self.sinks.links.refresh_gauges(counters);
            if self.sinks.own == 0 {
                self.sinks.links.refresh_remote_gauges(counters);
            }
        }
        counters.set(Counter::Subscriptions, delivery.subscriptions.len() as u64);
        counters.set(Counter::InternedSubjects, self.interned_subjects);
        let paused = delivery.paused_publishers() + u64::from(delivery.dead_letters_paused());
        counters.set(Counter::PublishersPaused, paused);
        counters.set(Counter::SubscriptionsMade, delivery.subscriptions_made);
        if self.accounts.access().account_numbers() <= FEW_ACCOUNTS {
            self.accounts.count_subjects(counters);
        }
        counters.set(Counter::BufferPoolHits, delivery.pool.hits);
        counters.set(Counter::BufferPoolMisses, delivery.pool.misses);
        counters.set(Counter::BufferPoolFree, delivery.pool.free() as u64);
        let (kept, in_flight) = ack_groups.counts();
        counters.set(Counter::WorkMessages, kept);
        counters.set(Counter::WorkInFlight, in_flight);
        counters.set(Counter::WorkBytes, ack_groups.bounded_bytes() as u64);
        counters.set(Counter::WorkBytesMax, self.sinks.limits.work_bytes_max as u64);
        let (letters, bytes) = ack_groups.dead_letters_stored();
        counters.set(Counter::DeadLettersKept, letters);
        counters.set(Counter::DeadLettersBytes, bytes);
        counters.set(Counter::RequestsWatched, self.requests.count() as u64);
        let memory = &self.sinks.memory;
        for (gauge, bytes) in [
            (Counter::OutboxQueuedBytes, delivery.outbox_bytes()),
            (Counter::OutboxBytes, delivery.memory_bytes()),
            (
                Counter::MemoryWork,
                ack_groups.bytes() + ack_groups.other_bytes() + ack_groups.groups_bytes()
                    - ack_groups.interest_bytes(),
            ),
            (Counter::MemoryBegun, memory.of(MemoryKind::Partial)),
            (Counter::MemoryDeferred, memory.of(MemoryKind::Deferred) + memory.of(MemoryKind::FanOuts)),
            (Counter::MemoryGathered, memory.of(MemoryKind::Reassembly)),
            (Counter::MemoryInterest, self.sinks.interest_taken()),
            (Counter::MemoryRequests, self.requests.bytes()),
            (Counter::MemoryConnections, memory.of(MemoryKind::Connections)),
        ] {
            counters.set(gauge, bytes as u64);
        }
        counters.set(Counter::MessagesWaiting, memory.waiter_count() as u64);
        counters.set(Counter::EmergencyLevel, delivery.pressure.level() as u64);
        let (bytes, batches) = self.sinks.mesh.pending();
        counters.set(Counter::MeshPendingBytes, bytes as u64);
        counters.set(Counter::MeshDepthBatches, batches as u64);
    }

    /// Verifies the running totals and indexes by recounting.
    pub fn check(&self) {
        self.sinks.check();
        self.requests.check();
        self.registry.check();
        self.traces.check();
        assert_eq!(self.accounts.check(), self.interned_subjects, "pinned subjects");
        assert!(self.unadmitted_bytes <= UNADMITTED_BYTES_MAX, "unauthenticated input exceeds its limit");
        let receivers = &self.sinks.delivery.receivers;
        // Entries of replies that were sent early stay in the queue and are skipped when due.
        let mut held: BTreeMap<ConnectionId, Vec<u64>> = BTreeMap::new();
        for (sequence, id) in self.sinks.mesh.interest.held() {
            held.entry(id).or_default().push(sequence);
        }
        for receiver in receivers.iter().filter(|receiver| !receiver.answers.is_empty()) {
            let waits: Vec<u64> = receiver.answers.sequences().collect();
            assert_eq!(held.get(&receiver.id), Some(&waits), "pending replies");
        }
    }
}
