//! Holds task requests and workers' subscriptions while their streams are set up, and serves `configure`.
//!
//! A client's submission begins a setup only after a trial, so that a refused one creates no queue. If the
//! trial gets status 503, the setup finds or creates only `TASKS`, and the trial is repeated.

use super::configure::{QueueChange, describe};
use super::request::{Failure, HeldRequest, TaskRequest, answer};
use super::setup::{Progress, Setup, has_streams};
use crate::base::ids::{AccountId, ConnectionId, Nanos};
use crate::base::task_requests::{creates_queue, split_request};
use crate::budget::steps::{MEMBER_STEPS, steps_of};
use crate::bus::stream_hooks::DurableJoin;
use crate::clients::Client;
use crate::streams::envelope::publisher_of;
use crate::streams::host::ShardHost;
use ringbolt_protocol::headers;
use ringbolt_streams::own_api::{Answer, Call, ConsumerInfo};
use ringbolt_streams::task_protocol::{
    CLOCKS_DISAGREE, Denied, JOBS, OUTPUT_PATTERN, SCHEDULE_PATTERN, STREAM, TRIAL, is_capability,
};
use ringbolt_streams::{Host, Incident, Incoming, Outgoing, Response, Streams};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A worker waits so long for the setup of a queue that exists. The setup's requests may be lost with a
/// leader, and the worker must claim its jobs before the next leader gives them to another.
const JOIN_PATIENCE_NANOS: u64 = 500_000_000;
/// Limit on the queues of one account that are set up at a time.
const SETUPS_MAX: usize = 1024;
/// Held requests may take this fraction of the shard's memory.
const MEMORY_DIVISOR: usize = 16;
/// Once a queue's held requests have this size, each client that adds one is paused.
const PAUSE_BYTES: usize = 256 << 10;
/// The first and the longest pause of a setup. Each is twice the one before.
const PAUSE_NANOS_MIN: u64 = 1_000_000;
const PAUSE_NANOS_MAX: u64 = 200_000_000;

/// An account and the target of a setup, which is usually a capability.
pub type QueueKey = (AccountId, String);

/// What an internal request is for.
#[derive(Debug)]
pub enum Purpose {
    Setup(QueueKey),
    /// The first held request of this queue changes its consumer.
    Update(QueueKey),
    /// The first held request of this queue is tried.
    Trial(QueueKey),
}

/// What the intake needs of its caller.
#[derive(Debug)]
pub enum Action {
    Ask(AccountId, Call, Purpose),
    AskTasks(AccountId, TaskRequest, Purpose),
    Dispatch(HeldRequest),
    Join(Box<DurableJoin>, Result<(), String>),
}

/// A queue that is being set up, and all that waits for it.
#[derive(Debug)]
struct PendingQueue {
    setup: Setup,
    /// The setup may begin. Until then, the requests are tried one by one.
    is_needed: bool,
    /// The next trial waits until the setup has found `TASKS`.
    awaits_records: bool,
    /// In order of arrival. Those of `configure` have their change.
    requests: VecDeque<(HeldRequest, Option<QueueChange>)>,
    bytes: usize,
    /// The senders of the requests, and whether each is paused.
    senders: BTreeMap<ConnectionId, bool>,
    joins: Vec<DurableJoin>,
    /// The last pause, or 0.
    pause_nanos: u64,
    /// The queue awaits an answer. Otherwise it has a timer.
    is_asking: bool,
}

#[derive(Debug, Default)]
pub struct TaskIntake {
    queues: BTreeMap<QueueKey, PendingQueue>,
    timers: BTreeSet<(Nanos, QueueKey)>,
    /// When the workers that wait for each of these queues join in any case, earliest first.
    admissions: VecDeque<(Nanos, QueueKey)>,
    actions: VecDeque<Action>,
    /// The memory of the requests in `queues`.
    bytes: usize,
}

fn overloaded() -> Failure {
    Failure::new(429, "too many task requests wait for their streams")
}

impl TaskIntake {
    #[inline]
    pub fn due(&self) -> Option<Nanos> {
        let timers = self.timers.first().into_iter().chain(self.admissions.front());
        if self.actions.is_empty() { timers.map(|(at, _)| *at).min() } else { Some(Nanos(0)) }
    }

