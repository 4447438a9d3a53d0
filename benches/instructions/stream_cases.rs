//! File streams on a simulated disk, with the client on the stream's shard or on another one.

use crate::case::{Case, Make};
use crate::core::Core;
use Condition::{Export, Gateway, Mapped, Native, RateLimit, Remote, Spans, Watched};
use ringbolt_protocol::command::{Flags, Publish, SubjectRef};
use ringbolt_protocol::native::control::{Control, SlowConsumer, Subscribe, encode_control};
use ringbolt_protocol::native::encode;
use ringbolt_shard::auth::account_policy::{Destination, SubjectMapping};
use ringbolt_shard::auth::{Access, AccountLink, LinkKind, Mapping};
use ringbolt_shard::cluster::{
    Endpoint, GatewaySettings, LinkEffect, LinkEvent, LinkOpening, LinkSettings, RemoteGateway, Url,
};
use ringbolt_shard::internal::router::SharedIndex;
use ringbolt_shard::limits::Limits;
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{ConnectionId, Dialect, Event, Nanos, Opening, ShardId, StreamsEvent};
use ringbolt_streams::{AccountLimits, Done, Files, Operation, Settings, Sizes, sim};

pub const CASES: &[(&str, Make)] = &[
    ("file stream: publish, 128 B", || publish(&[], "")),
    ("file stream: publish from another shard, 128 B", || publish(&[Remote], "")),
    ("file stream: publish, 64 KiB", || large_publish(&[])),
    ("file stream: publish from another shard, 64 KiB", || large_publish(&[Remote])),
    ("file stream: pull and ack", || pull(&[], MESSAGES, "")),
    ("file stream: pull and ack from another shard", || pull(&[Remote], MESSAGES, "")),
    ("file stream: get", || get(&[])),
    ("file stream: get from another shard", || get(&[Remote])),
    ("file stream: MSG.GET", || message_get(&[])),
    ("file stream: MSG.GET from another shard", || message_get(&[Remote])),
    ("file stream: push", || push(&[])),
    ("file stream: push to another shard", || push(&[Remote])),
    ("unrelated export: stream publish", || publish(&[Export], "")),
    ("unrelated export: pull and ack", || pull(&[Export], MESSAGES, "")),
    ("unrelated export: get", || get(&[Export])),
    ("unrelated mapping: stream publish", || publish(&[Mapped], "")),
    ("unrelated mapping: pull and ack", || pull(&[Mapped], MESSAGES, "")),
    ("unrelated mapping: get", || get(&[Mapped])),
    ("rate limit: stream publish", || publish(&[RateLimit], "")),
    ("rate limit: pull and ack", || pull(&[RateLimit], MESSAGES, "")),
    ("rate limit: get", || get(&[RateLimit])),
    ("idle gateway: stream publish", || publish(&[Gateway], "")),
    ("idle gateway: pull and ack", || pull(&[Gateway], MESSAGES, "")),
    ("idle gateway: get", || get(&[Gateway])),
    ("remote stream: native publish", || publish(&[Remote, Native], "")),
    ("remote stream: native pull and ack", || pull(&[Remote, Native], MESSAGES, "")),
    ("remote stream: native get", || get(&[Remote, Native])),
    ("remote stream: traceparent", || publish(&[Remote], TRACE_PARENT)),
    ("remote stream: traceparent, spans exported", || publish(&[Remote, Spans], TRACE_PARENT)),
    ("remote stream: priority header", || publish(&[Remote], PRIORITY)),
    ("remote stream: publish with a subscriber", || publish(&[Remote, Watched], "")),
    ("remote stream: pulls of one message", || pull(&[Remote], 1, "")),
    ("remote stream: pull and confirmed ack", || pull(&[Remote], MESSAGES, "_INBOX.a.1")),
    ("durable group: publish, deliver and ack", durable_group),
    ("task: submit", submit),
];

/// The trace is not in the sample of [`Spans`].
const TRACE_PARENT: &str =
    "NATS/1.0\r\ntraceparent: 00-4bf92f3577b34da60000000000000032-00f067aa0ba902b7-01\r\n\r\n";
const PRIORITY: &str = "NATS/1.0\r\nRingbolt-Priority: high\r\n\r\n";

const MESSAGES: u64 = 64;
const PAYLOAD_BYTES: usize = 128;

/// The stream's shard, which is the first one that gets a stream.
const OWNER: usize = 0;

