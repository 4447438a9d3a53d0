//! One end of a session between a ledger and a feed: numbering, confirmations, flow control and liveness.
//! Times are monotonic, in nanoseconds.

use std::collections::VecDeque;

use crate::base::node::NodeId;
use crate::base::scheduler::earliest;
use crate::base::task_relay::{Batch, Body, JobEvent, Order, Relay, Report};
use crate::base::time::{MILLISECOND, SECOND};
use crate::context::turn::Turn;
use crate::stream::log::Log;

/// The sender pauses while this much is unconfirmed.
const WINDOW_BYTES: usize = 2 << 20;
const ITEM_BYTES: usize = 256;
/// What nobody waits for is sent within this time, so that it can join a later batch.
const LAZY_NANOS: u64 = 2 * MILLISECOND;
/// See [`next_period`].
const PERIOD_NANOS: u64 = 50 * MILLISECOND;
/// Up to this much may wait a whole period for its confirmation. More could fill the sender's window.
const SPARSE_BYTES_MAX: usize = 16 << 10;
/// A session ends if the other side does not answer a batch within this time.
const SILENCE_NANOS: u64 = 3 * SECOND / 2;

/// An order or a report. The default value is the ping.
pub trait Item: Default {
    /// The size of the job, result or error that the item carries.
    fn content_bytes(&self) -> usize;
}

impl Item for Order {
    fn content_bytes(&self) -> usize {
        if let Order::Add(job) = self { job.bytes() } else { 0 }
    }
}

impl Item for Report {
    fn content_bytes(&self) -> usize {
        let Report::Job(_, event) = self else { return 0 };
        match event {
            JobEvent::Stored(_) | JobEvent::Started { .. } | JobEvent::StartedAt { .. } => 0,
            JobEvent::AttemptFailed(failure) => failure.error.len() + failure.detail.len(),
            JobEvent::Completed(parts) | JobEvent::Failed(_, parts) => parts.bytes(),
            JobEvent::Suspended(parts) => parts.0.bytes() + parts.1.bytes(),
        }
    }
}

#[derive(Debug)]
struct Received<T> {
    number: u64,
    done: u64,
    items: VecDeque<T>,
}

#[derive(Debug)]
pub struct Session<In, Out> {
    id: u64,
    via: Option<NodeId>,
    inbox: VecDeque<Received<In>>,
    /// The number of the last batch that has arrived.
    received: u64,
    /// The batches that were carried out, each with the proposal number of its last command.
    committing: VecDeque<(u64, u64)>,
    done: u64,
    /// Confirmations are sent without delay up to this batch.
    prompt_until: u64,
    /// What has arrived since the other side was last told that all is done.
    owed_bytes: usize,
    outbox: Vec<Out>,
    outbox_bytes: usize,
    sent: u64,
    /// The size of each batch that the other side has not confirmed.
    unconfirmed: VecDeque<usize>,
    unconfirmed_bytes: usize,
    send_at: Option<u64>,
    ping_at: u64,
    expects_by: Option<u64>,
}

/// Queues a message for the engine, which passes it on after the stream's turn.
pub fn post(capability: &str, session: u64, via: Option<NodeId>, body: Body, turn: &mut Turn<'_>) {
    let from = turn.common.network.node;
    turn.common.relays.push(Relay { capability: capability.into(), session, from, via, body });
    turn.budget.charge(16);
}

/// The node through which to make an attempt. While a node is unreachable, every second attempt takes a
/// detour.
pub fn detour(attempt: u64, turn: &Turn<'_>) -> Option<NodeId> {
    let network = &turn.common.network;
    let peers = network.reachable_peers();
    let is_wanted = attempt % 2 == 1 && !peers.is_empty() && peers.len() + 1 < network.view.nodes.len();
    is_wanted.then(|| peers[(attempt / 2) as usize % peers.len()])
}

/// All sessions ping at the same time, so that an idle shard wakes only once.
pub fn next_second(now: u64) -> u64 {
    (now / SECOND + 1) * SECOND
}

/// When a queue does the work that nobody waits for: it confirms batches, removes finished jobs and logs its
/// progress. With many queues, each turn finds the processor's caches cold, so these share one turn and one
/// log entry.
pub fn next_period(now: u64) -> u64 {
    (now / PERIOD_NANOS + 1) * PERIOD_NANOS
}

impl<In: Item, Out: Item> Session<In, Out> {
    pub fn new(id: u64, via: Option<NodeId>, now: u64) -> Self {
        Session {
            id,
            via,
            inbox: VecDeque::new(),
            received: 0,
            committing: VecDeque::new(),
            done: 0,
            prompt_until: 0,
            owed_bytes: 0,
            outbox: Vec::new(),
            outbox_bytes: 0,
            sent: 0,
            unconfirmed: VecDeque::new(),
            unconfirmed_bytes: 0,
            send_at: None,
            ping_at: next_second(now),
            expects_by: Some(now + SILENCE_NANOS),
        }
    }

    pub fn id(&self) -> u64 {
        self.id
    }

    /// What the other side may have to hold for this one, which stands in for what this one holds.
    pub fn bytes(&self) -> usize {
        self.outbox_bytes + self.unconfirmed_bytes
    }

