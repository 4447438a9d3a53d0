//! The members of a durable group on all shards and nodes, their jobs, and the choice among them.

use std::collections::{BTreeMap, BTreeSet};

use compact_str::CompactString;
use slab::Slab;

use crate::base::balance::{Balance, Choice, Load};
use crate::base::breaker::{self, Breaker};
use crate::base::frame;
use crate::base::group_protocol::{MemberNotice, Presence};
use crate::base::node::NodeId;
use crate::base::scheduler::earliest;
use crate::base::time::MILLISECOND;
use crate::config::group_options::GroupOptions;
use crate::context::content::{Content, Response};
use crate::context::host::{Outgoing, Reach};
use crate::context::reply::{Client, Reply};
use crate::context::turn::Turn;

/// The free members that one choice compares. The window rotates through larger groups.
pub(super) const COMPARED_MAX: usize = 32;
/// The limit of a member without `prefetch`, which no group's jobs in flight exceed.
const HELD_MAX: u32 = 1 << 16;
/// How long a member is passed over when the way to it is congested.
const CONGESTED_NANOS: u64 = MILLISECOND;
const MEMBER_BYTES: usize = 1024;
const HOLD_BYTES: usize = 128;

/// A member's node and shard, and its number there.
pub type MemberId = (NodeId, u16, u64);

/// The node to which a client is connected.
pub fn node_of(client: Client, turn: &Turn<'_>) -> NodeId {
    client.ingress.map_or(turn.common.network.node, |ingress| ingress.node)
}

pub fn notify(inbox: &Reply, notice: &MemberNotice, account: &str, turn: &mut Turn<'_>) {
    let message = Outgoing { whole: &frame::encode(notice), ..Outgoing::default() };
    turn.send(inbox.within(account), message, Content::Response(Response::default()));
}

/// A delivery that occupies one of a member's slots.
#[derive(Clone, Copy, Debug)]
pub struct Hold {
    pub deliveries: u64,
    /// The number of the delivery in this tenure, or 0 if an earlier leader made it.
    pub serial: u64,
    /// The monotonic time of the delivery.
    pub since: u64,
    /// The job's timestamp, unless an earlier leader made the delivery.
    pub stored_at: Option<u64>,
    /// The Unix time of the delivery, which tells apart the runs of one attempt, or 0 if it is unknown.
    pub sent_at: u64,
    /// False if the job is known to have no result subject.
    pub may_want_outcome: bool,
}

/// The state of a member with the option `task`.
#[derive(Debug, Default)]
pub struct Worker {
    pub name: CompactString,
    /// The attempts that it has failed since its last success.
    pub failures_in_row: u64,
    /// The jobs that it may hold while its breaker is half-open.
    pub probe_slots: u32,
}

#[derive(Debug)]
pub struct Member {
    pub id: MemberId,
    pub inbox: Reply,
    /// The slot and generation of its connection.
    pub connection: (u32, u32),
    pub presence: Presence,
    /// Its own limit, which replaces the group's `prefetch`.
    pub slots: Option<u32>,
    /// `held` includes all that the member's shard has reported, so the free slots are known.
    pub is_listed: bool,
    /// Where its report continues, if the pages so far can list it.
    pub next_page: Option<u64>,
    /// `View::changes` of its node at the last report.
    pub node_changes: u64,
    /// The sweeps since its last report.
    pub silent_sweeps: u8,
    pub held: BTreeMap<u64, Hold>,
    /// The attempts of tasks that have ended, but whose handlers still take slots: the sequence and delivery
    /// count of each, with the monotonic time of the last sign of life.
    pub stopping: BTreeMap<(u64, u64), u64>,
    pub worker: Option<Worker>,
    pub load: Load,
    pub(super) breaker: Breaker,
    is_congested: bool,
    pub(super) free_slots: u32,
}

impl Member {
    /// Whether its node has restarted or become unreachable since its last report.
    pub fn is_cut_off(&self, turn: &Turn<'_>) -> bool {
        self.node_changes != turn.common.network.view.changes(self.id.0)
    }