/// How a case differs from a NATS client on the stream's shard of a server without settings.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Condition {
    /// The client is on the other shard.
    Remote,
    Native,
    /// Another account imports a subject that the case does not use.
    Export,
    /// Such a subject has a mapping.
    Mapped,
    /// The client never reaches its limit.
    RateLimit,
    /// Another cluster has streams too.
    Gateway,
    /// One trace in a hundred is exported.
    Spans,
    /// A second client subscribes to the stream's subjects.
    Watched,
}

fn access_for(conditions: &[Condition]) -> Access {
    let mut access = Access::default();
    access.allow_streams(0, Some(AccountLimits::NONE));
    access.span_percent = conditions.contains(&Spans).into();
    if conditions.contains(&Export) {
        let to = access.add_account("B").expect("an account");
        let (kind, pattern) = (LinkKind::Stream, "prices.>".to_owned());
        access.links.push(AccountLink {
            kind,
            from: 0,
            pattern,
            to,
            mapping: Mapping::Same,
            allows_trace: false,
        });
    }
    if conditions.contains(&Mapped) {
        let destination = Destination { subject: "new.>".to_owned(), weight: 100, cluster: String::new() };
        let mapping = SubjectMapping::new("old.>", vec![destination]).expect("a mapping");
        access.policy_mut(0).expect("the account").mappings.push(mapping);
    }
    access
}

fn shards_for(conditions: &[Condition]) -> [Core; 2] {
    let access = access_for(conditions);
    let index = SharedIndex::new(1);
    [0, 1].map(|id| {
        let mut core = Core::limited(id, 2, &access, |limits: &mut Limits| {
            limits.payload_bytes_max = 1 << 20;
            if conditions.contains(&RateLimit) {
                limits.rates.messages.connection = 1_000_000;
                limits.rates.burst_nanos = 1_000_000_000;
            }
        });
        core.shard.share_interest(&index);
        core
    })
}

/// Connects the shards to a cluster that has a stream of its own.
fn open_gateway(cores: &mut [Core; 2]) {
    const PEER: [&str; 3] = [
        "INFO {\"server_id\":\"W\",\"server_name\":\"w\",\"headers\":true,\"gateway\":\"west\",\
         \"gateway_iom\":true,\"gateway_nrp\":true,\"ringbolt\":\"0.6.0\",\"has_streams\":true}\r\n",
        "PONG\r\n",
        "RS+ $G $JS.API.> $RB.streams 1\r\nRS+ $G $JS.ACK.WEST.> $RB.streams 1\r\n",
    ];
    let url = Url { endpoint: Endpoint::parse("west:7222").expect("an endpoint"), ..Url::default() };
    let remotes = vec![RemoteGateway { name: "west".to_owned(), urls: vec![url] }];
    let gateways = Some(GatewaySettings { remotes, ..GatewaySettings::default() });
    let settings = LinkSettings { cluster_name: "east".to_owned(), gateways, ..LinkSettings::default() };
    let configure = LinkEvent::Configure(Box::new(settings));
    for core in cores.iter_mut() {
        core.handle(Event::Link(&configure));
        core.handle(Event::Tick);
    }
    Core::meet(cores);
    let dial = cores.iter_mut().find_map(|core| Some((core.effects.links.pop()?, core)));
    let Some((LinkEffect::Dial(dial), core)) = dial else { panic!("no shard dials the gateway") };
    let gateway = ConnectionId { slot: 2, generation: 1 };
    let opening = Opening { dialect: Dialect::Nats, ..Opening::NATIVE };
    core.handle(Event::LinkOpened(gateway, opening, LinkOpening::Dialled(dial.ticket)));
    for input in PEER {
        core.say(gateway, input.as_bytes());
        core.effects.clear();
        core.handle(Event::Continue);
        core.send(|_, _| {});
    }
    Core::meet(cores);
    cores.iter_mut().for_each(|core| core.effects.clear());
}

/// Writes a client's operations. Like the client library, a native one counts its requests.
struct Writer {
    is_native: bool,
    requests: u64,
    bytes: Vec<u8>,
}

impl Writer {
    fn publish(&mut self, subject: &str, reply: &str, headers: &str, payload: &str) {
        let whole = [headers, payload].concat();
        if self.is_native {
            return self.frame(subject.as_bytes(), reply, headers.len(), whole.as_bytes());
        }
        let subjects = format!("{subject} {reply}");
        let line = match headers.len() {
            0 => format!("PUB {}", subjects.trim_end()),
            bytes => format!("HPUB {} {bytes}", subjects.trim_end()),
        };
        self.bytes.extend_from_slice(format!("{line} {}\r\n{whole}\r\n", whole.len()).as_bytes());
    }

