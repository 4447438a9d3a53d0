//! The state that all clients of a shard act on. Clients call the bus; the bus never calls a client.

mod ack_dispatch;
mod ack_hand_over;
mod ack_relocation;
mod advisories;
mod bulk_write;
mod dead_letters;
pub mod fan_out;
mod fan_out_queue;
mod large_fan_out;
pub mod mesh_input;
mod publish;
pub mod rate_limit_buckets;
mod requests;
pub mod sinks;
pub mod stream_hooks;
pub mod subscriptions;
pub mod system_requests;

use crate::accounts::Accounts;
use crate::auth::Access;
use crate::base::close_reason::CloseReason;
use crate::base::ids::{ConnectionId, HashSeed, Nanos, ShardId};
use crate::base::timestamp;
use crate::budget::memory_accounting::MemoryKind;
use crate::control::ConnectionEvent;
use crate::event::Close;
use crate::event::follow_up::FollowUp;
use crate::event::incident_log::IncidentLog;
use crate::event::turn::Turn;
use crate::limits::{Limits, UNADMITTED_BYTES_MAX};
use crate::metrics::{Counter, Counters};
use crate::monitoring::incidents::{self, SlowConsumerCause};
use fan_out_queue::FanOutQueue;
use rate_limit_buckets::Buckets;
use requests::Requests;
use serde::{Deserialize, Serialize};
use sinks::Sinks;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use stream_hooks::StreamHooks;

/// Limit on protocol replies, over all connections, that wait for other shards.
pub const WAITING_ANSWERS_MAX: usize = 1 << 16;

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
    pub wide: FanOutQueue,
    pub outlets: Sinks,
    /// The shard is shutting down and refuses new work.
    pub draining: bool,
    /// The drain deadline is near: publishers no longer wait for slow consumers or for memory.
    pub hurries: bool,
    /// The last subject checked does not accept runs.
    pub refuses_runs: bool,
    pub incidents: IncidentLog,
    /// Expiry times of grants, in Unix nanoseconds.
    pub expiries: BTreeSet<(u64, ConnectionId)>,
    pub buckets: Buckets,
    /// Subject numbers held by all connections.
    pub interned_subjects: u64,
    /// Bytes buffered for unauthenticated clients.
    pub unadmitted_bytes: usize,
    /// Set if streams are enabled.
    pub for_streams: Option<StreamHooks>,
}

impl Bus {
    pub fn new(
        own: ShardId,
        limits: Rc<Limits>,
        access: &Access,
        identity: ServerIdentity,
        seed: HashSeed,
    ) -> Bus {
        Bus {
            accounts: Accounts::new(access, identity.reply_key, seed, &limits),
            requests: Requests::new(seed),
            wide: FanOutQueue::default(),
            outlets: Sinks::new(own, limits, seed),
            identity,
            draining: false,
            hurries: false,
            refuses_runs: false,
            incidents: IncidentLog::default(),
            expiries: BTreeSet::new(),
            buckets: Buckets::default(),
            interned_subjects: 0,
            unadmitted_bytes: 0,
            for_streams: None,
        }
    }

    pub fn limits(&self) -> &Limits {
        &self.outlets.limits
    }