    /// Whether its breaker is open or half-open.
    pub fn is_suspect(&self) -> bool {
        self.breaker.state() != breaker::State::Closed
    }
}

#[derive(Debug, Default)]
pub struct Members {
    pub options: GroupOptions,
    pub all: Slab<Member>,
    by_id: BTreeMap<MemberId, usize>,
    /// The member that has each job's current delivery.
    pub holders: BTreeMap<u64, usize>,
    /// The sequence and member of each *stray*: a delivery that a member holds, but that the consumer does
    /// not count as current. An earlier leader has made it without logging it, or the member was given up.
    strays: BTreeSet<(u64, usize)>,
    /// The member of each entry in [`Member::stopping`], and the monotonic time of that delivery.
    pub(super) stopping: BTreeMap<(u64, u64), (usize, u64)>,
    /// The members that have free slots, and the sum of those slots.
    pub(super) available: BTreeSet<usize>,
    pub free_slots: u64,
    /// The jobs whose handlers have changed, once [`Members::watch`] was called.
    pub changed: Option<Vec<u64>>,
    /// The member with which the next choice starts.
    cursor: usize,
    /// The members that are passed over until `congested_until`.
    congested: Vec<usize>,
    congested_until: u64,
    /// The end of each open breaker, with its member.
    pub open_breakers: BTreeSet<(u64, usize)>,
}

impl Members {
    pub fn bytes(&self) -> usize {
        self.all.len() * MEMBER_BYTES + self.handlers() * HOLD_BYTES
    }

    /// The slots that are taken.
    pub fn handlers(&self) -> usize {
        self.holders.len() + self.strays.len() + self.stopping.len()
    }

    pub fn handlers_of(&self, sequence: u64) -> u64 {
        let stopping = self.stopping.range((sequence, 0)..=(sequence, u64::MAX)).count();
        u64::from(self.holders.contains_key(&sequence)) + (self.strays_of(sequence).count() + stopping) as u64
    }

    /// Starts to collect [`Members::changed`], with the pending jobs and the strays.
    pub fn watch(&mut self, pending: impl Iterator<Item = u64>) {
        self.changed = Some(pending.chain(self.strays.iter().map(|&(sequence, _)| sequence)).collect());
    }

    pub fn note_change(&mut self, sequence: u64) {
        if let Some(changed) = self.changed.as_mut().filter(|changed| changed.last() != Some(&sequence)) {
            changed.push(sequence);
        }
    }

    pub fn find(&self, id: MemberId) -> Option<usize> {
        self.by_id.get(&id).copied()
    }

    /// Adds a member that takes no jobs until it is listed.
    pub fn insert(&mut self, id: MemberId, inbox: Reply, connection: (u32, u32)) -> usize {
        let key = self.all.insert(Member {
            id,
            inbox,
            connection,
            presence: Presence::Unsubscribed,
            slots: None,
            is_listed: false,
            next_page: None,
            node_changes: 0,
            silent_sweeps: 0,
            held: BTreeMap::new(),
            stopping: BTreeMap::new(),
            worker: None,
            load: Load::default(),
            breaker: Breaker::default(),
            is_congested: false,
            free_slots: 0,
        });
        self.by_id.insert(id, key);
        key
    }

    /// Removes a member that holds nothing.
    pub fn remove(&mut self, key: usize) {
        self.forget_silent_stops(key, u64::MAX);
        self.change(key, |member| member.is_listed = false);
        let member = self.all.remove(key);
        debug_assert!(member.held.is_empty(), "the member's jobs were released");
        self.by_id.remove(&member.id);
        if let breaker::State::Open(until) = member.breaker.state() {
            self.open_breakers.remove(&(until, key));
        }
    }

