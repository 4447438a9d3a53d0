//! The shard's own JetStream API client. It sets up durable groups and the streams of tasks, submits the
//! tasks of schedules, and stores and replays dead letters.

use super::dead_letters::{self, DEAD_LETTERS_STREAM, Provision, Returned};
use super::durable_groups::{Setup, Stage, stream_of};
use super::host::ShardHost;
use super::tasks::intake::{Action, Purpose, TaskIntake};
use super::tasks::replay::{FailedJob, get_request, has_started, is_unknown, sent_since};
use super::tasks::request::TaskRequest;
use super::tasks::request::{HeldRequest, refusal_in};
use super::tickets::{CLUSTER_TIMEOUT_NANOS, Tickets};
use crate::base::ids::{AccountId, Nanos};
use crate::budget::steps::{MEMBER_STEPS, steps_of_text};
use crate::bus::Bus;
use crate::bus::stream_hooks::DurableJoin;
use crate::metrics::Counter;
use ringbolt_protocol::headers;
use ringbolt_streams::codes::NO_STREAM;
use ringbolt_streams::own_api::{Answer, Call};
use ringbolt_streams::task_protocol::ScheduledTask;
use ringbolt_streams::{Host, StreamId, Streams, without_headers};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// A request or its answer may be dropped between shards.
const TIMEOUT_NANOS: u64 = 8_000_000_000;
/// In a cluster, a request is lost with its leader, which is just when members reconnect. Joins try again.
const JOIN_RETRIES_MAX: u8 = 10;
/// The interval between warnings about members whose options differ from those of their group.
const WARNING_NANOS: u64 = 1_000_000_000;
/// With this many requests outstanding, dead letters wait in memory.
const FILING_MAX: usize = 64;
/// With this many, the groups of admitted members are not checked.
const BACKGROUND_MAX: usize = 1024;

/// The operation that an outstanding request belongs to.
#[derive(Debug)]
enum Pending {
    Join(Box<DurableJoin>, Stage),
    /// Storing this dead letter.
    File(u64),
    /// Looking whether consumers' dead letters have a stream with so many replicas.
    Inspect(u8),
    /// Creating or updating the stream with the first of these requests. A dead letter may be waiting for it.
    Provide(Vec<Provision>, Option<u64>),
    /// The stages of replaying a dead letter.
    Read(Replay),
    Publish(Replay),
    Delete(Replay),
    /// For the dead letter of a task, these replace `Publish`.
    FindTask(Replay, FailedJob),
    /// Reading the letter again before this request submits a task that has no records. The task may have
    /// been deleted since the first reading, and a deletion removes the letter before the records.
    Reread(Replay, FailedJob, TaskRequest),
    RetryTask(Replay),
    Intake(Purpose),
    /// Submitting the task of a schedule: the name of its account, and the engine's ticket.
    Scheduled(String, u64),
}

/// The administrator's ticket, and the request body that identifies the dead letter.
type Replay = (u64, Value);

/// A publish to `stream`, or an API request if that is `None`.
#[derive(Debug, Default)]
pub struct Request {
    pub ticket: u64,
    pub account: AccountId,
    pub stream: Option<StreamId>,
    pub subject: String,
    /// Replaces the internal client's usual reply subject.
    pub reply: Option<String>,
    pub headers: Vec<u8>,
    pub payload: Vec<u8>,
}

#[derive(Debug, Default)]
pub struct InternalClient {
    outstanding: Tickets<(AccountId, Pending)>,
    pub tasks: TaskIntake,
    /// The dead letters that are being replayed, by sequence. Subscribers cannot detect a second replay.
    replaying: BTreeSet<(AccountId, Option<u64>)>,
    /// The last dead letter for which storing was attempted.
    filed: u64,
    /// When the next warning about differing options may be logged.
    warning_at: Nanos,
    /// The next request for the bridge to dispatch.
    pub request: Option<Request>,
    /// The same for a client's request that has waited.
    pub released: Option<HeldRequest>,
    pub verdicts: Vec<(DurableJoin, Result<(), String>)>,
}