    /// Returns false if the request is for the engine now. Otherwise it is held or has been answered.
    pub fn takes(
        &mut self,
        account: AccountId,
        request: &Incoming<'_>,
        streams: &Streams,
        host: &mut ShardHost<'_, '_>,
    ) -> bool {
        self.hold_if_needed(account, request, streams, host).unwrap_or_else(|failure| {
            failure.answer(request, host);
            true
        })
    }

    fn hold_if_needed(
        &mut self,
        account: AccountId,
        request: &Incoming<'_>,
        streams: &Streams,
        host: &mut ShardHost<'_, '_>,
    ) -> Result<bool, Failure> {
        let (verb, capability) = split_request(request.subject).unwrap_or_default();
        let is_internal = host.is_internal(request.asker);
        let adds_job = matches!(verb, "submit" | "call") || verb == "retry" && is_internal;
        if is_internal && headers::find(request.headers, TRIAL).is_some() {
            return Ok(false);
        } else if verb == "configure" {
            if !is_capability(capability) {
                return Err(Failure::new(400, format!("\"{capability:.64}\" is not a valid capability")));
            }
            let change = QueueChange::read(request.headers).map_err(|text| Failure::new(400, text))?;
            let key = (account, capability.to_owned());
            if !creates_queue(request.headers) && !self.queues.contains_key(&key) {
                check_queue_exists(request.account, capability, streams)?;
            }
            self.prepare(&key, true, host)?;
            self.hold(&key, request, Some(change), host)?;
        } else if adds_job && !has_streams(request.account, capability, streams) && is_capability(capability)
        {
            let key = (account, capability.to_owned());
            self.prepare(&key, is_internal, host)?;
            self.hold(&key, request, None, host)?;
        } else if let Some(key) = self.queue_ahead_of(account, capability, request, host) {
            self.hold(&key, request, None, host)?;
        } else if let Some(target) = self.awaited_stream((account, request.account), verb, streams) {
            let key = (account, target.to_owned());
            self.prepare(&key, true, host)?;
            self.hold(&key, request, None, host)?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// The target of the setup that a request for output or schedules has to wait for.
    fn awaited_stream(
        &self,
        (account, name): (AccountId, &str),
        verb: &str,
        streams: &Streams,
    ) -> Option<&'static str> {
        let (target, creates) = match verb {
            "write" => (OUTPUT_PATTERN, streams.find(name, STREAM).is_some()),
            "output" => (OUTPUT_PATTERN, false),
            "schedule" => (SCHEDULE_PATTERN, true),
            "unschedule" | "schedules" => (SCHEDULE_PATTERN, false),
            _ => return None,
        };
        let is_under_way = !self.queues.is_empty() && self.queues.contains_key(&(account, target.to_owned()));
        (is_under_way || creates && !has_streams(name, target, streams)).then_some(target)
    }

    fn queues_of(&self, account: AccountId) -> impl Iterator<Item = (&QueueKey, &PendingQueue)> {
        self.queues.range((account, String::new())..).take_while(move |(key, _)| key.0 == account)
    }

    /// The queue with a held request of the same sender that this one must not overtake.
    fn queue_ahead_of(
        &self,
        account: AccountId,
        capability: &str,
        request: &Incoming<'_>,
        host: &mut ShardHost<'_, '_>,
    ) -> Option<QueueKey> {
        let sender = publisher_of(request.asker).connection;
        let mut queues = self.queues_of(account).inspect(|_| host.turn.charge(1));
        let found = queues.find(|(key, queue)| {
            (capability.is_empty() || key.1 == capability) && queue.senders.contains_key(&sender)
        });
        found.map(|(key, _)| key.clone())
    }

    fn hold(
        &mut self,
        key: &QueueKey,
        request: &Incoming<'_>,
        change: Option<QueueChange>,
        host: &mut ShardHost<'_, '_>,
    ) -> Result<(), Failure> {
        if self.bytes > host.bus.limits().memory_bytes_max / MEMORY_DIVISOR {
            return Err(overloaded());
        }
        let held = HeldRequest::new(request);
        host.turn.charge(steps_of(held.bytes()));
        self.bytes += held.bytes();
        let queue = self.queues.get_mut(key).expect("the queue is being set up");
        queue.bytes += held.bytes();
        queue.requests.push_back((held, change));
        let sender = publisher_of(request.asker).connection;
        let is_paused = queue.senders.entry(sender).or_default();
        // A link also carries the messages of other clients.
        if queue.bytes > PAUSE_BYTES && !*is_paused && !host.bus.sinks.links.connections.contains(&sender) {
            *is_paused = true;
            host.bus.sinks.delivery.pause(sender, host.turn);
        }
        Ok(())
    }

    /// Starts to set up a queue, unless that is under way. One that is not needed yet waits for a trial.
    fn prepare(
        &mut self,
        key: &QueueKey,
        is_needed: bool,
        host: &mut ShardHost<'_, '_>,
    ) -> Result<(), Failure> {
        if let Some(queue) = self.queues.get_mut(key) {
            queue.is_needed |= is_needed;
            return Ok(());
        }
        let count = self.queues_of(key.0).count();
        host.turn.charge(MEMBER_STEPS + count / 4);
        if count >= SETUPS_MAX {
            return Err(overloaded());
        }
        let queue = PendingQueue {
            setup: Setup::new(key.0, &key.1, host.turn.now),
            is_needed,
            awaits_records: false,
            requests: VecDeque::new(),
            bytes: 0,
            senders: BTreeMap::new(),
            joins: Vec::new(),
            pause_nanos: 0,
            is_asking: false,
        };
        self.queues.insert(key.clone(), queue);
        self.timers.insert((host.turn.now, key.clone()));
        Ok(())
    }

    /// Takes a subscription with the option `task`. Its client is paused until the verdict.
    pub fn join(&mut self, join: DurableJoin, streams: &Streams, host: &mut ShardHost<'_, '_>) {
        let Some(sender) = host.clients.get(join.client).map(Client::sender) else { return };
        let capability = &join.pattern[JOBS.len()..];
        let key = (sender.account, capability.to_owned());
        let exists = has_streams(host.bus.accounts.name(sender.account), capability, streams);
        let verdict = if !sender.may_work_on(capability, host.turn) {
            Err(format!("a deny rule keeps this user from tasks: allow it to subscribe to {}", join.pattern))
        } else if exists && streams.lacks_metadata_leader() {
            // A client gives up on a reconnect that stalls.
            Ok(())
        } else if let Err(failure) = self.prepare(&key, true, host) {
            if exists { Ok(()) } else { Err(failure.description) }
        } else {
            self.queues.get_mut(&key).expect("the queue is being set up").joins.push(join);
            if exists && streams.node_id().is_some() {
                self.admissions.push_back((Nanos(host.turn.now.0 + JOIN_PATIENCE_NANOS), key));
            }
            return;
        };
        self.actions.push_back(Action::Join(Box::new(join), verdict));
    }

    /// Takes the answer to an internal request, which is empty after a timeout.
    pub fn on_answer(&mut self, purpose: Purpose, answer: &[u8], host: &mut ShardHost<'_, '_>) {
        let is_update = matches!(purpose, Purpose::Update(_));
        let key = match purpose {
            Purpose::Setup(key) | Purpose::Update(key) => key,
            Purpose::Trial(key) => return self.end_trial(key, answer, host),
        };
        let queue = self.queues.get_mut(&key).expect("a queue stays while it awaits an answer");
        let answer = Answer::read(answer);
        if is_update {
            let (held, _) = queue.requests.pop_front().expect("the change has its request");
            queue.bytes -= held.bytes();
            self.bytes -= held.bytes();
            match queue.setup.on_updated(answer) {
                Ok(info) => answer_configure(&held, &info, host),
                Err(failure) => failure.answer(&held.incoming(), host),
            }
        } else {
            queue.setup.on_answer(answer, host);
        }
        queue.is_asking = false;
        self.timers.insert((host.turn.now, key));
    }

    fn end_trial(&mut self, key: QueueKey, answer: &[u8], host: &mut ShardHost<'_, '_>) {
        // A child's parent may be held for another queue.
        let senders = &self.queues[&key].senders;
        let is_behind_others = self.queues_of(key.0).any(|(other, queue)| {
            *other != key && senders.keys().next().is_some_and(|sender| queue.senders.contains_key(sender))
        });
        let may_pass_later = |failure: &Failure| is_behind_others && matches!(failure.status, 404 | 412);
        let queue = self.queues.get_mut(&key).expect("a queue stays while it awaits an answer");
        let failure = Failure::of_trial(answer).filter(|failure| !may_pass_later(failure));
        let is_undecided =
            failure.as_ref().is_some_and(|it| it.status == 503 && it.description != CLOCKS_DISAGREE);
        queue.awaits_records = is_undecided && !queue.is_needed;
        if !queue.awaits_records {
            queue.setup = Setup::new(key.0, &key.1, host.turn.now);
        }
        match failure {
            Some(failure) if queue.awaits_records => queue.setup.repeat(failure, host.turn.now),
            Some(failure) if !is_undecided => {
                let (held, _) = queue.requests.pop_front().expect("the trial has its request");
                queue.bytes -= held.bytes();
                self.bytes -= held.bytes();
                failure.answer(&held.incoming(), host);
            }
            _ => queue.is_needed = true,
        }
        queue.is_asking = false;
        self.timers.insert((host.turn.now, key));
    }

    pub fn next_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// Advances one queue by one step. Returns false if none is due.
    pub fn step(&mut self, streams: &Streams, host: &mut ShardHost<'_, '_>) -> bool {
        if let Some(key) = host.state.task_queue_needs.pop_first() {
            // The engine asks again while the queue is missing.
            _ = self.prepare(&key, true, host);
        } else if self.timers.first().is_some_and(|(at, _)| *at <= host.turn.now) {
            let (_, key) = self.timers.pop_first().expect("there is a first");
            host.turn.charge(MEMBER_STEPS);
            if let Some(pause_nanos) = self.advance(&key, streams, host) {
                self.timers.insert((Nanos(host.turn.now.0 + pause_nanos), key));
            }
        } else if self.admissions.front().is_some_and(|(at, _)| *at <= host.turn.now) {
            let (_, key) = self.admissions.pop_front().expect("there is a first");
            host.turn.charge(MEMBER_STEPS);
            let joins = self.queues.get_mut(&key).into_iter().flat_map(|queue| queue.joins.drain(..));
            self.actions.extend(joins.map(|join| Action::Join(join.into(), Ok(()))));
        } else {
            return false;
        }
        true
    }

    /// Returns the time until the next step, unless the queue awaits an answer or is done.
    fn advance(&mut self, key: &QueueKey, streams: &Streams, host: &mut ShardHost<'_, '_>) -> Option<u64> {
        let queue = self.queues.get_mut(key).expect("a timer has its queue");
        if !queue.is_needed && (!queue.awaits_records || queue.setup.has_reached_queue()) {
            return self.try_first(key, host);
        }
        let outcome = match queue.setup.advance(streams, host) {
            Progress::Ask(request) => {
                queue.is_asking = true;
                self.actions.push_back(Action::Ask(key.0, request, Purpose::Setup(key.clone())));
                return None;
            }
            Progress::Pause => {
                // Workers need not wait for an election or a restore.
                if has_streams(host.bus.accounts.name(key.0), &key.1, streams) {
                    self.actions.extend(queue.joins.drain(..).map(|join| Action::Join(join.into(), Ok(()))));
                }
                queue.pause_nanos = (2 * queue.pause_nanos).clamp(PAUSE_NANOS_MIN, PAUSE_NANOS_MAX);
                return Some(queue.pause_nanos);
            }
            Progress::Ended(outcome) => outcome,
        };
        if let Some(join) = queue.joins.pop() {
            let exists = has_streams(host.bus.accounts.name(key.0), &key.1, streams);
            let refusal = outcome.err().filter(|failure| !(exists && failure.status == 503));
            let verdict = refusal.map_or(Ok(()), |failure| Err(failure.description.clone()));
            self.actions.push_back(Action::Join(Box::new(join), verdict));
        } else if let (Ok(Some(found)), Some((_, Some(change)))) = (outcome, queue.requests.front())
            && let Some(config) = change.apply(found)
        {
            let request = queue.setup.update(&config);
            queue.is_asking = true;
            self.actions.push_back(Action::Ask(key.0, request, Purpose::Update(key.clone())));
            return None;
        } else if let Some((held, change)) = queue.requests.pop_front() {
            queue.bytes -= held.bytes();
            self.bytes -= held.bytes();
            let verb = held.verb();
            match outcome {
                Ok(Some(info)) if change.is_some() => answer_configure(&held, info, host),
                Err(Failure { status: 507, .. }) if (verb, &*key.1) == ("write", OUTPUT_PATTERN) => {
                    self.actions.push_back(Action::Dispatch(held.into_cut()));
                }
                Err(failure) if needs_target(verb, &key.1) => {
                    failure.answer(&held.incoming(), host);
                }
                _ => self.actions.push_back(Action::Dispatch(held)),
            }
        } else if !release_sender(&mut queue.senders, host) {
            if let Err(Failure { status: 507, description, .. }) = outcome {
                let account = host.bus.accounts.name(key.0).to_owned();
                host.report(Incident::Refused, format_args!("tasks of account {account:?}: {description}"));
            }
            self.queues.remove(key);
            return None;
        }
        Some(0)
    }

    /// Like [`TaskIntake::advance`], for a queue that no request has needed yet.
    fn try_first(&mut self, key: &QueueKey, host: &mut ShardHost<'_, '_>) -> Option<u64> {
        let queue = self.queues.get_mut(key).expect("a timer has its queue");
        let first = queue.requests.front().filter(|(held, _)| needs_target(held.verb(), &key.1));
        if let Some((held, _)) = first {
            host.turn.charge(steps_of(held.bytes()));
            queue.is_asking = true;
            self.actions.push_back(Action::AskTasks(key.0, held.trial(), Purpose::Trial(key.clone())));
            return None;
        } else if let Some((held, _)) = queue.requests.pop_front() {
            queue.bytes -= held.bytes();
            self.bytes -= held.bytes();
            self.actions.push_back(Action::Dispatch(held));
        } else if !release_sender(&mut queue.senders, host) {
            self.queues.remove(key);
            return None;
        }
        Some(0)
    }

    /// Recounts the memory, and verifies that every queue will be advanced.
    pub fn check(&self) {
        let mut bytes = 0;
        for queue in self.queues.values() {
            let held: usize = queue.requests.iter().map(|(held, _)| held.bytes()).sum();
            assert_eq!(queue.bytes, held, "bytes of a queue's held requests");
            bytes += held;
        }
        assert_eq!(self.bytes, bytes, "bytes of held task requests");
        let mut timed: Vec<_> = self.timers.iter().map(|(_, key)| key).collect();
        timed.sort_unstable();
        let waiting = self.queues.iter().filter(|(_, queue)| !queue.is_asking).map(|(key, _)| key);
        assert!(waiting.eq(timed), "each queue has either one timer or a request");
    }
}

/// Lets one sender go on. Returns false if none is left.
fn release_sender(senders: &mut BTreeMap<ConnectionId, bool>, host: &mut ShardHost<'_, '_>) -> bool {
    let Some((sender, is_paused)) = senders.pop_first() else { return false };
    if is_paused {
        host.bus.sinks.delivery.resume(sender, host.turn);
    }
    true
}

fn check_queue_exists(account: &str, capability: &str, streams: &Streams) -> Result<(), Failure> {
    if has_streams(account, capability, streams) {
        Ok(())
    } else if streams.lacks_metadata_leader() {
        Err(Failure::new(503, "the cluster has no metadata leader"))
    } else {
        let text =
            format!("capability {capability} has no queue: its first task, worker or limit creates one");
        Err(Failure::new(404, text))
    }
}

/// Whether a request fails with a setup. Other requests only keep their order behind it.
fn needs_target(verb: &str, target: &str) -> bool {
    match target {
        OUTPUT_PATTERN => verb == "write",
        SCHEDULE_PATTERN => verb == "schedule",
        _ => matches!(verb, "configure" | "submit" | "call"),
    }
}

fn answer_configure(held: &HeldRequest, info: &ConsumerInfo, host: &mut ShardHost<'_, '_>) {
    let Incoming { subject, headers, .. } = held.incoming();
    let (_, capability) = split_request(subject).unwrap_or_default();
    let body = describe(info, !Denied::read(headers).covers(capability));
    let message = Outgoing { whole: body.as_bytes(), ..Outgoing::default() };
    answer(&held.incoming(), message, Response::default(), host);
}