    pub fn has_room(&self) -> bool {
        self.bytes() < WINDOW_BYTES
    }

    pub fn is_answered(&self) -> bool {
        self.received > 0
    }

    pub fn is_committing(&self) -> bool {
        !self.committing.is_empty()
    }

    pub fn is_silent(&self, now: u64) -> bool {
        self.expects_by.is_some_and(|due| due <= now)
    }

    /// Whether the other side has committed this batch, and all that it has sent before is carried out.
    pub fn is_confirmed(&self, batch: u64) -> bool {
        batch <= self.sent - self.unconfirmed.len() as u64
    }

    /// Queues an item with this much content. Returns the number of its batch.
    pub fn push_lazily(&mut self, item: Out, bytes: usize, now: u64) -> u64 {
        self.outbox.push(item);
        self.outbox_bytes += ITEM_BYTES + bytes;
        self.send_by(now + LAZY_NANOS);
        self.sent + 1
    }

    fn send_by(&mut self, due: u64) {
        self.send_at = earliest([self.send_at, Some(due)]);
    }

    /// When to answer batches for whose confirmation nobody waits.
    fn answer_at(&self, now: u64) -> u64 {
        if self.owed_bytes > SPARSE_BYTES_MAX { now + LAZY_NANOS } else { next_period(now) }
    }

    /// Like [`Session::push_lazily`], for an item that is sent in this turn.
    pub fn push(&mut self, item: Out, bytes: usize) -> u64 {
        self.send_at = Some(0);
        self.push_lazily(item, bytes, 0)
    }

    /// Returns false if a batch is missing, which ends the session.
    pub fn receive(&mut self, Batch { number, done, items }: Batch<In>, now: u64) -> bool {
        if number != self.received + u64::from(!items.is_empty()) || done > self.sent {
            return false;
        }
        if !items.is_empty() {
            self.owed_bytes += items.iter().map(|item| ITEM_BYTES + item.content_bytes()).sum::<usize>();
            self.send_by(self.answer_at(now));
        }
        self.received = number;
        self.expects_by = None;
        self.inbox.push_back(Received { number, done, items: items.into() });
        true
    }

    /// Takes the next item. The commands for all earlier ones must be proposed.
    pub fn pop(&mut self, log: &Log) -> Option<In> {
        loop {
            if let Some(item) = self.inbox.front_mut()?.items.pop_front() {
                return Some(item);
            }
            let Received { number, done, .. } = self.inbox.pop_front()?;
            if number > self.committing.back().map_or(self.done, |&(last, _)| last) {
                self.committing.push_back((number, log.proposed));
            }
            while !self.is_confirmed(done) {
                self.unconfirmed_bytes -= self.unconfirmed.pop_front().expect("the batch was sent");
            }
        }
    }

    /// Returns the item that was just taken, because it has to wait.
    pub fn put_back(&mut self, item: In) {
        self.inbox[0].items.push_front(item);
    }

    /// The other side waits for the confirmation of what has arrived.
    pub fn confirm_promptly(&mut self) {
        self.prompt_until = self.received;
    }

    /// Confirms the batches whose commands are applied.
    pub fn confirm(&mut self, log: &Log, now: u64) {
        while let Some(&(number, command)) = self.committing.front()
            && log.has_applied(command)
        {
            self.committing.pop_front();
            self.done = number;
            self.send_by(if number <= self.prompt_until { 0 } else { self.answer_at(now) });
        }
    }

    /// Sends the batch that is due, and pings while the session `is_needed`. Returns when to call this again.
    pub fn send(
        &mut self,
        capability: &str,
        is_needed: bool,
        wrap: fn(Batch<Out>) -> Body,
        turn: &mut Turn<'_>,
    ) -> Option<u64> {
        let now = turn.clock.now;
        if self.ping_at <= now && (is_needed || !self.unconfirmed.is_empty()) {
            self.push(Out::default(), 0);
        }
        let is_large = self.outbox_bytes > WINDOW_BYTES / 8;
        if self.send_at.take_if(|due| *due <= now || is_large).is_some() {
            if !self.outbox.is_empty() {
                self.sent += 1;
                self.unconfirmed_bytes += self.outbox_bytes;
                self.unconfirmed.push_back(std::mem::take(&mut self.outbox_bytes));
                self.expects_by.get_or_insert(now + SILENCE_NANOS);
                self.ping_at = next_second(now);
            }
            if self.done == self.received {
                self.owed_bytes = 0;
            }
            let batch = Batch { number: self.sent, done: self.done, items: std::mem::take(&mut self.outbox) };
            post(capability, self.id, self.via, wrap(batch), turn);
        }
        let pings = is_needed || !self.unconfirmed.is_empty();
        earliest([self.send_at, self.expects_by, pings.then_some(self.ping_at)])
    }

    pub fn check(&self) {
        assert_eq!(self.unconfirmed_bytes, self.unconfirmed.iter().sum::<usize>(), "unconfirmed bytes");
        assert!(self.done <= self.received, "only received batches are confirmed");
        assert!(self.outbox.is_empty() || self.send_at.is_some(), "queued items are due");
    }
}