impl InternalClient {
    pub fn due(&self, bus: &Bus, streams: &Streams) -> Option<Nanos> {
        let has_joins = bus.stream_hooks.as_ref().is_some_and(|hooks| !hooks.durable_joins.is_empty());
        if has_joins || streams.has_scheduled_task() || self.next_dead_letter(bus, streams).is_some() {
            return Some(Nanos(0));
        }
        self.outstanding.due().into_iter().chain(self.tasks.due()).min()
    }

    pub fn check(&self) {
        self.outstanding.check();
        self.tasks.check();
    }

    fn next_dead_letter(&self, bus: &Bus, streams: &Streams) -> Option<u64> {
        let may = streams.keeps_letters() && self.outstanding.count() < FILING_MAX && !bus.draining;
        may.then(|| bus.sinks.ack_groups.dead_letters.first_of(self.filed + 1..=u64::MAX)).flatten()
    }

    /// Handles one response, timeout, subscription or dead letter. Returns false if there is none.
    pub fn step(&mut self, streams: &mut Streams, host: &mut ShardHost<'_, '_>) -> bool {
        let late = self.outstanding.overdue(host.turn.now);
        if let Some(action) = self.tasks.next_action() {
            self.act_for_tasks(action, host);
        } else if let Some((ticket, answer)) =
            host.state.answers.pop_front().or(late.map(|ticket| (ticket, Vec::new())))
        {
            host.turn.charge(steps_of_text(8 * answer.len()));
            if let Some((account, pending)) = self.outstanding.take(ticket) {
                self.on_response(account, pending, &answer, streams, host);
            }
        } else if let Some(durable_join) =
            host.bus.stream_hooks.as_mut().and_then(|hooks| hooks.durable_joins.pop())
        {
            if durable_join.options.worker.is_some() {
                self.tasks.join(durable_join, streams, host);
            } else if streams.lacks_metadata_leader() {
                self.join_without_leader(durable_join, streams, host);
            } else {
                self.join(durable_join, None, streams, host);
            }
        } else if let Some((account, replicas)) = host.state.dead_letter_needs.pop_first() {
            // A consumer asks again whenever a dead letter is not confirmed.
            if self.outstanding.count() < BACKGROUND_MAX {
                self.ask(account, Call::stream_info(DEAD_LETTERS_STREAM), Pending::Inspect(replicas), host);
            }
        } else if self.tasks.step(streams, host) {
            // A released request must reach the engine before its sender's next one.
            if let Some(action) = self.tasks.next_action() {
                self.act_for_tasks(action, host);
            }
        } else if let Some(task) = streams.take_scheduled_task() {
            self.submit_scheduled(task, streams, host);
        } else if let Some(number) = self.next_dead_letter(host.bus, streams) {
            self.filed = number;
            self.file(number, true, streams, host);
        } else {
            return false;
        }
        true
    }

    fn submit_scheduled(&mut self, task: ScheduledTask, streams: &mut Streams, host: &mut ShardHost<'_, '_>) {
        let ScheduledTask { account: name, ticket, subject, headers, input } = task;
        host.turn.charge(MEMBER_STEPS);
        match host.state.accounts.get(&*name) {
            Some(&account) => {
                self.ask_tasks(account, (subject, headers, input), Pending::Scheduled(name, ticket), host);
            }
            None => {
                streams.on_scheduled_task(&name, ticket, Some((507, "the account is unknown".to_owned())));
            }
        }
    }

    fn act_for_tasks(&mut self, action: Action, host: &mut ShardHost<'_, '_>) {
        host.turn.charge(MEMBER_STEPS);
        match action {
            Action::Ask(account, request, purpose) => {
                self.ask(account, request, Pending::Intake(purpose), host);
            }
            Action::AskTasks(account, request, purpose) => {
                self.ask_tasks(account, request, Pending::Intake(purpose), host);
            }
            Action::Dispatch(request) => self.released = Some(request),
            Action::Join(join, verdict) => self.verdicts.push((*join, verdict)),
        }
    }

