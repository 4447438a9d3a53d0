//! [`Turn`]: the host, clock and work budget of one event-loop iteration, with helpers that send replies and
//! advisories. Code that applies logged commands must not use it.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Arguments;
use std::sync::Arc;

use serde_json::{Value, json};
use twox_hash::XxHash3_64;

use super::content::{Content, Response, Status};
use super::host::{ADVISED, Address, Host, Incident, Outgoing, PubAcks, Reach};
use super::network::{Network, OUTPUT};
use super::reply::{Client, Destination, Ingress, Reply};
use crate::base::budget::Budget;
use crate::base::error::{Error, Result};
use crate::base::headers::put;
use crate::base::json;
use crate::base::mqtt_protocol;
use crate::base::node::{Lane, NodeId};
use crate::base::settings::{BatchLimits, Settings};
use crate::base::task_protocol::ScheduledTask;
use crate::base::task_relay::Relay;
use crate::base::time::{Clock, SECOND, Time};
use crate::base::wall_clock::WallClock;

/// The capacity that the scratch buffer keeps between messages.
const SCRATCH_BYTES_MAX: usize = 256 << 10;
/// The lower bound of [`Turn::overflow_bytes`] if the host pauses publishers. It fits the largest messages,
/// however low the memory limit is.
const OVERFLOW_BYTES_MIN: usize = 64 << 20;

/// The state that a shard's streams share and that persists between turns.
#[derive(Debug, Default)]
pub struct Common {
    pub settings: Settings,
    pub shard: u16,
    pub shards: u16,
    /// The seed of [`Turn::random`].
    pub seed: u64,
    pub random_calls: u64,
    /// The budget of the current call of `Streams::work`.
    pub turn_steps: i64,
    /// By account, the number of API requests that this shard has answered, and how many of them failed.
    pub calls: BTreeMap<String, [u64; 2]>,
    /// The dead letters that consumers have sent, without those of tasks.
    pub dead_letters: u64,
    /// How often a consumer has had to repeat a dead letter.
    pub refused_dead_letters: u64,
    /// The buffer that [`Turn::compose`] reuses.
    pub scratch: Vec<u8>,
    /// The host's buffer of the message that is being published, if a stream may keep it.
    pub input_buffer: Option<bytes::Bytes>,
    /// Clients to confirm once the progress of the consumers that are being served is committed. An entry
    /// without a subject only hastens that commit.
    pub awaiting_progress: Vec<Reply>,
    /// The messages that the current stream has for the records or the queues of its account's tasks.
    pub relays: Vec<Relay>,
    /// The submissions of schedules that the host has yet to take.
    pub scheduled_tasks: VecDeque<ScheduledTask>,
    /// The account being served, or the server as a whole, has no memory left for streams.
    pub is_out_of_memory: bool,
    /// The server is shutting down, so consumers deliver no more messages.
    pub is_shutting_down: bool,
    /// The last checkpoint is being written.
    pub is_stopping: bool,
    pub network: Network,
    pub wall_clock: WallClock,
    pub batch_limits: BatchLimits,
    /// Simulations narrow the marks of new task directories, so that a short history makes them ambiguous.
    pub task_slot_bits: Option<u32>,
    /// Simulations publish records and jobs, to stage what only damage or an old store can hold.
    pub takes_task_writes: bool,
    /// The time zone `Local` of schedules. `None` is UTC.
    pub local_zone: Option<jiff::tz::TimeZone>,
    /// Each open batch holds a clone of one of these, so their reference counts give the number of open
    /// batches.
    pub atomic_batches: Arc<()>,
    pub fast_batches: Arc<()>,
}

impl Common {
    /// The memory limit for the streams of all shards.
    pub fn memory_bytes_max(&self) -> usize {
        self.settings.memory_bytes_max.saturating_mul(self.shards.into())
    }

    /// The part of that limit that streams may retain for as long as they have their data.
    pub fn retained_bytes_max(&self) -> usize {
        self.memory_bytes_max() / 8 * 7
    }
}

