//! Publishes, acks, pulls and gets that arrive together are handled as blocks, and output for another shard
//! is packed. They must give the same stored state, acknowledgements and deliveries as single messages on one
//! shard.

use super::server::Server;
use ringbolt_protocol::command::{Flags, Publish, SubjectRef};
use ringbolt_protocol::native::control::{Control, Hello, Pong, SlowConsumer, Subscribe, encode_control};
use ringbolt_protocol::native::decode::{DecodeLimits, Decoded, Frame, decode_frame};
use ringbolt_protocol::native::encode;
use ringbolt_protocol::nats::client::{Limits, Parsed, ServerOp, parse};
use ringbolt_server::sim::some_steps;
use ringbolt_shard::Dialect;
use ringbolt_shard::auth::account_policy::{Destination, SubjectMapping};
use ringbolt_shard::auth::{
    Access, AccountLink, Credential, LinkKind, Mapping, Permissions, Rule, Rules, Secret, User,
};
use ringbolt_shard::limits::rates::{RatePolicy, Rates};
use ringbolt_streams::AccountLimits;
use ringbolt_streams::sim::{Dice, Disk};
use ringbolt_testkit::seeds;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const SUBJECTS: [&str; 10] =
    ["s.a", "s.a", "s.b", "s.b.c", "s.x.y.z", "s.denied", "s.watched", "s.all.1", "t.a", "nobody"];
const PULL: &str = "CONSUMER.MSG.NEXT.S.C";
const STREAMS: [&str; 2] = ["S", "T"];

/// Some of the subjects and reply subjects of each stage.
const RELATED: [&str; 9] = [
    "s.b",
    "s.*.y.z",
    "$JS.API.DIRECT.GET.S.s.b.c",
    "$JS.API.STREAM.MSG.GET.T",
    "$JS.ACK.S.C.1.3.>",
    "$JS.ACK.S.C.1.*.9.>",
    "_INBOX.a.7",
    "_INBOX.a.21",
    "_INBOX.b.*",
];

/// What a reload adds to the settings.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Setting {
    None,
    /// An export, a mapping and a rate limit that apply to no message, and the export of spans.
    Unrelated,
    Export,
    Mapping,
    Denial,
    /// Messages beyond the first twelve are dropped.
    RateLimit,
}

const SETTINGS: [Setting; 6] = [
    Setting::None,
    Setting::Unrelated,
    Setting::Export,
    Setting::Mapping,
    Setting::Denial,
    Setting::RateLimit,
];

impl Setting {
    /// The patterns to which a setting of this kind applies.
    fn patterns(self, kind: Setting) -> &'static [&'static str] {
        match self {
            Setting::Unrelated => &["elsewhere.>", "s.unused"],
            _ if self == kind => &RELATED,
            _ => &[],
        }
    }

    fn access(self, has_permissions: bool) -> Access {
        let denied = ["s.denied", "_INBOX.denied.>"].iter().filter(|_| has_permissions);
        let deny: Vec<Rule> =
            denied.chain(self.patterns(Setting::Denial)).map(|rule| Rule::parse(rule).unwrap()).collect();
        let permissions = (!deny.is_empty()).then(|| Permissions {
            publish: Rules { allow: None, deny },
            subscribe: Rules::default(),
            responses: None,
        });
        let mut access = Access::default();
        access.no_auth_user =
            Some(access.add_user(User { permissions, ..User::new("a", Credential::Nkey, 0) }));
        access.allow_streams(0, Some(AccountLimits::NONE));
        access.span_percent = (self == Setting::Unrelated).into();
        let to = access.add_account("B").unwrap();
        access.add_user(User::new("b", Credential::Password(Secret::new("b")), to));
        for &pattern in self.patterns(Setting::Export) {
            let (kind, pattern) = (LinkKind::Stream, pattern.to_owned());
            access.links.push(AccountLink {
                kind,
                from: 0,
                pattern,
                to,
                mapping: Mapping::Same,
                allows_trace: false,
            });
        }
        for source in self.patterns(Setting::Mapping) {
            let subject = match source.split('.').next() {
                _ if source.ends_with('>') => "mapped.>",
                Some("s") => "t.mapped",
                _ => "mapped.request",
            };
            let destination =
                Destination { subject: subject.to_owned(), weight: 100, cluster: String::new() };
            access
                .policy_mut(0)
                .unwrap()
                .mappings
                .push(SubjectMapping::new(source, vec![destination]).unwrap());
        }
        access
    }

    fn rates(self) -> Rates {
        let mut rates = Rates { burst_nanos: 12_000_000, policy: RatePolicy::Drop, ..Rates::default() };
        rates.messages.connection = match self {
            Setting::Unrelated => 1_000_000,
            Setting::RateLimit => 1000,
            _ => 0,
        };
        rates
    }
}