    pub fn replay(&mut self, account: AccountId, replay: Replay, host: &mut ShardHost<'_, '_>) {
        if !self.replaying.insert((account, replay.1["seq"].as_u64())) {
            return answer_replay(replay.0, false, host);
        }
        self.ask(account, read_request(&replay), Pending::Read(replay), host);
    }

    fn begin(&mut self, account: AccountId, pending: Pending, host: &mut ShardHost<'_, '_>) -> u64 {
        debug_assert!(self.request.is_none(), "the previous request was not dispatched");
        let timeout = host.bus.sinks.links.channels.node.map_or(TIMEOUT_NANOS, |_| CLUSTER_TIMEOUT_NANOS);
        self.outstanding.issue((account, pending), timeout, host)
    }

    fn ask(
        &mut self,
        account: AccountId,
        Call { subject, payload }: Call,
        pending: Pending,
        host: &mut ShardHost<'_, '_>,
    ) {
        let ticket = self.begin(account, pending, host);
        self.request = Some(Request { ticket, account, subject, payload, ..Request::default() });
    }

    fn ask_tasks(
        &mut self,
        account: AccountId,
        (subject, headers, payload): TaskRequest,
        pending: Pending,
        host: &mut ShardHost<'_, '_>,
    ) {
        let ticket = self.begin(account, pending, host);
        self.request = Some(Request { ticket, account, subject, headers, payload, ..Request::default() });
    }

    /// `response` is empty after a timeout.
    fn on_response(
        &mut self,
        account: AccountId,
        pending: Pending,
        response: &[u8],
        streams: &mut Streams,
        host: &mut ShardHost<'_, '_>,
    ) {
        let json = || serde_json::from_slice::<Value>(response).unwrap_or_default();
        let is_done = || json().as_object().is_some_and(|members| !members.contains_key("error"));
        match pending {
            Pending::Join(join, stage) => {
                let answer = Answer::read(response);
                // Without the metadata, this node does not know the number of nodes for a new stream.
                let is_early = answer.code() == Some(NO_STREAM) && streams.lacks_metadata_leader();
                let lacks_leader = streams.node_id().is_some() && (answer.lacks_leader() || is_early);
                if lacks_leader && join.retries < JOIN_RETRIES_MAX {
                    self.join_without_leader(
                        DurableJoin { retries: join.retries + 1, ..*join },
                        streams,
                        host,
                    );
                } else {
                    self.join(*join, Some((stage, answer)), streams, host);
                }
            }
            Pending::Inspect(replicas) => {
                let requests =
                    dead_letters::provisions(account, Answer::read(response), replicas, streams, host);
                self.provide(account, requests, None, host);
            }
            Pending::Provide(mut requests, letter) => {
                let answer = Answer::read(response);
                if requests.remove(0).lacks_room(&answer) && !requests.is_empty() {
                    return self.provide(account, requests, letter, host);
                }
                dead_letters::report_failure(&answer, host);
                if let Some(number) = letter {
                    self.file(number, false, streams, host);
                }
            }
            Pending::File(number) if is_done() => drop(host.bus.sinks.ack_groups.dead_letters.take(number)),
            // Storing failed, so the dead letter stays in memory.
            Pending::File(_) => {}
            Pending::Read(replay) => self.return_letter(account, replay, &json()["message"], streams, host),
            Pending::FindTask(replay, job) => match job.retry_request(response) {
                Some(request) if is_unknown(response) => {
                    let request = sent_since(request, host.turn.now);
                    self.ask(account, read_request(&replay), Pending::Reread(replay, job, request), host);
                }
                Some(request) => self.ask_tasks(account, request, Pending::RetryTask(replay), host),
                None => self.end_replay(account, &replay, false, host),
            },
            Pending::Reread(replay, job, request)
                if FailedJob::of(&json()["message"]).as_ref() == Some(&job) =>
            {
                self.ask_tasks(account, request, Pending::RetryTask(replay), host);
            }
            Pending::RetryTask(replay) if has_started(response) => {
                self.delete_letter(account, replay, true, host);
            }
            Pending::Publish(replay) if is_done() => {
                self.delete_letter(account, replay, json()["duplicate"] != true, host);
            }
            Pending::Publish(replay) | Pending::Reread(replay, ..) | Pending::RetryTask(replay) => {
                self.end_replay(account, &replay, false, host);
            }
            Pending::Delete(replay) => self.end_replay(account, &replay, is_done(), host),
            Pending::Intake(purpose) => self.tasks.on_answer(purpose, response, host),
            Pending::Scheduled(name, ticket) => {
                streams.on_scheduled_task(&name, ticket, refusal_in(response));
            }
        }
    }