    fn frame(&mut self, subject: &[u8], reply: &str, header_bytes: usize, payload: &[u8]) {
        let reply = Some(reply.as_bytes()).filter(|reply| !reply.is_empty());
        self.requests += 1;
        let publish = Publish {
            flags: Flags::default(),
            timestamp_nanos: 0,
            correlation_id: reply.map_or(0, |_| self.requests),
            subject: SubjectRef::Literal(subject),
            reply,
            header_bytes: header_bytes as u32,
            payload,
        };
        encode::publish(&mut self.bytes, &publish);
    }

    /// Replaces the operations with an ack of each delivery in `heard`.
    fn acknowledge(&mut self, mut heard: &[u8], reply: &str) {
        self.bytes.clear();
        if !self.is_native && reply.is_empty() {
            return acknowledge(heard, PAYLOAD_BYTES, &mut self.bytes);
        }
        while let Some(start) = heard.windows(4).position(|word| word == b"$JS.") {
            heard = &heard[start..];
            let end = heard.iter().position(|byte| matches!(byte, b' ' | b'x')).expect("a payload follows");
            if self.is_native {
                self.frame(&heard[..end], reply, 0, b"+ACK");
            } else {
                let parts = [b"PUB ", &heard[..end], b" ", reply.as_bytes(), b" 4\r\n+ACK\r\n"];
                parts.iter().for_each(|part| self.bytes.extend_from_slice(part));
            }
            heard = &heard[end + PAYLOAD_BYTES..];
        }
    }
}

/// A server of two shards, apart from the client's shard, which its methods borrow.
struct Rest {
    other: Core,
    disk: sim::Disk,
    client: (usize, ConnectionId),
    is_native: bool,
    heard: Vec<u8>,
    /// The mesh batches of the last exchange.
    batches: usize,
}