/// How a client sends a list of operations.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Pace {
    Blocks,
    /// Together, but spelt or separated so that no block takes them.
    Pipelined,
    /// Each after the response to the one before.
    Singly,
}

/// For each subject, the messages that a client received. Errors are under the empty subject.
type Heard = BTreeMap<String, Vec<String>>;

#[derive(Clone)]
struct Case {
    seed: u64,
    shards: usize,
    client_shard: usize,
    is_native: bool,
    /// Takes effect in the middle of each stage.
    setting: Setting,
    config: Value,
    publishes: Vec<String>,
}

impl Case {
    fn new(seed: u64) -> Case {
        let dice = &mut Dice(seed);
        let shards = dice.pick(&[1, 2, 2, 3]);
        let config = json!({
            "storage": dice.pick(&["file", "file", "memory"]),
            "retention": dice.pick(&["limits", "limits", "workqueue"]),
            "discard": dice.pick(&["old", "new"]),
            "max_msgs": dice.pick(&[-1, -1, 7, 40]),
            "max_bytes": dice.pick(&[-1, -1, 1500, 6000]),
            "max_msgs_per_subject": dice.pick(&[-1, -1, 1, 3]),
            "max_msg_size": dice.pick(&[-1, 200]),
            "allow_direct": true,
            "allow_rollup_hdrs": true,
        });
        let mut subject = "s.a";
        let publishes = (0..1 + dice.below(150)).map(|number| {
            if dice.one_in(3) {
                subject = dice.pick(&SUBJECTS);
            }
            random_publish(subject, number, dice)
        });
        let publishes = publishes.collect();
        Case {
            seed,
            shards,
            client_shard: dice.below(shards),
            is_native: dice.one_in(3),
            setting: dice.pick(&SETTINGS),
            config,
            publishes,
        }
    }

    /// A NATS client of a server with two shards.
    fn plain(client_shard: usize) -> Case {
        let config = json!({ "allow_direct": true });
        Case { shards: 2, client_shard, is_native: false, config, ..Case::new(5) }
    }

    fn access(&self, setting: Setting) -> Access {
        setting.access(self.seed.is_multiple_of(2))
    }

    fn start(&self, disk: Disk) -> Session {
        let access = self.access(Setting::None);
        let mut server = Server::new(self.shards, &access, some_steps(self.seed)).with_streams(disk);
        let client = if self.is_native {
            server.open(self.client_shard, Dialect::Native, &native_greeting())
        } else {
            server.open_nats(self.client_shard, "SUB _INBOX.*.* 1\r\n")
        };
        let watched = "SUB s.watched 1\r\nSUB s.all.* 2\r\nSUB _INBOX.a.17 3\r\nSUB mapped.> 4\r\n";
        // Only the mesh turns the correlation id of an answer into a header for other NATS clients.
        let shard = if self.is_native { self.client_shard } else { 0 };
        let watcher = server.open_nats(shard, watched);
        let login = json!({ "verbose": false, "headers": true, "user": "b", "pass": "b" });
        let importer =
            server.open(shard, Dialect::Nats, format!("CONNECT {login}\r\nSUB > 1\r\n").as_bytes());
        Session { server, client, is_native: self.is_native, watcher, importer, dice: Dice(self.seed) }
    }