    /// Changes a member, and counts its free slots again.
    pub fn change<R>(&mut self, key: usize, change: impl FnOnce(&mut Member) -> R) -> R {
        let member = &mut self.all[key];
        let result = change(member);
        let takes_jobs = member.is_listed && member.presence == Presence::Ready && !member.is_congested;
        let slots = member.slots.or(self.options.prefetch).unwrap_or(HELD_MAX);
        let slots = match (&member.worker, member.breaker.state()) {
            (Some(worker), breaker::State::HalfOpen) => slots.min(worker.probe_slots.max(1)),
            _ => member.breaker.admits(slots),
        };
        member.load.outstanding = (member.held.len() + member.stopping.len()) as u32;
        let free_slots = if takes_jobs { slots.saturating_sub(member.load.outstanding) } else { 0 };
        let before = std::mem::replace(&mut member.free_slots, free_slots);
        self.free_slots = self.free_slots + u64::from(free_slots) - u64::from(before);
        match (before, free_slots) {
            (0, 1..) => _ = self.available.insert(key),
            (1.., 0) => _ = self.available.remove(&key),
            _ => {}
        }
        result
    }

    pub fn configure(&mut self, options: GroupOptions) {
        let keeps_breakers = options.breaker;
        self.options = options;
        if !keeps_breakers {
            self.open_breakers.clear();
        }
        for key in self.by_id.values().copied().collect::<Vec<usize>>() {
            self.change(key, |member| {
                if !keeps_breakers {
                    member.breaker = Breaker::default();
                }
            });
        }
    }

    /// Records that a member holds the current delivery of a job that has no other holder.
    pub fn assign(&mut self, key: usize, sequence: u64, hold: Hold) {
        self.note_change(sequence);
        self.strays.remove(&(sequence, key));
        let before = self.holders.insert(sequence, key);
        debug_assert!(before.is_none(), "a job has one holder");
        self.change(key, |member| member.held.insert(sequence, hold));
    }

    /// Frees the slot of a job's current delivery. Returns its member and the delivery.
    pub fn release(&mut self, sequence: u64) -> Option<(usize, Hold)> {
        self.note_change(sequence);
        let key = self.holders.remove(&sequence)?;
        Some((key, self.change(key, |member| member.held.remove(&sequence))?))
    }

    pub fn add_stray(&mut self, key: usize, sequence: u64, hold: Hold) {
        self.note_change(sequence);
        self.strays.insert((sequence, key));
        self.change(key, |member| member.held.insert(sequence, hold));
    }

    /// Turns a job's current delivery into a stray.
    pub fn demote(&mut self, sequence: u64) {
        if let Some(key) = self.holders.remove(&sequence) {
            self.strays.insert((sequence, key));
        }
    }

    /// Frees the slot of a stray. Returns false if the member has the job's current delivery instead.
    pub fn release_stray(&mut self, key: usize, sequence: u64) -> bool {
        let is_stray = self.strays.remove(&(sequence, key));
        if is_stray {
            self.note_change(sequence);
            self.change(key, |member| member.held.remove(&sequence));
        }
        is_stray
    }

    /// The members that hold strays of a job.
    pub fn strays_of(&self, sequence: u64) -> impl Iterator<Item = usize> {
        self.strays.range((sequence, 0)..=(sequence, usize::MAX)).map(|&(_, key)| key)
    }

    pub fn is_client(&self, key: usize, client: Client, turn: &Turn<'_>) -> bool {
        let Member { id: (node, shard, _), connection, .. } = self.all[key];
        let sender = client.requester;
        (node, shard, connection) == (node_of(client, turn), sender.shard, (sender.slot, sender.generation))
    }

    /// Whether all free members have a half-open breaker.
    pub fn is_probing(&self) -> bool {
        self.available.iter().take(COMPARED_MAX).all(|&key| self.all[key].is_suspect())
    }