impl Rest {
    /// `config` holds further fields of the stream's configuration. Also returns the client's shard.
    fn new(conditions: &[Condition], config: &str) -> (Rest, Core) {
        let (mut cores, mut disk) = (shards_for(conditions), sim::Disk::default());
        let sizes = Sizes { wal_bytes: 1 << 20, ..Sizes::default() };
        let settings = Settings { memory_bytes_max: 1 << 28, sizes, ..Settings::default() };
        for (core, engine) in cores.iter_mut().zip(sim::start(&mut disk, &settings, 2, 1).expect("a store")) {
            core.shard.start_streams(engine);
        }
        if conditions.contains(&Gateway) {
            open_gateway(&mut cores);
        }
        let (is_remote, is_native) = (conditions.contains(&Remote), conditions.contains(&Native));
        let shard = OWNER ^ usize::from(is_remote);
        cores.rotate_left(shard);
        let [mut core, other] = cores;
        let client = (shard, connect(&mut core, is_native));
        let mut rest = Rest { other, disk, client, is_native, heard: Vec::new(), batches: 0 };
        rest.settle(&mut core);
        let config = format!(r#"{{"name":"S","subjects":["orders.*"]{config}}}"#);
        rest.request(&mut core, "STREAM.CREATE.S", &config);
        (0..2).for_each(|_| rest.exchange(&mut core, &rest.publishes("")));
        assert_eq!(rest.batches > 0, is_remote, "the stream is on the expected shard");
        if conditions.contains(&Gateway) {
            rest.exchange(&mut core, b"PUB $JS.API.STREAM.INFO.WEST _INBOX.a.0 0\r\n\r\n");
            assert!(rest.has_heard("RMSG"), "the gateway is open");
        }
        if conditions.contains(&Watched) {
            core.connect_nats(1, "SUB orders.* 1\r\n");
        }
        (rest, core)
    }

    fn writer(&self) -> Writer {
        Writer { is_native: self.is_native, requests: 0, bytes: Vec::new() }
    }

    /// So many requests, each with its own reply subject. `request` gives the subject and the payload.
    fn requests(&self, count: u64, headers: &str, request: impl Fn(u64) -> (String, String)) -> Vec<u8> {
        let mut writer = self.writer();
        for number in 0..count {
            let (subject, payload) = request(number);
            writer.publish(&subject, &format!("_INBOX.a.{number}"), headers, &payload);
        }
        writer.bytes
    }

    fn publishes(&self, headers: &str) -> Vec<u8> {
        self.requests(MESSAGES, headers, |number| (format!("orders.{number}"), "x".repeat(PAYLOAD_BYTES)))
    }

    fn has_heard(&self, text: &str) -> bool {
        self.heard.windows(text.len()).any(|word| word == text.as_bytes())
    }

    fn request(&mut self, core: &mut Core, subject: &str, body: &str) {
        self.exchange(core, &self.requests(1, "", |_| (format!("$JS.API.{subject}"), body.to_owned())));
        assert!(self.has_heard("_response") && !self.has_heard("error"), "{subject} succeeds");
    }

    /// A case that sends `input` in each round, and whose answers contain `expected`.
    fn repeat(mut self, mut core: Core, input: Vec<u8>, expected: &str) -> Case {
        self.exchange(&mut core, &input);
        assert!(self.has_heard(expected) && !self.has_heard("error"), "the answers contain {expected}");
        case(core, move |core| self.exchange(core, &input))
    }

    /// Sends the client's input, and runs both shards and the disk until they are idle.
    fn exchange(&mut self, core: &mut Core, input: &[u8]) {
        core.handle(Event::Bytes(self.client.1, input));
        self.settle(core);
    }

    fn settle(&mut self, core: &mut Core) {
        let Rest { other, disk, client: (shard, _), heard, batches: count, .. } = self;
        let mut cores = if *shard == 0 { [core, other] } else { [other, core] };
        let (mut batches, mut worked) = (Vec::new(), true);
        heard.clear();
        *count = 0;
        while std::mem::take(&mut worked) {
            for own in [0, 1] {
                let core = &mut cores[own];
                if core.shard.is_behind() {
                    core.handle(Event::Continue);
                    worked = true;
                }
                if core.shard.streams_due().is_some_and(|due| due <= Nanos(1)) {
                    core.handle(Event::Streams(StreamsEvent::Turn));
                    worked = true;
                }
                for Operation { tag, file, action } in std::mem::take(&mut core.effects.disk) {
                    core.handle(Event::Streams(StreamsEvent::Disk(&mut Done {
                        tag,
                        result: disk.run(file, action),
                    })));
                    worked = true;
                }
                core.send(|_, bytes| heard.extend_from_slice(bytes));
                core.take_batches(1 - own as ShardId, |batch| batches.push(batch));
                for batch in batches.drain(..) {
                    *count += 1;
                    cores[1 - own].handle(Event::Mesh(own as ShardId, &batch));
                    worked = true;
                }
            }
        }
    }
}

/// Connects a client that subscribes to its inbox.
fn connect(core: &mut Core, is_native: bool) -> ConnectionId {
    if !is_native {
        return core.connect_nats(0, "SUB _INBOX.a.* 1\r\n");
    }
    let client = core.connect(0, false, false);
    let slow_consumer = SlowConsumer::Default;
    let subscribe =
        Subscribe { correlation_id: 0, id: 1, pattern: "_INBOX.a.*", queue_group: None, slow_consumer };
    let mut input = Vec::new();
    encode_control(&Control::Subscribe(subscribe), &mut input);
    core.say(client, &input);
    client
}

fn case(core: Core, round: impl FnMut(&mut Core) + 'static) -> Case {
    Case { core, round: Box::new(round), messages: MESSAGES, counter: Counter::MessagesOut }
}

/// Each message is routed, logged, stored and acknowledged. The simulated disk's copies are counted too.
fn publish(conditions: &[Condition], headers: &str) -> Case {
    let (rest, core) = Rest::new(conditions, "");
    let input = rest.publishes(headers);
    let counter = if conditions.contains(&Watched) { Counter::MessagesIn } else { Counter::MessagesOut };
    Case { counter, ..rest.repeat(core, input, "seq") }
}

/// Each message arrives in several receives, and displaces the oldest.
fn large_publish(conditions: &[Condition]) -> Case {
    const COUNT: u64 = 4;
    let (mut rest, core) = Rest::new(conditions, r#","max_msgs":64"#);
    let input = rest.requests(COUNT, "", |number| (format!("orders.{number}"), "x".repeat(64 << 10)));
    let round = move |core: &mut Core| {
        input.chunks(16 << 10).for_each(|part| core.handle(Event::Bytes(rest.client.1, part)));
        rest.settle(core);
        assert!(!rest.has_heard("error"), "the stream stores the messages");
    };
    Case { messages: COUNT, ..case(core, round) }
}

fn get(conditions: &[Condition]) -> Case {
    let (rest, core) = Rest::new(conditions, r#","allow_direct":true,"max_msgs_per_subject":1"#);
    let input =
        rest.requests(MESSAGES, "", |key| (format!("$JS.API.DIRECT.GET.S.orders.{key}"), String::new()));
    rest.repeat(core, input, "Nats-Sequence")
}

fn message_get(conditions: &[Condition]) -> Case {
    let (rest, core) = Rest::new(conditions, "");
    let get = |key| ("$JS.API.STREAM.MSG.GET.S".to_owned(), format!(r#"{{"last_by_subj":"orders.{key}"}}"#));
    let input = rest.requests(MESSAGES, "", get);
    rest.repeat(core, input, "data")
}

/// A stream with messages for more rounds than are counted, and a consumer with these further fields.
fn with_consumer(conditions: &[Condition], config: &str) -> (Rest, Core) {
    const STORED_ROUNDS: usize = 200;
    let (mut rest, mut core) = Rest::new(conditions, "");
    let input = rest.publishes("");
    (0..STORED_ROUNDS).for_each(|_| rest.exchange(&mut core, &input));
    let config =
        format!(r#"{{"stream_name":"S","config":{{"durable_name":"C","ack_policy":"explicit"{config}}}}}"#);
    rest.request(&mut core, "CONSUMER.CREATE.S.C", &config);
    (rest, core)
}

/// Each message is pulled and acknowledged. Reading the ack subjects is counted too.
fn pull(conditions: &[Condition], batch: u64, ack_reply: &'static str) -> Case {
    let (mut rest, core) = with_consumer(conditions, "");
    let pull = |_| ("$JS.API.CONSUMER.MSG.NEXT.S.C".to_owned(), batch.to_string());
    let pulls = rest.requests(MESSAGES / batch, "", pull);
    let mut acks = rest.writer();
    let round = move |core: &mut Core| {
        rest.exchange(core, &pulls);
        acks.acknowledge(&rest.heard, ack_reply);
        rest.exchange(core, &acks.bytes);
    };
    // A confirmation counts as a delivery.
    Case { messages: if ack_reply.is_empty() { MESSAGES } else { 2 * MESSAGES }, ..case(core, round) }
}

/// The acks of each round let the consumer deliver the messages of the next.
fn push(conditions: &[Condition]) -> Case {
    let config = format!(r#","deliver_subject":"pushed","max_ack_pending":{MESSAGES}"#);
    let (mut rest, mut core) = with_consumer(conditions, &config);
    rest.exchange(&mut core, b"SUB pushed 2\r\n");
    let mut acks = rest.writer();
    case(core, move |core| {
        acks.acknowledge(&rest.heard, "");
        rest.exchange(core, &acks.bytes);
    })
}

fn durable_group() -> Case {
    let (mut rest, mut core) = Rest::new(&[], "");
    rest.exchange(&mut core, format!("SUB jobs workers;ack;durable;prefetch={MESSAGES} 2\r\n").as_bytes());
    let (mut jobs, mut acks) = (rest.writer(), rest.writer());
    (0..MESSAGES).for_each(|_| jobs.publish("jobs", "", "", &"x".repeat(PAYLOAD_BYTES)));
    case(core, move |core| {
        rest.exchange(core, &jobs.bytes);
        acks.acknowledge(&rest.heard, "");
        rest.exchange(core, &acks.bytes);
    })
}

/// Each task is recorded, confirmed and queued.
fn submit() -> Case {
    let (rest, core) = Rest::new(&[], "");
    let input =
        rest.requests(MESSAGES, "", |_| ("$TASKAPI.submit.work".to_owned(), "x".repeat(PAYLOAD_BYTES)));
    rest.repeat(core, input, "Task-Id")
}

/// Writes an acknowledgement of each message in `heard`, all of which have a payload of `payload_bytes`.
pub fn acknowledge(mut heard: &[u8], payload_bytes: usize, answer: &mut Vec<u8>) {
    while let Some(start) = heard.iter().position(|&letter| letter == b'$') {
        heard = &heard[start..];
        let end = heard.iter().position(|&letter| letter == b' ').expect("a length follows");
        answer.extend_from_slice(b"PUB ");
        answer.extend_from_slice(&heard[..end]);
        answer.extend_from_slice(b" 4\r\n+ACK\r\n");
        heard = &heard[end + payload_bytes..];
    }
}