    fn provide(
        &mut self,
        account: AccountId,
        requests: Vec<Provision>,
        letter: Option<u64>,
        host: &mut ShardHost<'_, '_>,
    ) {
        if let Some(request) = requests.first().map(Provision::call) {
            self.ask(account, request, Pending::Provide(requests, letter), host);
        }
    }

    /// Sends the message in a dead letter back to where it failed.
    fn return_letter(
        &mut self,
        account: AccountId,
        replay: Replay,
        letter: &Value,
        streams: &Streams,
        host: &mut ShardHost<'_, '_>,
    ) {
        if let Some(job) = FailedJob::of(letter) {
            return self.ask_tasks(account, get_request(&job.id), Pending::FindTask(replay, job), host);
        }
        if let Some(message) = Returned::of(letter) {
            return self.return_to_stream(account, replay, message, streams, host);
        }
        let ticket = self.begin(account, Pending::Publish(replay.clone()), host);
        match dead_letters::replay(letter, account, ticket, host) {
            Some(true) => return,
            Some(false) => self.delete_letter(account, replay, true, host),
            None => self.end_replay(account, &replay, false, host),
        }
        self.outstanding.take(ticket);
    }

    /// `is_new` is false if an earlier replay has returned the message already.
    fn delete_letter(
        &mut self,
        account: AccountId,
        replay: Replay,
        is_new: bool,
        host: &mut ShardHost<'_, '_>,
    ) {
        host.turn.counters.add(Counter::DeadLettersReplayed, is_new.into());
        let mut which = replay.1.clone();
        which["no_erase"] = true.into();
        let request = Call::new(&format!("STREAM.MSG.DELETE.{DEAD_LETTERS_STREAM}"), which.to_string());
        self.ask(account, request, Pending::Delete(replay), host);
    }

    fn end_replay(
        &mut self,
        account: AccountId,
        (ticket, which): &Replay,
        success: bool,
        host: &mut ShardHost<'_, '_>,
    ) {
        self.replaying.remove(&(account, which["seq"].as_u64()));
        answer_replay(*ticket, success, host);
    }

    fn return_to_stream(
        &mut self,
        account: AccountId,
        replay: Replay,
        Returned { stream, subject, reply, headers, payload }: Returned,
        streams: &Streams,
        host: &mut ShardHost<'_, '_>,
    ) {
        let stream =
            host.bus.accounts.access().account(account.0).and_then(|own| streams.find(&own.name, &stream));
        if stream.is_none() {
            return self.end_replay(account, &replay, false, host);
        }
        let ticket = self.begin(account, Pending::Publish(replay), host);
        self.request =
            Some(Request { ticket, account, stream, subject, reply: Some(reply), headers, payload });
    }

    /// Admits a member at once if its stream is known, because a client gives up on a reconnect that stalls.
    fn join_without_leader(
        &mut self,
        mut join: DurableJoin,
        streams: &Streams,
        host: &mut ShardHost<'_, '_>,
    ) {
        let Some(client) = host.clients.get(join.client) else { return };
        let name = stream_of(&join.group);
        let account = host.bus.accounts.access().account(client.sender().account.0);
        if !join.is_admitted && account.is_some_and(|own| streams.stores(&own.name, &name, &join.pattern)) {
            join.is_admitted = true;
            self.verdicts.push((join.clone(), Ok(())));
        }
        if !join.is_admitted || self.outstanding.count() < BACKGROUND_MAX {
            self.join(join, None, streams, host);
        }
    }

