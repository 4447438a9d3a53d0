//! The shard's own JetStream API client. It sets up durable groups, and stores and replays dead letters.

use super::dead_letters::{self, DEAD_LETTERS_STREAM, Returned};
use super::durable_groups::{Setup, Stage};
use super::host::ShardHost;
use crate::base::ids::{AccountId, Nanos};
use crate::budget::steps::steps_of_text;
use crate::bus::Bus;
use crate::bus::stream_hooks::DurableJoin;
use crate::metrics::Counter;
use crate::queue_groups::options::base_name;
use ringbolt_protocol::headers;
use ringbolt_streams::group_protocol::GROUP_STREAM;
use ringbolt_streams::{Host, StreamId, Streams, without_headers};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// A request or its answer may be dropped between shards.
const TIMEOUT_NANOS: u64 = 8_000_000_000;
/// In a cluster, a request is lost with its leader, which is just when members reconnect. Joins try again.
const CLUSTER_TIMEOUT_NANOS: u64 = 3_000_000_000;
const JOIN_RETRIES_MAX: u8 = 10;
/// The interval between warnings about members whose options differ from those of their group.
const WARNING_NANOS: u64 = 1_000_000_000;
/// The error codes of a stream without a leader, and of one whose nodes are all down.
const NO_LEADER: [u64; 2] = [10008, 10118];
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
    /// Creating or updating the stream with this request. A dead letter may be waiting for it.
    Provide((String, Value), Option<u64>),
    /// The stages of replaying a dead letter.
    Read(Replay),
    Publish(Replay),
    Delete(Replay),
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
    /// Requests by ticket, with their timeouts.
    outstanding: BTreeMap<u64, (Nanos, AccountId, Pending)>,
    tickets: u64,
    /// The dead letters that are being replayed, by sequence. Subscribers cannot detect a second replay.
    replaying: BTreeSet<(AccountId, Option<u64>)>,
    /// The last dead letter for which storing was attempted.
    filed: u64,
    /// When the next warning about differing options may be logged.
    warning_at: Nanos,
    /// The next request for the bridge to dispatch.
    pub request: Option<Request>,
    pub verdicts: Vec<(DurableJoin, Result<(), String>)>,
}

impl InternalClient {
    pub fn due(&self, bus: &Bus, streams: &Streams) -> Option<Nanos> {
        let has_joins = bus.stream_hooks.as_ref().is_some_and(|hooks| !hooks.durable_joins.is_empty());
        if has_joins || self.next_dead_letter(bus, streams).is_some() {
            return Some(Nanos(0));
        }
        self.outstanding.first_key_value().map(|(_, &(until, ..))| until)
    }

    fn next_dead_letter(&self, bus: &Bus, streams: &Streams) -> Option<u64> {
        let may = streams.keeps_letters() && self.outstanding.len() < FILING_MAX && !bus.draining;
        may.then(|| bus.sinks.ack_groups.dead_letters.first_of(self.filed + 1..=u64::MAX)).flatten()
    }

    /// Handles one response, timeout, subscription or dead letter. Returns false if there is none.
    pub fn step(&mut self, streams: &Streams, host: &mut ShardHost<'_, '_>) -> bool {
        let late = self.outstanding.first_key_value().filter(|(_, (until, ..))| *until <= host.turn.now);
        if let Some((ticket, answer)) =
            host.state.answers.pop_front().or(late.map(|(&ticket, _)| (ticket, Vec::new())))
        {
            host.turn.charge(steps_of_text(8 * answer.len()));
            if let Some((_, account, pending)) = self.outstanding.remove(&ticket) {
                self.on_response(
                    account,
                    pending,
                    &serde_json::from_slice(&answer).unwrap_or_default(),
                    streams,
                    host,
                );
            }
        } else if let Some(durable_join) =
            host.bus.stream_hooks.as_mut().and_then(|hooks| hooks.durable_joins.pop())
        {
            if streams.lacks_metadata_leader() {
                self.join_without_leader(durable_join, streams, host);
            } else {
                self.join(durable_join, None, streams, host);
            }
        } else if let Some((account, replicas)) = host.state.dead_letter_needs.pop_first() {
            // A consumer asks again whenever a dead letter is not confirmed.
            if self.outstanding.len() < BACKGROUND_MAX {
                let request = (format!("$JS.API.STREAM.INFO.{DEAD_LETTERS_STREAM}"), json!({}));
                self.ask(account, request, Pending::Inspect(replicas), host);
            }
        } else if let Some(number) = self.next_dead_letter(host.bus, streams) {
            self.filed = number;
            self.file(number, true, streams, host);
        } else {
            return false;
        }
        true
    }

    pub fn replay(&mut self, account: AccountId, replay: Replay, host: &mut ShardHost<'_, '_>) {
        if !self.replaying.insert((account, replay.1["seq"].as_u64())) {
            return answer_replay(replay.0, false, host);
        }
        let request = (format!("$JS.API.STREAM.MSG.GET.{DEAD_LETTERS_STREAM}"), replay.1.clone());
        self.ask(account, request, Pending::Read(replay), host);
    }

    fn begin(&mut self, account: AccountId, pending: Pending, host: &mut ShardHost<'_, '_>) -> u64 {
        debug_assert!(self.request.is_none(), "the previous request was not dispatched");
        if self.tickets == 0 {
            // Other nodes may still answer requests of this server's previous run.
            self.tickets = host.turn.random.number() >> 1;
        }
        self.tickets += 1;
        let timeout = host.bus.sinks.links.channels.node.map_or(TIMEOUT_NANOS, |_| CLUSTER_TIMEOUT_NANOS);
        self.outstanding.insert(self.tickets, (Nanos(host.turn.now.0 + timeout), account, pending));
        self.tickets
    }

