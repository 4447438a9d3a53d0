//! This shard's members of durable groups, and the jobs that they hold.
//!
//! All of a connection's subscriptions to a group are one member. The group's consumer chooses among the
//! members of all shards, which it knows from the reports that `streams::group_members` sends.

use crate::base::ids::{AccountId, ConnectionId, Nanos};
use crate::base::random::Random;
use ringbolt_streams::group_protocol::GROUP_CONSUMER;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// The prefix of the ack subjects of durable groups, before the group's name.
pub const GROUP_ACKS: &str = "$JS.ACK.GROUP_";

#[derive(Debug)]
pub struct DurableMember {
    pub connection: ConnectionId,
    pub account: AccountId,
    /// The group's name without options.
    pub name: Box<str>,
    /// The indexes of the member's subscriptions, and that of the one which had the last job.
    pub subscriptions: BTreeSet<u32>,
    pub last_subscription: u32,
    /// The option `slots` of each subscription that has it.
    pub slots: BTreeMap<u32, u32>,
    /// The subscriptions with the option `task`, and the name of the latest. The name outlasts them, because
    /// the member may still hold jobs.
    pub task_subscriptions: BTreeSet<u32>,
    pub worker: Option<String>,
    /// The delivery count of each unacknowledged job, by sequence.
    pub held: BTreeMap<u64, u64>,
    /// The consumer's tenure whose jobs are accepted, and its last mark.
    pub tenure: u64,
    pub mark: u64,
    /// The sequence at which the next report continues the list of `held`.
    pub report_from: u64,
    /// When the next report is due, whatever happens before.
    pub report_at: Nanos,
    /// The reports since the member last had a subscription or a job, or since it closed.
    pub idle_reports: u8,
    /// The member has too much unsent output, and has reported so.
    pub is_paused: bool,
    /// A job has arrived that the member could not take.
    pub has_declined: bool,
    pub is_closed: bool,
    /// It is a worker, and has closed because this server shuts down.
    pub has_left: bool,
    /// The member has lost its permission, and may acknowledge only what it holds.
    is_revoked: bool,
    /// The time of its entry in `DurableMembers::timers`.
    timer: Nanos,
}

#[derive(Debug, Default)]
pub struct DurableMembers {
    /// By a random number, which no member of an earlier start of this server is likely to have had.
    pub all: BTreeMap<u64, DurableMember>,
    /// The members of open connections, by slot and group.
    numbers: BTreeMap<u32, BTreeMap<Box<str>, u64>>,
    /// Each member has one timer.
    timers: BTreeSet<(Nanos, u64)>,
    /// Members whose connection has closed, and whose last acknowledgements may still be queued.
    pub closing: Vec<u64>,
    /// The server has begun to shut down, or has told its clients to leave.
    pub is_leaving: bool,
}

/// The group's name, the job's sequence and the delivery count in an ack subject of a durable group.
pub fn parse_ack_subject(subject: &str) -> Option<(&str, u64, u64)> {
    let mut tokens = subject.strip_prefix(GROUP_ACKS)?.split('.');
    let name = tokens.next()?;
    tokens.next().filter(|&consumer| consumer == GROUP_CONSUMER)?;
    let deliveries = tokens.next()?.parse().ok()?;
    Some((name, tokens.next()?.parse().ok()?, deliveries))
}

impl DurableMembers {
    pub fn find(&self, slot: u32, name: &str) -> Option<u64> {
        self.numbers.get(&slot)?.get(name).copied()
    }

    /// The rest of the name of a connection's group with this prefix, if it has exactly one.
    pub fn only_group(&self, slot: u32, prefix: &str) -> Option<&str> {
        let following = self.numbers.get(&slot)?.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        let mut names = following.map_while(|(name, _)| name.strip_prefix(prefix));
        names.next().filter(|_| names.next().is_none())
    }

    /// Whether `subject` is an ack subject of a group that the connection belongs to, or has just left.
    pub fn may_acknowledge(&self, slot: u32, subject: &[u8]) -> bool {
        let Some((name, sequence, _)) = str::from_utf8(subject).ok().and_then(parse_ack_subject) else {
            return false;
        };
        let member = self.find(slot, name).map(|number| &self.all[&number]);
        member.is_some_and(|member| !member.is_revoked || member.held.contains_key(&sequence))
    }

