//! Publishes, acks and gets that arrive together are handled as blocks. They must give the same stored
//! state, acknowledgements and deliveries as single messages.

use super::server::Server;
use ringbolt_protocol::nats::client::{Limits, Parsed, ServerOp, parse};
use ringbolt_server::sim::some_steps;
use ringbolt_shard::auth::{Access, Credential, Permissions, Rule, Rules, User};
use ringbolt_streams::AccountLimits;
use ringbolt_streams::sim::{Dice, Disk};
use ringbolt_testkit::seeds;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const SUBJECTS: [&str; 10] =
    ["s.a", "s.a", "s.b", "s.b.c", "s.x.y.z", "s.denied", "s.watched", "s.all.1", "t.a", "nobody"];
const STREAMS: [&str; 2] = ["S", "T"];

/// How a client sends a list of operations.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Pace {
    Blocks,
    /// Together, but spelt so that no block takes them.
    Pipelined,
    /// Each after the response to the one before.
    Singly,
}

/// For each subject, the messages that a client received. Errors are under the empty subject.
type Heard = BTreeMap<String, Vec<String>>;

struct Case {
    seed: u64,
    shards: usize,
    client_shard: usize,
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
        Case { seed, shards, client_shard: dice.below(shards), config, publishes }
    }

    fn start(&self, disk: Disk) -> Session {
        let deny = ["s.denied", "_INBOX.denied.>"].map(|rule| Rule::parse(rule).unwrap()).into();
        let publish = Rules { allow: None, deny };
        let permissions = Permissions { publish, subscribe: Rules::default(), responses: None };
        let permissions = self.seed.is_multiple_of(2).then_some(permissions);
        let mut access = Access::default();
        access.no_auth_user =
            Some(access.add_user(User { permissions, ..User::new("a", Credential::Nkey, 0) }));
        access.allow_streams(0, Some(AccountLimits::NONE));
        let mut server = Server::new(self.shards, &access, some_steps(self.seed)).with_streams(disk);
        let client = server.open_nats(self.client_shard, "SUB _INBOX.*.* 1\r\n");
        let watcher = server.open_nats(0, "SUB s.watched 1\r\nSUB s.all.* 2\r\nSUB _INBOX.a.17 3\r\n");
        Session { server, client, watcher, dice: Dice(self.seed) }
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
        let mut stages = vec![session.send(&self.publishes, pace), session.stored()];
        let gets = SUBJECTS.iter().cycle().take(25).zip(0..);
        let gets =
            gets.map(|(key, number)| format!("PUB $JS.API.DIRECT.GET.S.{key} _INBOX.a.{number} 0\r\n\r\n"));
        stages.push(session.send(&gets.collect::<Vec<_>>(), pace));

        let config =
            json!({ "stream_name": "S", "config": { "durable_name": "C", "ack_policy": "explicit" } });
        session.api("CONSUMER.CREATE.S.C", &config);
        let deliveries = session.pull(pace);
        let dice = &mut Dice(!self.seed);
        let mut acks: Vec<String> =
            deliveries.iter().flat_map(|delivery| random_acks(delivery, dice)).collect();
        for _ in 0..dice.below(4).min(acks.len()) {
            let (one, other) = (dice.below(acks.len()), dice.below(acks.len()));
            acks.swap(one, other);
        }
        stages.push(session.send(&acks, pace));
        let info = session.api("CONSUMER.INFO.S.C", &Value::Null).to_string();
        let consumer = [("first", deliveries), ("info", vec![info]), ("again", session.pull(pace))];
        stages.push(consumer.map(|(name, texts)| (name.to_owned(), texts)).into());
        stages.push(session.stored());
        stages.push(by_subject(&session.server.read(session.watcher)));
        (stages, session.server.blocks)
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
fn random_acks(delivery: &str, dice: &mut Dice) -> Vec<String> {
    let subject = delivery.split(' ').find(|word| word.starts_with("$JS.ACK.")).unwrap();
    let mut ack = |number| {
        let body = dice.pick(&["", "", "", "+ACK", "+ACK", "+ACK", "-NAK", "+TERM", "+WPI"]);
        let reply = if dice.one_in(15) { format!("_INBOX.c.{number} ") } else { String::new() };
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

fn by_subject(bytes: &[u8]) -> Heard {
    let mut heard = Heard::new();
    operations(bytes).into_iter().for_each(|(subject, text)| heard.entry(subject).or_default().push(text));
    heard
}

fn body(message: &str) -> Option<Value> {
    serde_json::from_str(message.trim_end().rsplit("\r\n").next()?).ok()
}

struct Session {
    server: Server,
    client: usize,
    watcher: usize,
    dice: Dice,
}

impl Session {
    fn say(&mut self, operations: &[String], pace: Pace) -> Vec<u8> {
        let misspelt = operations.iter().map(|operation| operation.replacen("PUB", "pub", 1));
        if pace == Pace::Singly {
            misspelt.for_each(|operation| self.server.say(self.client, operation.as_bytes()));
        } else {
            let input = if pace == Pace::Blocks { operations.concat() } else { misspelt.collect() };
            let (first, second) = input.as_bytes().split_at(self.dice.below(input.len() + 1));
            [first, second].into_iter().for_each(|part| self.server.say(self.client, part));
        }
        self.server.read(self.client)
    }

    fn send(&mut self, operations: &[String], pace: Pace) -> Heard {
        by_subject(&self.say(operations, pace))
    }

    fn request(&mut self, subject: &str, request: &Value) -> Vec<String> {
        let text = if request.is_null() { String::new() } else { request.to_string() };
        let operation = format!("PUB $JS.API.{subject} _INBOX.api.0 {}\r\n{text}\r\n", text.len());
        operations(&self.say(&[operation], Pace::Singly)).into_iter().map(|(_, text)| text).collect()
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
            let mut received = self.request("CONSUMER.MSG.NEXT.S.C", &request);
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
    for case in seeds::range(120).map(Case::new) {
        let (expected, _) = case.play(Pace::Singly);
        for pace in [Pace::Pipelined, Pace::Blocks] {
            let (found, crossed) = case.play(pace);
            for (stage, (found, expected)) in found.iter().zip(&expected).enumerate() {
                assert_same(
                    found,
                    expected,
                    &format!("seed {}, {pace:?}, stage {stage}, {}", case.seed, case.config),
                );
            }
            assert!(pace == Pace::Blocks || crossed == 0, "the reference has no blocks");
            blocks += crossed;
        }
    }
    assert!(blocks >= seeds::range(120).count() / 2, "only {blocks} blocks crossed the mesh");
}

#[test]
fn urgent_deliveries_of_any_size_stay_in_order_for_a_subscriber_on_any_shard() {
    for (client_shard, reader_shard) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        let publish = |bytes| format!("PUB s.a {bytes}\r\n{}\r\n", "x".repeat(bytes));
        let publishes = [20, 20, 600].repeat(10).into_iter().map(publish).collect();
        let case = Case { seed: 5, shards: 2, client_shard, config: json!({}), publishes };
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
    for mut case in seeds::range(120).map(Case::new) {
        case.config["storage"] = "file".into();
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
    assert!(partial >= seeds::range(120).count() / 20, "only {partial} crashes fell inside the publishes");
}