    fn ask(
        &mut self,
        account: AccountId,
        (subject, body): (String, Value),
        pending: Pending,
        host: &mut ShardHost<'_, '_>,
    ) {
        let (ticket, payload) = (self.begin(account, pending, host), body.to_string().into_bytes());
        self.request = Some(Request { ticket, account, subject, payload, ..Request::default() });
    }

    /// `answer` is null after a timeout.
    fn on_response(
        &mut self,
        account: AccountId,
        pending: Pending,
        answer: &Value,
        streams: &Streams,
        host: &mut ShardHost<'_, '_>,
    ) {
        let is_done = answer.is_object() && answer["error"].is_null();
        let is_refused = NO_LEADER.iter().any(|&code| answer["error"]["err_code"] == code);
        let lacks_leader = streams.node_id().is_some() && (answer.is_null() || is_refused);
        match pending {
            Pending::Join(join, _) if lacks_leader && join.retries < JOIN_RETRIES_MAX => {
                self.join_without_leader(DurableJoin { retries: join.retries + 1, ..*join }, streams, host);
            }
            Pending::Join(durable_join, stage) => {
                self.join(*durable_join, Some((stage, answer)), streams, host);
            }
            Pending::Inspect(replicas) => {
                if let Some(request) = dead_letters::provision(answer, host.bus.limits(), replicas) {
                    self.ask(account, request.clone(), Pending::Provide(request, None), host);
                }
            }
            Pending::Provide(request, letter) => match dead_letters::shrink(request, answer) {
                Some(smaller) => self.ask(account, smaller.clone(), Pending::Provide(smaller, letter), host),
                None => {
                    dead_letters::report_failure(answer, host);
                    if let Some(number) = letter {
                        self.file(number, false, streams, host);
                    }
                }
            },
            Pending::File(number) if is_done => drop(host.bus.sinks.ack_groups.dead_letters.take(number)),
            // Storing failed, so the dead letter stays in memory.
            Pending::File(_) => {}
            Pending::Read(replay) => {
                if let Some(message) = Returned::of(&answer["message"]) {
                    return self.return_to_stream(account, replay, message, streams, host);
                }
                match dead_letters::replay(&answer["message"], account, self.tickets + 1, host) {
                    Some(true) => {
                        self.begin(account, Pending::Publish(replay), host);
                    }
                    Some(false) => self.on_response(account, Pending::Publish(replay), answer, streams, host),
                    None => self.on_response(account, Pending::Publish(replay), &Value::Null, streams, host),
                }
            }
            Pending::Publish(replay) if is_done => {
                host.turn.counters.add(Counter::DeadLettersReplayed, u64::from(answer["duplicate"] != true));
                let mut request =
                    (format!("$JS.API.STREAM.MSG.DELETE.{DEAD_LETTERS_STREAM}"), replay.1.clone());
                request.1["no_erase"] = true.into();
                self.ask(account, request, Pending::Delete(replay), host);
            }
            Pending::Publish((ticket, which)) | Pending::Delete((ticket, which)) => {
                self.replaying.remove(&(account, which["seq"].as_u64()));
                answer_replay(ticket, is_done, host);
            }
        }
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
            return self.on_response(account, Pending::Publish(replay), &Value::Null, streams, host);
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
        let name = format!("{GROUP_STREAM}{}", base_name(&join.group));
        let account = host.bus.accounts.access().account(client.sender().account.0);
        if !join.is_admitted && account.is_some_and(|own| streams.stores(&own.name, &name, &join.pattern)) {
            join.is_admitted = true;
            self.verdicts.push((join.clone(), Ok(())));
        }
        if !join.is_admitted || self.outstanding.len() < BACKGROUND_MAX {
            self.join(join, None, streams, host);
        }
    }

    fn join(
        &mut self,
        mut durable_join: DurableJoin,
        answered: Option<(Stage, &Value)>,
        streams: &Streams,
        host: &mut ShardHost<'_, '_>,
    ) {
        let Some(client) = host.clients.get(durable_join.client) else { return };
        let account = client.sender().account;
        let mut setup = Setup {
            is_upgraded: streams.has_group_members(),
            may_request: &mut |subject| client.sender().may_publish_to(subject.as_bytes(), host.turn),
            warning: None,
        };
        let next = answered.map_or(Ok(Some(Stage::Look)), |(stage, answer)| {
            stage.next(&mut durable_join, answer, &mut setup)
        });
        if let Some(warning) = setup.warning.filter(|_| self.warning_at <= host.turn.now) {
            self.warning_at = Nanos(host.turn.now.0 + WARNING_NANOS);
            host.log(true, format_args!("{warning}"));
        }
        match next {
            Ok(Some(stage)) => {
                let answer = answered.map_or(&Value::Null, |(_, answer)| answer);
                let request =
                    stage.request(&durable_join, answer, streams.has_group_members(), host.bus.limits());
                self.ask(account, request, Pending::Join(Box::new(durable_join), stage), host);
            }
            _ if durable_join.is_admitted => {}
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
            let replicas = dead_letters::default_replicas(account, streams.available_nodes(), host);
            let request = dead_letters::creation(host.bus.limits(), replicas);
            self.ask(account, request.clone(), Pending::Provide(request, Some(number)), host);
        }
    }
}

fn answer_replay(ticket: u64, success: bool, host: &mut ShardHost<'_, '_>) {
    host.turn.effects.stream_answers.push((ticket, json!({ "success": success }).to_string().into()));
}