    pub fn subscribe(
        &mut self,
        connection: ConnectionId,
        account: AccountId,
        name: &str,
        (subscription, slots, worker): (u32, Option<u32>, Option<String>),
        random: &mut Random,
    ) {
        let number = self.find(connection.slot, name).unwrap_or_else(|| {
            let mut numbers = std::iter::repeat_with(|| random.number());
            numbers.find(|number| !self.all.contains_key(number)).unwrap_or_default()
        });
        self.numbers.entry(connection.slot).or_default().insert(name.into(), number);
        let member = self.all.entry(number).or_insert_with(|| DurableMember {
            connection,
            account,
            name: name.into(),
            subscriptions: BTreeSet::new(),
            last_subscription: 0,
            slots: BTreeMap::new(),
            task_subscriptions: BTreeSet::new(),
            worker: None,
            held: BTreeMap::new(),
            tenure: 0,
            mark: 0,
            report_from: 0,
            report_at: Nanos(0),
            idle_reports: 0,
            is_paused: false,
            has_declined: false,
            is_closed: false,
            has_left: false,
            is_revoked: false,
            timer: Nanos(0),
        });
        member.subscriptions.insert(subscription);
        member.slots.extend(slots.map(|slots| (subscription, slots)));
        if worker.is_some() {
            member.task_subscriptions.insert(subscription);
            member.worker = worker;
        } else if member.task_subscriptions.is_empty() {
            member.worker = None;
        }
        member.is_revoked = false;
        self.report_now(number);
    }

    pub fn unsubscribe(&mut self, slot: u32, name: &str, subscription: u32, is_revoked: bool) {
        let Some(number) = self.find(slot, name) else { return };
        let member = self.all.get_mut(&number).expect("the member is indexed");
        member.subscriptions.remove(&subscription);
        member.task_subscriptions.remove(&subscription);
        let had_slots = member.slots.remove(&subscription).is_some();
        if member.subscriptions.is_empty() {
            member.is_revoked = is_revoked;
        }
        if had_slots || member.subscriptions.is_empty() {
            self.report_now(number);
        }
    }

    /// Starts to close the members of a connection. Returns their number.
    pub fn close(&mut self, connection: ConnectionId) -> usize {
        let Some(numbers) = self.numbers.remove(&connection.slot) else { return 0 };
        self.closing.extend(numbers.values());
        numbers.len()
    }

    /// Closes a member whose acknowledgements have all been passed on.
    pub fn set_closed(&mut self, number: u64) {
        let Some(member) = self.all.get_mut(&number).filter(|member| !member.is_closed) else { return };
        member.is_closed = true;
        member.has_left = self.is_leaving && member.worker.is_some();
        member.idle_reports = 0;
        member.report_from = 0;
        if let Some(numbers) = self.numbers.get_mut(&member.connection.slot)
            && numbers.get(&member.name) == Some(&number)
        {
            numbers.remove(&member.name);
            if numbers.is_empty() {
                self.numbers.remove(&member.connection.slot);
            }
        }
        self.report_now(number);
    }

    /// Removes a closed member.
    pub fn remove(&mut self, number: u64) {
        if let Some(member) = self.all.remove(&number) {
            debug_assert!(member.is_closed, "an open member is still indexed");
            self.timers.remove(&(member.timer, number));
        }
    }

    pub fn report_now(&mut self, number: u64) {
        if let Some(member) = self.all.get_mut(&number) {
            member.report_at = Nanos(0);
        }
        self.set_timer(number, Nanos(0));
    }

    pub fn set_timer(&mut self, number: u64, due: Nanos) {
        if let Some(member) = self.all.get_mut(&number) {
            self.timers.remove(&(std::mem::replace(&mut member.timer, due), number));
            self.timers.insert((due, number));
        }
    }

    /// The earliest timer, with its member.
    pub fn first_timer(&self) -> Option<(Nanos, u64)> {
        self.timers.first().copied()
    }

    #[inline]
    pub fn due(&self) -> Option<Nanos> {
        let (due, _) = self.first_timer()?;
        Some(if self.closing.is_empty() { due } else { Nanos(0) })
    }
}