    /// Sends operations, with a reload after some of them. Another reload then undoes the first.
    fn stage(&self, session: &mut Session, operations: &[String], pace: Pace) -> Heard {
        let (before, after) = operations.split_at(Dice(self.seed).below(operations.len() / 2 + 1));
        let mut heard = session.say(before, pace);
        session.server.reload(&self.access(self.setting), self.setting.rates());
        heard.extend(session.say(after, pace));
        session.server.reload(&self.access(Setting::None), Rates::default());
        by_subject(heard)
    }

    fn start_with_streams(&self) -> Session {
        let mut session = self.start(Disk::default());
        for name in STREAMS {
            let mut config = self.config.clone();
            (config["name"], config["subjects"]) =
                (name.into(), json!([format!("{}.>", name.to_lowercase())]));
            session.api(&format!("STREAM.CREATE.{name}"), &config);
        }
        session
    }

    /// Publishes, gets, pulls and acknowledges. Returns what clients saw at each stage.
    fn play(&self, pace: Pace) -> (Vec<Heard>, usize) {
        let mut session = self.start_with_streams();
        let mut stages = vec![self.stage(&mut session, &self.publishes, pace), session.stored()];
        for kind in 0..3 {
            let gets: Vec<String> = (0..40).map(|number| get(kind, number)).collect();
            stages.push(self.stage(&mut session, &gets, pace));
        }

        let config =
            json!({ "stream_name": "S", "config": { "durable_name": "C", "ack_policy": "explicit" } });
        let pending = session.api("CONSUMER.CREATE.S.C", &config)["num_pending"].as_u64().unwrap();
        let pulls: Vec<String> = (0..pending as usize / 2).map(|number| request(PULL, number, "1")).collect();
        let pulled = self.stage(&mut session, &pulls, pace);
        let mut deliveries: Vec<String> = pulled.values().flatten().cloned().collect();
        deliveries.retain(|text| text.contains(" $JS.ACK."));
        deliveries.extend(session.pull(pace));
        stages.push(pulled);
        let dice = &mut Dice(!self.seed);
        let confirmed_one_in = dice.pick(&[1, 2, 15, 15]);
        let mut acks: Vec<String> =
            deliveries.iter().flat_map(|delivery| random_acks(delivery, confirmed_one_in, dice)).collect();
        for _ in 0..dice.below(4).min(acks.len()) {
            let (one, other) = (dice.below(acks.len()), dice.below(acks.len()));
            acks.swap(one, other);
        }
        stages.push(self.stage(&mut session, &acks, pace));
        let info = session.api("CONSUMER.INFO.S.C", &Value::Null).to_string();
        let consumer = [("first", deliveries), ("info", vec![info]), ("again", session.pull(pace))];
        stages.push(consumer.map(|(name, texts)| (name.to_owned(), texts)).into());
        stages.push(session.stored());
        for client in [session.watcher, session.importer] {
            stages.push(by_subject(operations(&session.server.read(client))));
        }
        (stages, session.server.blocks)
    }
}

fn request(subject: &str, number: usize, body: &str) -> String {
    format!("PUB $JS.API.{subject} _INBOX.a.{number} {}\r\n{body}\r\n", body.len())
}

/// A get of one of three kinds. The name of the stream that does not exist begins with that of another.
fn get(kind: usize, number: usize) -> String {
    let stream = match number {
        10 => "SS",
        34.. => "T",
        _ => "S",
    };
    let key = SUBJECTS[number % SUBJECTS.len()];
    match kind {
        0 => request(&format!("DIRECT.GET.{stream}.{key}"), number, ""),
        1 => request(&format!("DIRECT.GET.{stream}"), number, &json!({ "seq": number }).to_string()),
        _ => {
            request(&format!("STREAM.MSG.GET.{stream}"), number, &json!({ "last_by_subj": key }).to_string())
        }
    }
}