    /// Memory held on behalf of clients.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        let Sinks { delivery, work, ledger, .. } = &self.outlets;
        delivery.memory_bytes() + work.bytes() + ledger.total()
    }

    /// Updates the memory pressure level, which starts or stops shedding lanes.
    #[inline]
    pub fn look_at_memory(&mut self, turn: &mut Turn<'_>) {
        self.outlets.delivery.look_at_outboxes();
        let bytes = self.memory_bytes();
        if self.outlets.delivery.emergency.turns_at(bytes) {
            self.turn_emergency(bytes, turn);
        }
    }

    /// Whether timer work is left over from an earlier turn.
    #[inline]
    pub fn is_behind(&self) -> bool {
        self.outlets.work.is_behind()
            || self.requests.is_behind()
            || !self.outlets.delivery.expiring.is_empty()
            || self.has_letters_to_publish()
    }

    /// Continues the leftover timer work.
    pub fn catch_up(&mut self, turn: &mut Turn<'_>) {
        if self.has_letters_to_publish() {
            self.publish_letters(usize::MAX, turn);
        }
        if self.outlets.work.is_behind() {
            self.outlets.do_what_is_due(turn);
        }
        if self.requests.is_behind() {
            self.requests.pass_time(turn);
        }
        self.outlets.expire_further(turn);
    }

    /// The budget for one increment of work that spans turns.
    pub fn piece_steps(&self) -> i64 {
        self.outlets.delivery.turns.of_bulk(self.limits().piece_steps as usize) as i64
    }

    /// Accounts for memory that grows slowly and has its own limits.
    pub fn weigh_others(&mut self, closed_bytes: usize) {
        let subjects = self.accounts.spaces().map(|space| space.subjects.bytes()).sum::<usize>();
        let work = &self.outlets.work;
        let bytes = work.other_bytes() + work.groups_bytes() + self.requests.bytes() + subjects;
        let bytes = bytes + closed_bytes;
        self.outlets.ledger.set(MemoryKind::Others, bytes);
    }

    /// Whether the limit on replies that wait for other shards is reached.
    pub fn has_no_room_for_answers(&self) -> bool {
        self.outlets.mesh.interest.waiting() >= WAITING_ANSWERS_MAX
    }

    /// Sends a reply after the client's pending ones. A reply that confirms earlier subscriptions waits until
    /// they are active on all shards.
    pub fn answer_in_order(
        &mut self,
        id: ConnectionId,
        answer: Cow<'static, [u8]>,
        promises: bool,
        turn: &mut Turn<'_>,
    ) {
        let interest = &self.outlets.mesh.interest;
        let (in_force, full) = (interest.is_in_force(), self.has_no_room_for_answers());
        let Some(receiver) = self.outlets.delivery.receivers.get(id) else { return };
        if receiver.answers.is_empty() && (in_force || !promises) {
            return self.outlets.delivery.send_words(id, &answer, turn);
        }
        if full {
            // The protocol has no error for this, so treat the client as one that does not read its replies.
            return self.outlets.delivery.cut(id, SlowConsumerCause::Answers, turn);
        }
        self.hold_answer(id, answer);
    }

    /// Holds a reply until all shards have confirmed the interest announced so far.
    pub fn hold_answer(&mut self, id: ConnectionId, answer: Cow<'static, [u8]>) {
        let Some(receiver) = self.outlets.delivery.receivers.get_mut(id) else { return };
        assert!(self.outlets.mesh.interest.waiting() < WAITING_ANSWERS_MAX, "too many pending replies");
        receiver.answers.push(self.outlets.mesh.interest.hold(id), answer);
    }

    /// Sends the replies whose interest is now confirmed.
    pub fn release_answers(&mut self, turn: &mut Turn<'_>) {
        while let Some((sequence, id)) = self.outlets.mesh.interest.release() {
            let receiver = self.outlets.delivery.receivers.get_mut(id);
            let next = receiver.and_then(|own| own.answers.pop_of(sequence));
            if let Some(answer) = next {
                self.outlets.delivery.send_words(id, &answer, turn);
            }
        }
    }

    /// Sends all pending replies of a client that is closing.
    pub fn release_answers_of(&mut self, id: ConnectionId, turn: &mut Turn<'_>) {
        let Some(receiver) = self.outlets.delivery.receivers.get_mut(id) else { return };
        for answer in receiver.answers.take() {
            self.outlets.delivery.send_words(id, &answer, turn);
        }
    }

    /// Closes a connection after flushing its outbox. Further input and output are ignored.
    pub fn end(&mut self, id: ConnectionId, reason: CloseReason, turn: &mut Turn<'_>) {
        let Some(receiver) = self.outlets.delivery.receivers.get_mut(id) else { return };
        if std::mem::take(&mut receiver.open) {
            self.have_closed(id, Close::Flush, reason, turn);
        }
    }

    /// Closes a connection and discards its outbox.
    pub fn end_at_once(&mut self, id: ConnectionId, reason: CloseReason, turn: &mut Turn<'_>) {
        if self.outlets.delivery.take_out(id) {
            self.have_closed(id, Close::Now, reason, turn);
        }
    }

    /// Whether an audit log or a system account consumes connection events.
    pub fn is_observed(&self) -> bool {
        self.accounts.access().is_audited || self.accounts.access().system_account.is_some()
    }

    /// Emits a connection event if it has a consumer.
    #[cold]
    pub fn record(&self, id: ConnectionId, happening: ConnectionEvent, turn: &mut Turn<'_>) {
        if self.is_observed() {
            turn.outcomes.push(FollowUp::Happened(id, Box::new(happening)));
        }
    }

    /// The time and connection of the next grant to expire.
    #[inline]
    pub fn next_expiry(&self) -> Option<(Nanos, ConnectionId)> {
        self.expiries.first().map(|&(at, id)| (Nanos(at.saturating_sub(self.identity.unix_epoch_nanos)), id))
    }

    fn have_closed(&mut self, id: ConnectionId, how: Close, reason: CloseReason, turn: &mut Turn<'_>) {
        debug_assert!(!self.outlets.delivery.is_open(id), "the connection must be closed");
        if let Some((severity, words)) = incidents::ending(reason) {
            self.incidents.report(id, severity, true, || words.to_owned(), turn);
        }
        turn.outcomes.push(FollowUp::Leave(id, reason));
        turn.effects.close.push((id, how, reason));
    }

    pub fn refresh_gauges(&self, counters: &mut Counters) {
        let (delivery, work) = (&self.outlets.delivery, &self.outlets.work);
        counters.set(Counter::Connections, delivery.receivers.len() as u64);
        counters.set(Counter::Subscriptions, delivery.subscriptions.len() as u64);
        counters.set(Counter::InternedSubjects, self.interned_subjects);
        let paused = delivery.paused_publishers() + u64::from(delivery.letters_wait());
        counters.set(Counter::PublishersPaused, paused);
        counters.set(Counter::SubscriptionsMade, delivery.subscriptions_made);
        if self.accounts.access().account_numbers() <= FEW_ACCOUNTS {
            self.count_subjects(counters);
        }
        counters.set(Counter::BufferPoolHits, delivery.pool.hits);
        counters.set(Counter::BufferPoolMisses, delivery.pool.misses);
        counters.set(Counter::BufferPoolFree, delivery.pool.free() as u64);
        let (kept, in_flight) = work.counts();
        counters.set(Counter::WorkMessages, kept);
        counters.set(Counter::WorkInFlight, in_flight);
        counters.set(Counter::WorkBytes, work.bounded_bytes() as u64);
        let (letters, bytes) = work.letters_kept();
        counters.set(Counter::DeadLettersKept, letters);
        counters.set(Counter::DeadLettersBytes, bytes);
        counters.set(Counter::RequestsWatched, self.requests.count() as u64);
        let ledger = &self.outlets.ledger;
        for (gauge, bytes) in [
            (Counter::OutboxQueuedBytes, delivery.outbox_bytes()),
            (Counter::OutboxBytes, delivery.memory_bytes()),
            (
                Counter::MemoryWork,
                work.bytes() + work.other_bytes() + work.groups_bytes() - work.interest_bytes(),
            ),
            (Counter::MemoryBegun, ledger.of(MemoryKind::Begun)),
            (Counter::MemoryDeferred, ledger.of(MemoryKind::Deferred) + ledger.of(MemoryKind::Wide)),
            (Counter::MemoryGathered, ledger.of(MemoryKind::Gathered)),
            (Counter::MemoryInterest, self.interest_taken()),
            (Counter::MemoryRequests, self.requests.bytes()),
            (Counter::MemoryConnections, ledger.of(MemoryKind::Connections)),
        ] {
            counters.set(gauge, bytes as u64);
        }
        counters.set(Counter::MessagesWaiting, ledger.uncalled() as u64);
        counters.set(Counter::EmergencyLevel, delivery.emergency.level() as u64);
        let (bytes, batches) = self.outlets.mesh.pending();
        counters.set(Counter::MeshPendingBytes, bytes as u64);
        counters.set(Counter::MeshDepthBatches, batches as u64);
    }

    /// Updates the gauges that are sums over all accounts.
    pub fn count_subjects(&self, counters: &mut Counters) {
        let (mut cached, mut hits, mut misses, mut receivers, mut widest) = (0, 0, 0, 0, 0);
        let (mut routes_bytes, mut bytes) = (0, 0);
        for subjects in self.accounts.spaces().map(|space| &space.subjects) {
            cached += subjects.len();
            hits += subjects.hits;
            misses += subjects.misses;
            receivers += subjects.receivers;
            widest = subjects.receivers_max.max(widest);
            routes_bytes += subjects.routes_bytes();
            bytes += subjects.bytes();
        }
        counters.set(Counter::SubjectsCached, cached as u64);
        counters.set(Counter::RouteCacheHits, hits);
        counters.set(Counter::RouteCacheMisses, misses);
        counters.set(Counter::RouteReceivers, receivers);
        counters.set(Counter::RouteReceiversMax, widest);
        counters.set(Counter::RoutesBytes, routes_bytes as u64);
        counters.set(Counter::MemorySubjects, bytes as u64);
    }

    /// Verifies the running totals and indexes by recounting.
    pub fn check(&self) {
        self.outlets.check();
        self.requests.check();
        assert_eq!(self.accounts.check(), self.interned_subjects, "pinned subjects");
        assert!(self.unadmitted_bytes <= UNADMITTED_BYTES_MAX, "unauthenticated input exceeds its limit");
        let receivers = &self.outlets.delivery.receivers;
        // Entries of replies that were sent early stay in the queue and are skipped when due.
        let mut held: BTreeMap<ConnectionId, Vec<u64>> = BTreeMap::new();
        for (sequence, id) in self.outlets.mesh.interest.held() {
            held.entry(id).or_default().push(sequence);
        }
        for receiver in receivers.iter().filter(|receiver| !receiver.answers.is_empty()) {
            let waits: Vec<u64> = receiver.answers.sequences().collect();
            assert_eq!(held.get(&receiver.id), Some(&waits), "pending replies");
        }
    }
}
