//! Stores the message of a NATS or native client that expects the stream `$MQTT`, as one with QoS 1. It is
//! then published, and confirmed like a publish to a stream. A client has one write under way at a time.

use super::copies::QOS;
use super::entries::{self, Entry, MESSAGE_ID, PUBLISHERS_ID, WRITE_BYTES_MAX};
use super::transport::has_capacity;
use crate::auth::LinkKind;
use crate::base::ids::{ConnectionId, PublisherId};
use crate::base::reserved;
use crate::budget::steps::{MEMBER_STEPS, steps_of, steps_of_rules, steps_of_text};
use crate::bus::Bus;
use crate::bus::mqtt::store_relay::{COMMAND_SLOT, Command, DUPLICATE, RelayEvent};
use crate::bus::mqtt::store_requests::{Failure, StoreAnswer, StoreRequest};
use crate::clients::mqtt::client::{STORED_BYTES_MAX, fits_in_write, unix_millis};
use crate::clients::mqtt::record::{self, StoredMessage, session_key};
use crate::clients::sender::Sender;
use crate::event::turn::Turn;
use crate::message::{HeaderOptions, Payload, Publication};
use crate::metrics::Counter;
use crate::monitoring::incidents::{Severity, quoted};
use ringbolt_protocol::headers;
use ringbolt_protocol::mqtt::message::{DeliveryHeaders, seconds_left};
use ringbolt_protocol::mqtt::topic::has_topic;
use ringbolt_protocol::subject::is_literal;
use ringbolt_streams::codes;
use ringbolt_streams::mqtt_protocol::{QUEUED, RETAINED, STREAM};
use serde_json::{Value, json};
use std::collections::{BTreeMap, VecDeque};

/// Stands for the hash of a client id. It is no stamp, and differs from that of copies.
const PUBLISHER: u64 = 1;
const EXPECTED_STREAM: &str = "Nats-Expected-Stream";