fn random_publish(subject: &str, number: usize, dice: &mut Dice) -> String {
    let reply = match dice.below(20) {
        0 => String::new(),
        1 => format!("_INBOX.denied.{number} "),
        2 => format!("_INBOX.b.{number} "),
        _ => format!("_INBOX.a.{number} "),
    };
    let payload = format!("{number}{}", "x".repeat(dice.pick(&[0, 0, 20, 20, 100, 100, 250, 600])));
    let header = match dice.below(30) {
        0..8 => format!("Nats-Msg-Id: {}", dice.below(20)),
        8 => format!("Nats-Expected-Last-Sequence: {}", dice.below(number + 1)),
        9 => "Nats-Expected-Last-Subject-Sequence: 0".to_owned(),
        10 => "Nats-Expected-Stream: T".to_owned(),
        11 => "Nats-Rollup: sub".to_owned(),
        12..15 => "Colour: red".to_owned(),
        15..18 => format!("traceparent: 00-{:032x}-00f067aa0ba902b7-01", 100 + dice.below(3)),
        18 => "Ringbolt-Compression: zstd".to_owned(),
        _ => return format!("PUB {subject} {reply}{}\r\n{payload}\r\n", payload.len()),
    };
    let headers = format!("NATS/1.0\r\n{header}\r\n\r\n");
    format!(
        "HPUB {subject} {reply}{} {}\r\n{headers}{payload}\r\n",
        headers.len(),
        headers.len() + payload.len()
    )
}

/// None, one or two responses to a delivery.
fn random_acks(delivery: &str, confirmed_one_in: usize, dice: &mut Dice) -> Vec<String> {
    let subject = delivery.split(' ').find(|word| word.starts_with("$JS.ACK.")).unwrap();
    let mut ack = |number| {
        let body = dice.pick(&["", "", "", "+ACK", "+ACK", "+ACK", "-NAK", "+TERM", "+WPI"]);
        let reply = if dice.one_in(confirmed_one_in) { format!("_INBOX.c.{number} ") } else { String::new() };
        (number == 0 && !dice.one_in(10) || dice.one_in(15))
            .then(|| format!("PUB {subject} {reply}{}\r\n{body}\r\n", body.len()))
    };
    (0..2).filter_map(&mut ack).collect()
}

/// Each message or error with its subject, in order.
fn operations(mut bytes: &[u8]) -> Vec<(String, String)> {
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    let mut found = Vec::new();
    let limits = Limits { line_bytes_max: 4096, payload_bytes_max: 1 << 20 };
    while let Parsed::Op { op: operation, consumed: length } = parse(bytes, &limits).unwrap() {
        let subject =
            if let ServerOp::Message(message) = operation { text(message.subject) } else { String::new() };
        found.push((subject, text(&bytes[..length])));
        bytes = &bytes[length..];
    }
    assert!(bytes.is_empty(), "the output ends with a whole operation");
    found
}

fn native_greeting() -> Vec<u8> {
    let slow_consumer = SlowConsumer::Default;
    let subscribe =
        Subscribe { correlation_id: 0, id: 1, pattern: "_INBOX.*.*", queue_group: None, slow_consumer };
    let mut frames = Vec::new();
    encode_control(&Control::Hello(Hello { version_min: 1, version_max: 1, ..Hello::PLAIN }), &mut frames);
    encode_control(&Control::Subscribe(subscribe), &mut frames);
    frames
}

/// The frame for a `PUB` or `HPUB`. The correlation ids count up, with gaps, and wrap around.
fn native_frame(operation: &str, number: u64) -> Vec<u8> {
    let (line, rest) = operation.split_once("\r\n").unwrap();
    let mut words: Vec<&str> = line.split(' ').collect();
    let payload = &rest.as_bytes()[..words.pop().unwrap().parse().unwrap()];
    let header_bytes = if words[0] == "HPUB" { words.pop().unwrap().parse().unwrap() } else { 0 };
    let publish = Publish {
        flags: Flags(if number % 29 == 28 { 2 << 3 } else { 0 }),
        timestamp_nanos: 0,
        correlation_id: (number + number / 13).wrapping_sub(5),
        subject: SubjectRef::Literal(words[1].as_bytes()),
        reply: words.get(2).map(|reply| reply.as_bytes()),
        header_bytes,
        payload,
    };
    let mut frame = Vec::new();
    encode::publish(&mut frame, &publish);
    frame
}