pub struct Turn<'a> {
    pub host: &'a mut dyn Host,
    pub common: &'a mut Common,
    pub clock: Clock,
    pub budget: Budget,
}

impl Turn<'_> {
    /// Runs `work` with at most `steps` of the remaining budget, and with at least one step.
    pub fn share<R>(&mut self, steps: i64, work: impl FnOnce(&mut Self) -> R) -> R {
        let kept = self.budget.0 - self.budget.0.clamp(1, steps);
        self.budget.0 -= kept;
        let result = work(self);
        self.budget.0 += kept;
        result
    }

    /// The bytes of unwritten data at which input is refused. This bounds the input that pausing does not
    /// stop, such as one message from each of thousands of clients.
    pub fn overflow_bytes(&self) -> usize {
        let bytes = self.common.memory_bytes_max() / 4 * 3;
        if self.host.pauses_publishers() { bytes.max(OVERFLOW_BYTES_MIN) } else { bytes }
    }

    /// The bytes in a queue of requests at which further requests are refused.
    pub fn requests_overflow_bytes(&self) -> usize {
        if self.host.pauses_publishers() {
            self.overflow_bytes()
        } else {
            self.common.settings.backlog_bytes_max()
        }
    }

    /// Gives background work up to `steps` even if the turn has none left, so that it keeps up with the
    /// streams.
    pub fn background<R>(&mut self, steps: i64, work: impl FnOnce(&mut Budget) -> R) -> R {
        let granted = self.common.turn_steps.clamp(1, steps);
        let mut budget = Budget(granted);
        let result = work(&mut budget);
        self.budget.0 -= granted - budget.0;
        result
    }

    /// The Unix time by which something may expire, or 0 while this node cannot trust its clock.
    pub fn expiry_time(&self) -> u64 {
        if self.common.wall_clock.is_unknown() { 0 } else { self.clock.unix }
    }

    /// The nanoseconds by which the time may be behind, because the nodes' clocks disagree.
    pub fn clock_spread(&self) -> u64 {
        self.common.network.view.clock.map_or(0, |agreement| agreement.spread)
    }

    /// Whether the nodes' clocks differ too much to measure a deadline or a delay.
    pub fn is_time_vague(&self) -> bool {
        self.clock_spread() > 60 * SECOND
    }

    pub fn random(&mut self) -> u64 {
        self.common.random_calls += 1;
        XxHash3_64::oneshot_with_seed(self.common.seed, &self.common.random_calls.to_le_bytes())
    }

    /// Returns `length` random letters and digits.
    pub fn random_name(&mut self, length: usize) -> String {
        const ALPHABET: &[u8] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
        (0..length).map(|_| char::from(ALPHABET[self.random() as usize % ALPHABET.len()])).collect()
    }

    /// Sends a message, through another node if the client is connected there. Does nothing if the subject is
    /// empty.
    pub fn send(&mut self, to: Destination<'_>, message: Outgoing<'_>, content: Content<'_>) {
        if to.subject.is_empty() {
            return;
        }
        match to.ingress() {
            Some(ingress) if self.common.network.has_restarted(ingress) => {}
            Some(Ingress { node, .. }) if node != self.common.network.node => {
                self.send_remote(node, to.address(), message, content);
            }
            _ => {
                self.host.send_typed(to.address(), message, content);
                self.budget.charge_bytes(message.whole.len());
                self.budget.charge(self.host.steps());
            }
        }
    }

    /// Sends the publish acknowledgements of a client, through its node if it has an `ingress`.
    pub fn send_pub_acks(&mut self, acks: PubAcks<'_>, ingress: Option<Ingress>) {
        match ingress {
            _ if acks.replies.bytes() == 0 => {}
            Some(Ingress { node, .. }) if node != self.common.network.node => {
                let mut buffer = std::mem::take(&mut self.common.scratch);
                acks.for_each(&mut buffer, |to, message, content| {
                    self.send_remote(node, to, message, content);
                });
                buffer.clear();
                self.common.scratch = buffer;
            }
            _ => {
                self.host.send_pub_acks(acks);
                self.budget.charge(self.host.steps());
            }
        }
    }

    #[inline(never)]
    fn send_remote(&mut self, node: NodeId, to: Address<'_>, message: Outgoing<'_>, content: Content<'_>) {
        let bytes = self.common.network.push(node, Lane::Data, OUTPUT, &(to, message, content), self.host);
        self.budget.charge_bytes(bytes);
    }

    /// Reports a local client that sends too fast. The clients of other nodes are slowed down by their
    /// forwarding windows instead.
    pub fn slow_down(&mut self, client: Client, bytes: usize) {
        if client.ingress.is_none() {
            self.host.slow_down(client.requester, bytes);
        }
    }

    /// Whether a server, on any node, has sent the request.
    pub fn is_internal(&self, client: Client) -> bool {
        self.host.is_internal(client.requester)
    }

    /// Returns whether the destination has subscribers, and whether they can take more messages.
    pub fn reach(&mut self, to: Destination<'_>) -> Reach {
        match to.ingress() {
            Some(ingress) => self.reach_remote(ingress, to.address()),
            None => self.reach_local(to.address()),
        }
    }

    fn reach_local(&mut self, to: Address<'_>) -> Reach {
        let reach = self.host.reach(to);
        self.budget.charge(self.host.steps());
        reach
    }

    #[inline(never)]
    fn reach_remote(&mut self, ingress: Ingress, to: Address<'_>) -> Reach {
        let Ingress { node, interest_due } = ingress;
        let view = &self.common.network.view;
        if to.subject.is_empty() || view.is_down(node) || self.common.network.has_restarted(ingress) {
            let is_kept = interest_due == 0 && to.subject == mqtt_protocol::SESSION_INBOX;
            return if is_kept { Reach::Full } else { Reach::Nobody };
        }
        let is_open = view.is_reachable(node) && !self.host.is_congested(node);
        let interest =
            if interest_due == 0 { Reach::Ready } else { self.reach_local(Address { asker: None, ..to }) };
        match interest {
            Reach::Nobody if self.clock.now >= interest_due => Reach::Nobody,
            Reach::Ready if is_open => Reach::Ready,
            _ => Reach::Full,
        }
    }

    /// Whether a client or a stream receives the advisories on a subject.
    fn has_advisory_receiver(&mut self, account: &str, subject: &str) -> bool {
        self.reach_local(Address { group: ADVISED, ..Address::new(account, subject) }) != Reach::Nobody
    }

    /// Publishes to a subject, with a reply subject, for a mirror or source.
    pub fn request(&mut self, account: &str, subject: &str, reply: &str, header_bytes: usize, whole: &[u8]) {
        let message = Outgoing { shown: "", reply: reply.as_bytes(), header_bytes, whole };
        self.host.request(Address::new(account, subject), message);
        self.budget.charge(self.host.steps());
    }

    /// Sends the message that `write` puts into the scratch buffer. `write` returns the length of the header
    /// block.
    pub fn compose(
        &mut self,
        to: Destination<'_>,
        reply: &[u8],
        content: Content<'_>,
        write: impl FnOnce(&mut Vec<u8>) -> usize,
    ) {
        let mut whole = std::mem::take(&mut self.common.scratch);
        let header_bytes = write(&mut whole);
        self.send(to, Outgoing { shown: "", reply, header_bytes, whole: &whole }, content);
        whole.clear();
        whole.shrink_to(SCRATCH_BYTES_MAX);
        self.common.scratch = whole;
    }

    /// Sends a status message, which has no payload.
    pub fn status(&mut self, to: Destination<'_>, status: &Status) {
        self.status_with(to, status, format_args!(""));
    }

    /// Sends a status with header lines, each of which ends in CRLF.
    pub fn status_with(
        &mut self,
        to: Destination<'_>,
        Status { code, description }: &Status,
        headers: Arguments<'_>,
    ) {
        self.compose(to, b"", Content::status(*code, description), |out| {
            put(out, format_args!("NATS/1.0 {code} {description}\r\n{headers}\r\n"));
            out.len()
        });
    }

    /// Confirms a client's acknowledgement with an empty message.
    pub fn confirm_ack(&mut self, to: Destination<'_>) {
        self.send(to, Outgoing::default(), Content::Response(Response::default()));
    }

    /// Sends `value` with the text `inserted` placed after the first occurrence of `after`.
    fn send_json(&mut self, to: Destination<'_>, value: &Value, after: &str, inserted: &str) {
        let mut text = value.to_string();
        self.budget.charge(json::steps(text.len()));
        if let Some(position) = text.find(after) {
            text.insert_str(position + after.len(), inserted);
        }
        self.send(to, Outgoing { whole: text.as_bytes(), ..Outgoing::default() }, Content::response(value));
    }

    /// Sends the response to an API request, and counts the request. `kind` is the type of the response, such
    /// as `stream_info`.
    pub fn answer(&mut self, to: Destination<'_>, kind: &str, result: Result<Value>) {
        self.answer_with(to, kind, result, "", "");
    }

    /// Like [`Turn::answer`], but places `inserted`, which is already serialised JSON, after the first
    /// occurrence of `after` in the response.
    pub fn answer_with(
        &mut self,
        to: Destination<'_>,
        kind: &str,
        result: Result<Value>,
        after: &str,
        inserted: &str,
    ) {
        let value = self.count_and_build_response(to, kind, result);
        self.send_json(to, &value, after, inserted);
    }

    /// Counts an API request in its account's statistics, and returns the response without sending it.
    /// Internal requests and successful message gets are not counted.
    pub fn count_and_build_response(
        &mut self,
        to: Destination<'_>,
        kind: &str,
        result: Result<Value>,
    ) -> Value {
        if !to.client.is_some_and(|client| self.is_internal(client)) {
            let [total, errors] = self.common.calls.entry(to.account.to_owned()).or_default();
            *total += u64::from(result.is_err() || kind != "stream_msg_get");
            *errors += u64::from(result.is_err());
        }
        let mut value = result.unwrap_or_else(|error| json!({ "error": error }));
        value["type"] = format!("io.nats.jetstream.api.v1.{kind}_response").into();
        value
    }

    /// Publishes an advisory under `$JS.EVENT.ADVISORY` if it has a subscriber.
    pub fn advise(
        &mut self,
        account: &str,
        subject: Arguments<'_>,
        kind: &str,
        fields: impl FnOnce() -> Value,
    ) {
        let subject = format!("$JS.EVENT.ADVISORY.{subject}");
        self.publish_event(account, &subject, format_args!("advisory.v1.{kind}"), fields);
    }

    /// Publishes an advisory about the servers in the system account.
    pub fn advise_system_account(&mut self, subject: &str, kind: &str, mut fields: Value) {
        if let Some(system) = self.host.system_account() {
            fields["cluster"] = json!(self.common.network.settings.name);
            self.advise(&system, format_args!("{subject}"), kind, || fields);
        }
    }

    /// Publishes `fields` with a type, an id and a timestamp, if the subject has a subscriber.
    pub fn publish_event(
        &mut self,
        account: &str,
        subject: &str,
        kind: Arguments<'_>,
        fields: impl FnOnce() -> Value,
    ) {
        let to = Destination::new(account, subject);
        if self.has_advisory_receiver(account, subject) {
            let mut value = self.with_domain(fields());
            value["type"] = format!("io.nats.jetstream.{kind}").into();
            value["id"] = self.random_name(22).into();
            value["timestamp"] = json!(Time(self.clock.unix));
            self.send_json(to, &value, "", "");
        }
    }

    /// Adds the server's JetStream domain, if it has one, to a JSON object.
    pub fn with_domain(&self, mut value: Value) -> Value {
        if !self.common.settings.domain.is_empty() {
            value["domain"] = json!(self.common.settings.domain);
        }
        value
    }

    /// Reports to the host that a limit caused a refusal in the stream `name`, and returns the error.
    pub fn report_refusal(&mut self, account: &str, name: &str, error: Error) -> Error {
        self.host.report(
            Incident::Refused,
            format_args!("stream {name:.255?} of account {account:?}: {}", error.description),
        );
        error
    }
}