/// The status, the JetStream error code and the description.
type Refusal = (u16, u16, &'static str);

const NO_TOPIC: Refusal = (400, codes::BAD_REQUEST, "MQTT clients cannot publish to this subject");
const IMPORTED: Refusal = (400, codes::BAD_REQUEST, "a service import cannot reach another account's $MQTT");
const BAD_HEADER: Refusal = (
    400,
    codes::BAD_REQUEST,
    "$MQTT takes Nmqtt-Pub 1, Mqtt-Retain 0 or 1, Mqtt-Expires in Unix milliseconds, and no stream options",
);
const TOO_LARGE: Refusal = (400, codes::MESSAGE_TOO_LARGE, "message size exceeds maximum allowed");
const NO_STORE: Refusal =
    (503, codes::NOT_ENABLED, "no MQTT store is reachable for this account and subject");
const BUSY: Refusal = (429, codes::TOO_MANY_REQUESTS, "too many messages wait for the MQTT store");
const REFUSED: Refusal = (503, codes::STORE_FAILED, "the MQTT store is full, or refuses the message");
const UNANSWERED: Refusal = (503, codes::NO_LEADER, "the MQTT store does not answer");

impl Sender {
    /// Call this in place of publishing, after all checks of a publish.
    #[cold]
    #[inline(never)]
    pub fn store_for_mqtt(&self, publication: &Publication<'_>, bus: &mut Bus, turn: &mut Turn<'_>) {
        let Publication { account, flags, correlation_id, .. } = *publication;
        let subject = bus.accounts.namespace(account).subjects.text(publication.subject).to_owned();
        let (block, payload) = publication.parts();
        turn.charge(MEMBER_STEPS + 8 * steps_of_text(block.len()) + steps_of(payload.len()));
        let mut own = Vec::new();
        headers::with(block, &[(QOS, b"1"), (EXPECTED_STREAM, b"")], &mut own);
        let mut whole = Vec::new();
        headers::write(flags, 0, &own, &mut whole);
        bus.mqtt_stores().mark_as_stored((account, bus.mqtt_stores().id(account)), &subject, &mut whole);
        let header_bytes = whole.len();
        whole.extend_from_slice(payload);
        let id = publication.header_options.message_id.map(|id| format!("{subject} {}", id.escape_ascii()));
        let command = Command {
            client: self.id,
            account,
            reply: publication.reply.map(|reply| (String::from_utf8_lossy(reply).into(), correlation_id)),
            author: DeliveryHeaders::read(block).retain.then(|| self.encode_author(&subject, bus, turn)),
            id: id.map(|id| format!("{PUBLISHERS_ID}{}", session_key(&id))),
            subject,
            header_bytes,
            whole,
        };
        if let Some(refusal) = command.refusal(block, bus, turn) {
            return command.refuse(refusal, bus, turn);
        }
        bus.mqtt.relay.command_bytes += command.bytes();
        bus.mqtt.tell_relay(RelayEvent::Command(command));
    }
}

fn has_valid_headers(block: &[u8]) -> bool {
    let is_stream_option = |line: &[u8]| {
        let names =
            ["Nats-Expected-Last-", "Nats-Rollup", "Nats-TTL", "Nats-Batch-", "Nats-Schedule", "Nats-Incr"];
        names.iter().any(|name| line.starts_with(name.as_bytes()))
    };
    let has_expiry = DeliveryHeaders::read(block).expires_unix_millis.is_some();
    matches!(headers::find(block, QOS), None | Some(b"1"))
        && matches!(headers::find(block, "Mqtt-Retain"), None | Some(b"0" | b"1"))
        && headers::find(block, "Mqtt-Expires").is_some() == has_expiry
        && block.ends_with(b"\r\n\r\n")
        && !headers::lines(block).any(is_stream_option)
}

impl Command {
    fn bytes(&self) -> usize {
        let reply_bytes = self.reply.as_ref().map_or(0, |(reply, _)| reply.len());
        4 * size_of::<Command>() + self.subject.len() + reply_bytes + self.whole.len()
    }

    fn refusal(&self, block: &[u8], bus: &Bus, turn: &mut Turn<'_>) -> Option<Refusal> {
        let Command { account, ref subject, .. } = *self;
        let imports = bus.accounts.imports.of(account);
        turn.charge(steps_of_rules(imports.len(), subject.len()));
        let is_imported =
            imports.iter().any(|import| import.kind == LinkKind::Service && import.map(subject).is_some());
        let is_reserved = reserved::is_special(subject.as_bytes()) || reserved::is_stream_request(subject);
        let stores = bus.mqtt_stores();
        let link = stores.link(account);
        let checks = [
            (is_reserved || !is_literal(subject) || !has_topic(subject.as_bytes()), NO_TOPIC),
            (is_imported, IMPORTED),
            (!has_valid_headers(block), BAD_HEADER),
            (self.whole.len() > STORED_BYTES_MAX, TOO_LARGE),
            (!fits_in_write(self.whole.len(), self.author.is_some(), stores.regions(account)), TOO_LARGE),
            (!stores.is_local(account) && !link.is_some_and(|link| link.may_send(subject)), NO_STORE),
            (!has_capacity(0, bus.mqtt.relay.command_bytes, bus), BUSY),
        ];
        checks.into_iter().find_map(|(applies, refusal)| applies.then_some(refusal))
    }

    fn add_entries(&self, unix_millis: u64, entries: &mut Vec<Entry>) {
        let expires = DeliveryHeaders::read(&self.whole[..self.header_bytes]).expires_unix_millis;
        let seconds = expires.map_or(0, |at| seconds_left(at, unix_millis).unwrap_or(1));
        let header_bytes = self.header_bytes as u32;
        let mut body = Vec::new();
        record::encode(
            &StoredMessage { publisher: PUBLISHER, reply: None, header_bytes, whole: &self.whole },
            &mut body,
        );
        let has_payload = self.whole.len() > self.header_bytes;
        let retained = self
            .author
            .as_deref()
            .map(|author| if has_payload { [&body, author].concat() } else { Vec::new() });
        let conditions = self.id.iter().map(|id| (MESSAGE_ID.to_owned(), id.clone())).collect();
        entries.push(Entry { seconds, conditions, ..Entry::new(QUEUED, &self.subject, body) });
        entries.extend(retained.map(|body| Entry { seconds, ..Entry::new(RETAINED, &self.subject, body) }));
    }

    fn complete(&self, result: Result<u64, Failure>, bus: &mut Bus, turn: &mut Turn<'_>) {
        match result {
            _ if !bus.accounts.has(self.account) => {}
            Err(failure) => self.refuse(if failure.is_refusal { REFUSED } else { UNANSWERED }, bus, turn),
            Ok(DUPLICATE) => {
                self.answer(&json!({ "stream": STREAM, "seq": 0, "duplicate": true }), bus, turn);
            }
            Ok(sequence) => {
                self.publish(bus, turn);
                self.answer(&json!({ "stream": STREAM, "seq": sequence }), bus, turn);
            }
        }
    }

    fn publish(&self, bus: &mut Bus, turn: &mut Turn<'_>) {
        if bus.draining {
            return turn.counters.add(Counter::DropsDraining, 1);
        }
        turn.charge(steps_of_text(self.subject.len() + self.header_bytes) + steps_of(self.whole.len()));
        let subjects = &mut bus.accounts.namespace(self.account).subjects;
        let options = &HeaderOptions::read(&self.whole[..self.header_bytes], bus.identity.unix_epoch_nanos);
        let publication = &Publication {
            publisher: PublisherId { shard: bus.sinks.own, connection: self.client },
            account: self.account,
            subject: subjects
                .resolve_relaxed(self.subject.as_bytes())
                .expect("the subject was resolved before"),
            flags: options.flags,
            correlation_id: options.correlation_id,
            header_options: options,
            header_bytes: self.header_bytes as u32,
            payload: Payload::Copied(&self.whole),
            ..Publication::EMPTY
        };
        if bus.observes(publication) {
            bus.publish_observed(publication, None, turn);
        } else {
            bus.publish(publication, turn);
        }
    }

    fn refuse(&self, (status, code, description): Refusal, bus: &mut Bus, turn: &mut Turn<'_>) {
        turn.counters.add(Counter::StreamRefusals, 1);
        if self.reply.is_none() {
            let line = || format!("Message to {} is refused: {description}", quoted(self.subject.as_bytes()));
            bus.incidents.report(self.client, Severity::Error, true, line, turn);
        }
        let error = json!({ "code": status, "err_code": code, "description": description });
        self.answer(&json!({ "error": error, "stream": STREAM, "seq": 0 }), bus, turn);
    }

    /// Only the publisher gets the answer, so it needs no permission for its reply subject.
    fn answer(&self, answer: &Value, bus: &mut Bus, turn: &mut Turn<'_>) {
        let Some((ref reply, correlation_id)) = self.reply else { return };
        let text = answer.to_string();
        turn.charge(MEMBER_STEPS + steps_of_text(reply.len()));
        let publication = &Publication {
            publisher: PublisherId { shard: bus.sinks.own, connection: ConnectionId::NOBODY },
            account: self.account,
            correlation_id,
            payload: Payload::Copied(text.as_bytes()),
            ..Publication::EMPTY
        };
        if bus.sinks.delivery.is_open(self.client) {
            bus.send_to_client(self.client, reply, publication, turn);
        }
    }
}

/// The commands of a client that wait for its next write.
#[derive(Debug, Default)]
struct Queue {
    commands: VecDeque<Command>,
    bytes: usize,
}

#[derive(Debug, Default)]
pub(super) struct Commands {
    queues: BTreeMap<ConnectionId, Queue>,
    /// The clients with a queue and no write.
    idle: VecDeque<ConnectionId>,
    writes: BTreeMap<u32, Vec<Command>>,
    last: u32,
    answered: VecDeque<(Command, Result<u64, Failure>)>,
}

impl Commands {
    pub fn add(&mut self, command: Command, bus: &mut Bus, turn: &mut Turn<'_>) {
        let queue = self.queues.entry(command.client).or_insert_with(|| {
            self.idle.push_back(command.client);
            Queue::default()
        });
        if !has_capacity(queue.bytes, bus.mqtt.relay.command_bytes - command.bytes(), bus) {
            bus.mqtt.relay.command_bytes -= command.bytes();
            return command.refuse(BUSY, bus, turn);
        }
        queue.bytes += command.bytes();
        queue.commands.push_back(command);
    }

    pub fn on_answer(&mut self, number: u32, answer: &StoreAnswer) {
        let Some(commands) = self.writes.remove(&number) else { return };
        self.idle.push_back(commands[0].client);
        self.answered.extend(commands.into_iter().map(|command| (command, answer.of_write())));
    }

    /// Completes one command, or starts one write. Returns false if there is neither.
    pub fn step(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        if let Some((command, result)) = self.answered.pop_front() {
            bus.mqtt.relay.command_bytes -= command.bytes();
            command.complete(result, bus, turn);
        } else if let Some(client) = self.idle.pop_front() {
            self.write(client, bus, turn);
        } else {
            return false;
        }
        true
    }

    fn write(&mut self, client: ConnectionId, bus: &mut Bus, turn: &mut Turn<'_>) {
        let queue = self.queues.get_mut(&client).expect("an idle client has a queue");
        let Some(account) = queue.commands.front().map(|first| first.account) else {
            self.queues.remove(&client);
            return;
        };
        let mut commands = Vec::new();
        let mut entries = Vec::new();
        let mut bytes = 0;
        while let Some(command) = queue.commands.front().filter(|command| command.account == account) {
            // The store refuses a whole batch for one id that it knows.
            bytes += if command.id.is_some() { WRITE_BYTES_MAX } else { command.bytes() };
            if bytes > WRITE_BYTES_MAX && !commands.is_empty() {
                break;
            }
            turn.charge(steps_of_text(command.header_bytes) + steps_of(command.whole.len()));
            command.add_entries(unix_millis(bus, turn), &mut entries);
            queue.bytes -= command.bytes();
            commands.extend(queue.commands.pop_front());
        }
        let mut batch = entries::pack(entries, turn);
        entries::identify(&mut batch, turn);
        self.last = self.last.wrapping_add(1);
        self.writes.insert(self.last, commands);
        let writer = ConnectionId { slot: COMMAND_SLOT, generation: self.last };
        bus.ask_mqtt_store(writer, account, StoreRequest::Write { batch, record: None });
    }
}