/// Like [`operations`], for a native client.
fn native_operations(mut bytes: &[u8]) -> Vec<(String, String)> {
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    let limits = DecodeLimits { body_bytes_max: 1 << 20 };
    let mut found = Vec::new();
    while let Decoded::Frame { frame, consumed } = decode_frame(bytes, &limits).unwrap() {
        found.push(match frame {
            Frame::Deliver(message) => {
                let SubjectRef::Literal(subject) = message.subject else { panic!("no subject is interned") };
                let numbers = (message.flags, message.correlation_id, message.header_bytes);
                let reply = text(message.reply.unwrap_or_default());
                (text(subject), format!("DELIVER {reply} {numbers:?}\r\n{}", text(message.payload)))
            }
            other => (String::new(), format!("{other:?}")),
        });
        bytes = &bytes[consumed..];
    }
    assert!(bytes.is_empty(), "the output ends with a whole frame");
    found
}

fn by_subject(operations: Vec<(String, String)>) -> Heard {
    let mut heard = Heard::new();
    operations.into_iter().for_each(|(subject, text)| heard.entry(subject).or_default().push(text));
    heard
}

fn body(message: &str) -> Option<Value> {
    serde_json::from_str(message.trim_end().rsplit("\r\n").next()?).ok()
}

struct Session {
    server: Server,
    client: usize,
    is_native: bool,
    watcher: usize,
    /// Receives everything in the account that imports.
    importer: usize,
    dice: Dice,
}

impl Session {
    fn encode(&self, operation: &str, number: u64, pace: Pace) -> Vec<u8> {
        match (self.is_native, pace) {
            (false, Pace::Blocks) => operation.into(),
            (false, _) => operation.replacen("PUB", "pub", 1).into(),
            (true, Pace::Blocks) => native_frame(operation, number),
            (true, _) => {
                let mut frames = native_frame(operation, number);
                encode_control(&Control::Pong(Pong { correlation_id: 0 }), &mut frames);
                frames
            }
        }
    }

    fn say(&mut self, texts: &[String], pace: Pace) -> Vec<(String, String)> {
        let encoded: Vec<_> =
            texts.iter().zip(0..).map(|(text, number)| self.encode(text, number, pace)).collect();
        if pace == Pace::Singly {
            encoded.iter().for_each(|operation| self.server.say(self.client, operation));
        } else {
            let input = encoded.concat();
            let (first, second) = input.split_at(self.dice.below(input.len() + 1));
            [first, second].into_iter().for_each(|part| self.server.say(self.client, part));
        }
        let output = self.server.read(self.client);
        if self.is_native { native_operations(&output) } else { operations(&output) }
    }

    fn send(&mut self, operations: &[String], pace: Pace) -> Heard {
        by_subject(self.say(operations, pace))
    }

    fn request(&mut self, subject: &str, request: &Value) -> Vec<String> {
        let text = if request.is_null() { String::new() } else { request.to_string() };
        let operation = format!("PUB $JS.API.{subject} _INBOX.api.0 {}\r\n{text}\r\n", text.len());
        self.say(&[operation], Pace::Singly).into_iter().map(|(_, text)| text).collect()
    }

    fn api(&mut self, subject: &str, request: &Value) -> Value {
        let response = body(&self.request(subject, request)[0]).unwrap();
        assert!(response["error"].is_null(), "{subject}: {response}");
        response
    }

    /// The state and the messages of all streams.
    fn stored(&mut self) -> Heard {
        let stream = |name: &str| {
            let mut texts = self.request(&format!("DIRECT.GET.{name}"), &json!({ "seq": 1, "batch": 1000 }));
            let info = self.api(&format!("STREAM.INFO.{name}"), &json!({ "subjects_filter": ">" }));
            texts.push(info["state"].to_string());
            (name.to_owned(), texts)
        };
        STREAMS.map(stream).into()
    }