    fn join(
        &mut self,
        mut durable_join: DurableJoin,
        answered: Option<(Stage, Answer)>,
        streams: &Streams,
        host: &mut ShardHost<'_, '_>,
    ) {
        let Some(client) = host.clients.get(durable_join.client) else { return };
        let account = client.sender().account;
        let stream = stream_of(&durable_join.group);
        let stated = Some(durable_join.options.replicas).filter(|&count| count > 0);
        let replicas = stated.unwrap_or_else(|| host.replicas_for(account, &stream, streams));
        let limits = host.bus.limits();
        let mut setup = Setup {
            replicas,
            limits,
            may_request: &mut |subject| client.sender().may_publish_to(subject.as_bytes(), host.turn),
            warning: None,
        };
        let is_found = matches!(answered, Some((_, Answer::Stream(_) | Answer::Consumer(_))));
        let next = answered.map_or(Ok(Some(Stage::Look)), |(stage, answer)| {
            stage.next(&mut durable_join, answer, &mut setup)
        });
        if let Some(warning) = setup.warning.filter(|_| self.warning_at <= host.turn.now) {
            self.warning_at = Nanos(host.turn.now.0 + WARNING_NANOS);
            host.log(true, format_args!("{warning}"));
        }
        match next {
            Ok(Some(stage)) => {
                if matches!(stage, Stage::Consumer) && stated.is_none() && replicas > 1 {
                    // The member has not asked for these replicas, so it needs no right to raise those.
                    host.need_dead_letters(account, replicas);
                }
                let request = stage.call(&durable_join, replicas, host.bus.limits());
                self.ask(account, request, Pending::Join(Box::new(durable_join), stage), host);
            }
            Ok(None) if durable_join.is_admitted => {}
            // A failed request says nothing against a member that has joined.
            Err(_) if durable_join.is_admitted && !is_found => {}
            verdict => self.verdicts.push((durable_join, verdict.map(drop))),
        }
    }

    fn file(&mut self, number: u64, prepares: bool, streams: &Streams, host: &mut ShardHost<'_, '_>) {
        debug_assert!(number <= self.filed, "the dead letter would be stored twice");
        let Some(letter) = host.bus.sinks.ack_groups.dead_letters.get(number) else { return };
        let (task, account) = (&letter.task, letter.task.account);
        let stream = host
            .bus
            .accounts
            .access()
            .account(account.0)
            .and_then(|own| streams.find(&own.name, DEAD_LETTERS_STREAM));
        if stream.is_some() {
            let ((subject, block), mut headers) = (host.bus.dead_letter_head(letter), Vec::new());
            // The message's JetStream headers were meant for another stream.
            headers::write(
                task.flags,
                task.correlation_id,
                &without_headers(&block, &["Nats-"]),
                &mut headers,
            );
            let payload = task.parts().1.to_vec();
            let ticket = self.begin(account, Pending::File(number), host);
            self.request = Some(Request { ticket, account, stream, subject, reply: None, headers, payload });
        } else if prepares {
            let replicas = host.replicas_for(account, DEAD_LETTERS_STREAM, streams);
            let requests = dead_letters::creations(host.bus.limits(), replicas);
            self.provide(account, requests, Some(number), host);
        }
    }
}

fn read_request((_, which): &Replay) -> Call {
    Call::new(&format!("STREAM.MSG.GET.{DEAD_LETTERS_STREAM}"), which.to_string())
}

fn answer_replay(ticket: u64, success: bool, host: &mut ShardHost<'_, '_>) {
    host.turn.effects.stream_answers.push((ticket, json!({ "success": success }).to_string().into()));
}