    /// Chooses a member that can take a job now, if possible one whose number is not in `tried`.
    pub fn choose(&mut self, tried: &[u64], account: &str, turn: &mut Turn<'_>) -> Option<usize> {
        loop {
            let key = self.balance(tried, turn)?;
            let member = &self.all[key];
            // A node that has restarted no longer has the member.
            if member.is_cut_off(turn) {
                self.change(key, |member| member.is_listed = false);
            } else if turn.reach(member.inbox.within(account)) == Reach::Ready {
                self.cursor = key + 1;
                return Some(key);
            } else {
                self.change(key, |member| member.is_congested = true);
                if self.congested.is_empty() {
                    self.congested_until = turn.clock.now + CONGESTED_NANOS;
                }
                self.congested.push(key);
            }
        }
    }

    fn balance(&self, tried: &[u64], turn: &mut Turn<'_>) -> Option<usize> {
        let rotation = self.available.range(self.cursor..).chain(self.available.range(..self.cursor));
        let mut keys = [0; COMPARED_MAX];
        let mut count = 0;
        for (place, &key) in keys.iter_mut().zip(rotation) {
            *place = key;
            count += 1;
        }
        turn.budget.charge(2 + count / 4);
        let random = if self.options.balance == Balance::Latency { turn.random() } else { 0 };
        let choose = |avoided: &[u64]| {
            let choice = Choice { count, turn: 0, random, home: None::<std::iter::Empty<usize>> };
            self.options.balance.choose(choice, |place| {
                let member = &self.all[keys[place]];
                (!avoided.contains(&member.id.2)).then_some(member.load)
            })
        };
        Some(keys[choose(tried).or_else(|| choose(&[]))?])
    }

    /// Counts the end of a delivery in the member's breaker.
    pub fn record(&mut self, key: usize, has_succeeded: bool, account: &str, turn: &mut Turn<'_>) {
        if self.all[key].worker.is_some() {
            return self.record_attempt(key, has_succeeded, account, turn);
        }
        let now = turn.clock.now;
        let record = |member: &mut Member| match has_succeeded {
            true => member.breaker.succeeded(),
            false => member.breaker.failed(now),
        };
        if self.options.breaker && self.change(key, record) {
            self.on_breaker_change(key, account, turn);
        }
    }

    pub(super) fn on_breaker_change(&mut self, key: usize, account: &str, turn: &mut Turn<'_>) {
        let member = &self.all[key];
        let state = member.breaker.state();
        if let breaker::State::Open(until) = state {
            self.open_breakers.insert((until, key));
        }
        notify(&member.inbox, &MemberNotice::Breaker(state.name().to_owned()), account, turn);
    }

    /// The monotonic time at which a member may become available by itself.
    pub fn due(&self) -> Option<u64> {
        let congestion = (!self.congested.is_empty()).then_some(self.congested_until);
        earliest([congestion, self.open_breakers.first().map(|&(until, _)| until)])
    }

    /// Admits one member again whose breaker or congestion has ended.
    pub fn readmit(&mut self, account: &str, turn: &mut Turn<'_>) {
        let now = turn.clock.now;
        if let Some(&(until, key)) = self.open_breakers.first().filter(|&&(until, _)| until <= now) {
            self.open_breakers.remove(&(until, key));
            self.change(key, |member| member.breaker.tick(now));
            self.on_breaker_change(key, account, turn);
        } else if let Some(key) = self.congested.pop().filter(|&key| self.all.contains(key)) {
            self.change(key, |member| member.is_congested = false);
        }
    }

    pub fn check(&self) {
        let members = || self.all.iter().map(|(_, member)| member);
        let held: usize = members().map(|member| member.held.len()).sum();
        assert_eq!(held, self.holders.len() + self.strays.len(), "a held delivery is current or a stray");
        assert_eq!(members().map(|member| member.stopping.len()).sum::<usize>(), self.stopping.len());
        let free_slots: u64 = members().map(|member| u64::from(member.free_slots)).sum();
        assert_eq!(free_slots, self.free_slots, "free slots");
        assert_eq!(members().filter(|member| member.free_slots > 0).count(), self.available.len());
    }
}