    /// All deliveries that are due, from one pull or from one pull each.
    fn pull(&mut self, pace: Pace) -> Vec<String> {
        let request = json!({ "batch": if pace == Pace::Blocks { 1000 } else { 1 }, "no_wait": true });
        let mut deliveries = Vec::new();
        loop {
            let mut received = self.request(PULL, &request);
            received.retain(|text| text.contains(" $JS.ACK."));
            if received.is_empty() {
                return deliveries;
            }
            deliveries.append(&mut received);
        }
    }
}

fn assert_same(found: &Heard, expected: &Heard, context: &str) {
    for subject in found.keys().chain(expected.keys()) {
        assert_eq!(found.get(subject), expected.get(subject), "{context}, {subject:?}");
    }
}

#[test]
fn blocks_give_the_same_state_acknowledgements_and_deliveries_as_single_messages() {
    let mut blocks = 0;
    let mut imported = 0;
    for case in seeds::range(40).map(Case::new) {
        let (expected, _) = Case { shards: 1, client_shard: 0, ..case.clone() }.play(Pace::Singly);
        imported += expected.last().unwrap().len();
        for pace in [Pace::Pipelined, Pace::Blocks] {
            let (found, crossed) = case.play(pace);
            for (stage, (found, expected)) in found.iter().zip(&expected).enumerate() {
                assert_same(
                    found,
                    expected,
                    &format!(
                        "seed {}, {:?}, {pace:?}, stage {stage}, {}",
                        case.seed, case.setting, case.config
                    ),
                );
            }
            assert!(pace == Pace::Blocks || crossed == 0, "the reference has no blocks");
            blocks += crossed;
        }
    }
    assert!(blocks >= seeds::range(40).count() / 2, "only {blocks} blocks crossed the mesh");
    assert!(imported >= seeds::range(40).count() / 10, "only {imported} subjects were imported");
}

#[test]
fn each_kind_of_operation_forms_blocks_in_both_dialects_despite_unrelated_settings() {
    let kinds: [fn(usize) -> String; 7] = [
        |number| format!("PUB s.key.{number} _INBOX.a.{number} 1\r\nx\r\n"),
        |number| get(0, number),
        |number| get(1, number),
        |number| get(2, number),
        |number| request(PULL, number, "1"),
        |number| format!("PUB $JS.ACK.S.C.1.{number}.{number}.1.0 0\r\n\r\n"),
        |number| format!("PUB $JS.ACK.S.C.1.{number}.{number}.1.0 _INBOX.a.{number} 0\r\n\r\n"),
    ];
    for is_native in [false, true] {
        let case = Case { is_native, ..Case::plain(1) };
        let mut session = case.start_with_streams();
        session.api("CONSUMER.CREATE.S.C", &json!({ "stream_name": "S", "config": { "durable_name": "C" } }));
        session.server.reload(&case.access(Setting::Unrelated), Setting::Unrelated.rates());
        for kind in kinds {
            let before = session.server.blocks;
            session.send(&(1..10).map(kind).collect::<Vec<_>>(), Pace::Blocks);
            assert!(session.server.blocks > before, "native: {is_native}, {}", kind(1));
        }
    }
}

#[test]
fn the_acks_of_a_durable_group_have_the_same_effect_in_blocks() {
    let play = |client_shard, pace| {
        let mut session = Case::plain(client_shard).start(Disk::default());
        session.server.say(session.client, b"SUB jobs workers;ack;durable;prefetch=100 2\r\n");
        let jobs = session.send(&vec!["PUB jobs 1\r\nx\r\n".to_owned(); 80], Pace::Singly);
        let dice = &mut Dice(1);
        let mut acks: Vec<String> = jobs["jobs"].iter().flat_map(|job| random_acks(job, 10, dice)).collect();
        // The order of redeliveries depends on the pace.
        acks.retain(|ack| !ack.contains("-NAK"));
        let confirmations = session.send(&acks, pace);
        let stream = acks[0].split('.').nth(2).unwrap();
        let info = session.api(&format!("STREAM.INFO.{stream}"), &json!({ "deleted_details": true }));
        ((confirmations, info["state"].clone()), session.server.blocks)
    };
    let [(first, blocks), (second, more_blocks)] = [0, 1].map(|shard| play(shard, Pace::Blocks));
    let (expected, _) = play(0, Pace::Singly);
    assert!(expected.1["messages"].as_u64().unwrap() < 80, "{expected:?}");
    assert_eq!([&first, &second], [&expected; 2]);
    assert!(blocks + more_blocks > 0, "no block crossed the mesh");
}

#[test]
fn urgent_deliveries_of_any_size_stay_in_order_for_a_subscriber_on_any_shard() {
    for (client_shard, reader_shard) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        let publish = |bytes| format!("PUB s.a {bytes}\r\n{}\r\n", "x".repeat(bytes));
        let publishes = [20, 20, 600].repeat(10).into_iter().map(publish).collect();
        let case = Case { publishes, ..Case::plain(client_shard) };
        let mut session = case.start_with_streams();
        session.send(&case.publishes, Pace::Blocks);
        session.api("CONSUMER.CREATE.S.C", &json!({ "stream_name": "S", "config": { "durable_name": "C" } }));
        let reader = session.server.open_nats(reader_shard, "SUB reader 1\r\n");
        let headers = "NATS/1.0\r\nRingbolt-Priority: high\r\n\r\n";
        let sizes = format!("{} {}", headers.len(), headers.len() + 2);
        let pull = format!("HPUB $JS.API.CONSUMER.MSG.NEXT.S.C reader {sizes}\r\n{headers}30\r\n");
        session.send(&[pull], Pace::Blocks);
        let deliveries = operations(&session.server.read(reader));
        assert_eq!(deliveries.len(), 30);
        for ((_, text), sequence) in deliveries.iter().zip(1..) {
            assert!(text.contains(&format!(".C.1.{sequence}.{sequence}.")), "{sequence}: {text}");
        }
    }
}

/// The highest sequence that the stream `S` has acknowledged.
fn acknowledged(heard: &Heard) -> u64 {
    let acks = heard.values().flatten().filter_map(|text| body(text)).filter(|ack| ack["stream"] == "S");
    acks.filter_map(|ack| ack["seq"].as_u64()).max().unwrap_or(0)
}

#[test]
fn a_crash_inside_a_block_leaves_a_prefix_with_every_acknowledged_message() {
    let last_sequence = |session: &mut Session| {
        session.api("STREAM.INFO.S", &Value::Null)["state"]["last_seq"].as_u64().unwrap()
    };
    let mut partial = 0;
    for mut case in seeds::range(40).map(Case::new) {
        case.config["storage"] = "file".into();
        // A native frame depends on its position among the operations.
        case.is_native = false;
        let (mut session, dice) = (case.start_with_streams(), &mut Dice(!case.seed));
        session.server.operations_left = dice.below(6);
        let acknowledged = acknowledged(&session.send(&case.publishes, Pace::Blocks));
        let mut recovered = case.start(session.server.crash(dice));
        let last = last_sequence(&mut recovered);
        assert!(last >= acknowledged, "seed {}: {last} of {acknowledged} survived", case.seed);

        let (mut expected, mut rest) = (case.start_with_streams(), &case.publishes[..]);
        while last_sequence(&mut expected) < last {
            expected.send(rest.split_off(..1).unwrap(), Pace::Singly);
        }
        assert_eq!(recovered.stored()["S"], expected.stored()["S"], "seed {}", case.seed);
        // The recovered stream also knows the same message ids.
        let of_stream: Vec<String> =
            case.publishes.iter().filter(|text| text.contains("PUB s.")).cloned().collect();
        let again = [&mut recovered, &mut expected].map(|session| session.send(&of_stream, Pace::Blocks));
        assert_same(&again[0], &again[1], &format!("seed {}", case.seed));
        partial += usize::from(last > 0 && rest.len() > 20);
    }
    assert!(partial >= seeds::range(40).count() / 20, "only {partial} crashes fell inside the publishes");
}
