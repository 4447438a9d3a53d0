//! Runs with replies, headers, changing subjects and queue groups deliver the same bytes as single messages,
//! also while settings change.

use super::server::Server;
use ringbolt_protocol::command::{Flags, Publish, SubjectRef};
use ringbolt_protocol::native::batch::BatchWriter;
use ringbolt_protocol::native::control::SlowConsumer;
use ringbolt_protocol::native::encode;
use ringbolt_server::sim::{SimClient, some_steps};
use ringbolt_shard::Dialect;
use ringbolt_shard::auth::account_policy::{Destination, SubjectMapping, TraceSampling};
use ringbolt_shard::auth::{
    Access, AccountLink, Credential, LinkKind, Mapping, Permissions, Rule, Rules, Secret, User,
};
use ringbolt_shard::limits::rates::{RatePolicy, Rates};
use ringbolt_streams::sim::Dice;
use ringbolt_testkit::seeds;

const AMPLE_STEPS: (u32, u32) = (1 << 20, 1 << 20);
/// The first tokens of subjects. A native publisher numbers their subjects that end in `.0` from 1.
const FAMILIES: [&str; 10] =
    ["plain", "exact", "group", "groups", "twice", "few", "none", "own", "named", "$odd"];
const SUBSCRIPTIONS: [&str; 8] = [
    "SUB plain.* 1\r\nSUB exact.0 2\r\nSUB exact.1 3\r\nSUB $odd.* 4\r\n",
    "SUB plain.> 1\r\nSUB groups.* 2\r\nSUB moved.* 3\r\n",
    "CONNECT {\"verbose\":false,\"headers\":false}\r\nSUB plain.* 1\r\nSUB group.* q 2\r\n",
    "SUB group.* q 1\r\nSUB groups.* q 2\r\nSUB plain.* 1234567\r\n",
    "SUB group.* q 1\r\nSUB groups.* q 2\r\n",
    "SUB group.0 q 1\r\nSUB groups.* r 2\r\n",
    "SUB groups.* r 1\r\nSUB twice.* q 2\r\n",
    "SUB twice.* 1\r\nSUB twice.* q 2\r\nSUB twice.* q 3\r\n",
];
const TRACE_PARENT: &str = "traceparent: 00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
const ODD_HEADERS: [&str; 4] =
    ["RINGBOLT-REPLY: forged", "Nats-Msg-Id: 1", "Ringbolt-Correlation-Id: 7", "Ringbolt-Result: plain.0"];

/// What a reload adds. Rules apply to the subjects that end in `.0`.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Setting {
    Nothing,
    Export,
    Mapping,
    DenyPublish,
    DenySubscribe,
    /// Only on one shard. The search for a member on others reorders their random draws.
    DenyMembers,
    MessageRate,
    ByteRate,
    Trace,
}

impl Setting {
    const ALL: [Setting; 9] = [
        Setting::Nothing,
        Setting::Export,
        Setting::Mapping,
        Setting::DenyPublish,
        Setting::DenySubscribe,
        Setting::DenyMembers,
        Setting::MessageRate,
        Setting::ByteRate,
        Setting::Trace,
    ];

    fn access(self) -> Access {
        let mut access = Access::default();
        let to = access.add_account("importer").unwrap();
        access.add_user(User::new("importer", Credential::Password(Secret::new("secret")), to));
        let rules = |denied| Rules { allow: None, deny: vec![Rule::parse(denied).unwrap()] };
        let permissions = Some(Permissions {
            publish: rules(if self == Setting::DenyPublish { "*.0" } else { "other" }),
            subscribe: rules(match self {
                Setting::DenySubscribe => "plain.0",
                Setting::DenyMembers => "*.0",
                _ => "other",
            }),
            responses: None,
        });
        access.no_auth_user =
            Some(access.add_user(User { permissions, ..User::new("a", Credential::Nkey, 0) }));
        let pattern = if self == Setting::Export { "*.0" } else { "plain.other.>" }.to_owned();
        access.links.push(AccountLink {
            kind: LinkKind::Stream,
            from: 0,
            pattern,
            to,
            mapping: Mapping::Same,
            allows_trace: false,
        });
        let policy = access.policy_mut(0).unwrap();
        let source = if self == Setting::Mapping { "*.0" } else { "plain.other.*" };
        let destination = Destination { subject: "moved.$1".into(), weight: 100, cluster: String::new() };
        policy.mappings.push(SubjectMapping::new(source, vec![destination]).unwrap());
        // A message that is not sampled gets a header that says so.
        policy.trace =
            (self == Setting::Trace).then(|| TraceSampling { destination: "traces".into(), percent: 0 });
        access
    }

    fn rates(self) -> Rates {
        let mut rates = Rates { burst_nanos: 1_000_000_000, policy: RatePolicy::Drop, ..Rates::default() };
        match self {
            Setting::MessageRate => rates.messages.connection = 25,
            Setting::ByteRate => rates.bytes.connection = 1000,
            _ => {}
        }
        rates
    }
}

fn open_importer(server: &mut Server, shard: usize) -> usize {
    let says = "CONNECT {\"verbose\":false,\"headers\":true,\
        \"user\":\"importer\",\"pass\":\"secret\"}\r\nSUB > 1\r\n";
    server.open(shard, Dialect::Nats, says.as_bytes())
}

fn open_native(server: &mut Server, shard: usize, prepare: impl FnOnce(&mut SimClient)) -> usize {
    let mut client = SimClient::default();
    client.hello();
    prepare(&mut client);
    server.open(shard, Dialect::Native, &client.take_written())
}

fn open_publisher(server: &mut Server, dialect: Dialect) -> usize {
    if dialect == Dialect::Nats {
        let says = "CONNECT {\"echo\":false,\"verbose\":false,\"pedantic\":false,\"headers\":true,\
            \"no_responders\":true}\r\nSUB inbox.* 1\r\nSUB own.* 2\r\n";
        return server.open_nats(0, says);
    }
    open_native(server, 0, |client| {
        for (family, number) in FAMILIES.iter().zip(1..) {
            client.intern(number, &format!("{family}.0"));
        }
    })
}

/// What each client receives. The setting holds during the second of three phases.
fn play(seed: u64, (dialect, setting): (Dialect, Setting), phases: &[Vec<Vec<u8>>; 3]) -> Vec<String> {
    let dice = &mut Dice(!seed);
    let shards = if setting == Setting::DenyMembers { 1 } else { 1 + dice.below(3) };
    let steps = dice.pick(&[AMPLE_STEPS, some_steps(seed)]);
    let server = &mut Server::new(shards, &Setting::Nothing.access(), steps);
    for says in SUBSCRIPTIONS {
        server.open_nats(dice.below(shards), says);
    }
    server.open_nats(0, "SUB few.* 1\r\nUNSUB 1 5\r\n");
    open_importer(server, dice.below(shards));
    open_native(server, dice.below(shards), |client| {
        client.subscribe(1, "plain.*", None, SlowConsumer::Default);
        client.subscribe(2, "exact.0", None, SlowConsumer::Default);
        client.subscribe(3, "group.*", Some("q"), SlowConsumer::Default);
    });
    open_native(server, dice.below(shards), |client| {
        client.intern(1, "named.1");
        client.subscribe(1, "named.*", None, SlowConsumer::Default);
    });
    let publisher = open_publisher(server, dialect);
    for (pieces, setting) in phases.iter().zip([Setting::Nothing, setting, Setting::Nothing]) {
        server.reload(&setting.access(), setting.rates());
        pieces.iter().for_each(|piece| server.say(publisher, piece));
    }
    (0..=publisher).map(|client| server.read(client).escape_ascii().to_string()).collect()
}

/// What the messages of a burst have in common.
#[derive(Clone, Copy, Default, Debug)]
struct Burst {
    family: usize,
    changes_subject: bool,
    has_reply: bool,
    has_headers: bool,
    is_interned: bool,
    is_batch: bool,
    /// Some messages need more than delivery.
    has_odd_ones: bool,
}

impl Burst {
    fn random(dice: &mut Dice) -> Burst {
        Burst {
            family: if dice.one_in(2) { dice.below(4) } else { dice.below(FAMILIES.len()) },
            changes_subject: dice.one_in(2),
            has_reply: dice.one_in(3),
            has_headers: dice.one_in(3),
            is_interned: dice.one_in(4),
            is_batch: dice.one_in(6),
            has_odd_ones: dice.one_in(2),
        }
    }

    fn operation(self, dialect: Dialect, dice: &mut Dice) -> Vec<u8> {
        let family = FAMILIES[self.family];
        let mut last = if self.changes_subject {
            dice.pick(&["0", "1", "1", "2", "a-rather-long-last-token-of-a-subject"])
        } else {
            "0"
        };
        let mut reply = self.has_reply.then(|| dice.pick(&["inbox.1", "inbox.22"]));
        let mut line = self.has_headers.then(|| dice.pick(&[TRACE_PARENT, "A: b"]));
        let mut bytes = dice.pick(&[0, 3, 16, 40, 100]);
        let mut zero = "";
        // A member that refuses a message passes it to another shard, where later ones may overtake it.
        let is_refusable = !family.starts_with("group");
        match self.has_odd_ones.then(|| dice.below(40)) {
            Some(0) if is_refusable => last = dice.pick(&["*", ".x"]),
            Some(1) if is_refusable => reply = Some("inbox.*"),
            Some(2) => reply = dice.pick(&[Some("_R_.x"), Some("inbox.3"), None]),
            Some(3) => line = Some(dice.pick(&ODD_HEADERS)),
            Some(4) => bytes = 1000,
            Some(5) => zero = "0",
            _ => {}
        }
        let subject = format!("{family}.{last}");
        let block = line.map_or(String::new(), |line| format!("NATS/1.0\r\n{line}\r\n\r\n"));
        let whole = block.clone() + &dice.below(10).to_string().repeat(bytes);
        if dialect == Dialect::Nats {
            let subjects = reply.map_or(subject.clone(), |reply| format!("{subject} {reply}"));
            let head = match block.len() {
                0 => format!("PUB {subjects}"),
                bytes => format!("HPUB {subjects} {bytes}"),
            };
            return format!("{head} {zero}{}\r\n{whole}\r\n", whole.len()).into();
        }
        let subject = if self.is_interned {
            SubjectRef::Interned(self.family as u32 + 1)
        } else {
            SubjectRef::Literal(subject.as_bytes())
        };
        self.frame(&Publish {
            flags: Flags::default(),
            timestamp_nanos: dice.below(1000) as u64,
            correlation_id: dice.one_in(20).into(),
            subject,
            reply: reply.map(str::as_bytes),
            header_bytes: block.len() as u32,
            payload: whole.as_bytes(),
        })
    }

    fn frame(self, publish: &Publish<'_>) -> Vec<u8> {
        let mut frame = Vec::new();
        if !self.is_batch {
            encode::publish(&mut frame, publish);
            return frame;
        }
        let Publish { flags, timestamp_nanos, correlation_id, subject, payload, .. } = *publish;
        let writer = BatchWriter::publish(&mut frame, flags, timestamp_nanos, correlation_id, subject);
        for _ in 0..3 {
            writer.message_head(payload.len(), &mut frame);
            frame.extend_from_slice(payload);
        }
        writer.finish(&mut frame);
        frame
    }
}

#[test]
fn any_messages_that_arrive_together_are_delivered_like_single_ones_across_reloads() {
    for seed in seeds::range(500) {
        let dice = &mut Dice(seed);
        let case @ (dialect, _) = (dice.pick(&[Dialect::Nats, Dialect::Native]), dice.pick(&Setting::ALL));
        let mut burst = Burst::random(dice);
        let mut operation = |_| {
            if dice.one_in(25) {
                burst = Burst::random(dice);
            }
            burst.operation(dialect, dice)
        };
        let alone: [Vec<Vec<u8>>; 3] = [20, 50, 20].map(|count| (0..count).map(&mut operation).collect());
        let together =
            alone.each_ref().map(|all| all.concat().chunks(500 + dice.below(8000)).map(Vec::from).collect());
        let expected = play(seed, case, &alone);
        for (client, found) in play(seed, case, &together).iter().enumerate() {
            assert_eq!(*found, expected[client], "seed {seed}, {case:?}, client {client}");
        }
    }
}

/// Sends a burst of 30 messages. Returns whether a run has crossed the mesh.
fn send(server: &mut Server, (publisher, dialect): (usize, Dialect), burst: Burst) -> bool {
    let dice = &mut Dice(1);
    let before = server.runs;
    let input: Vec<u8> = (0..30).flat_map(|_| burst.operation(dialect, dice)).collect();
    server.say(publisher, &input);
    server.runs > before
}

fn count(server: &mut Server, client: usize, text: &str) -> usize {
    String::from_utf8_lossy(&server.read(client)).matches(text).count()
}

#[test]
fn each_kind_of_traffic_forms_runs_beside_unrelated_rules_and_within_a_rate_limit() {
    let plain = Burst::default();
    for dialect in [Dialect::Nats, Dialect::Native] {
        for burst in [
            plain,
            Burst { changes_subject: true, ..plain },
            Burst { has_reply: true, ..plain },
            Burst { has_headers: true, ..plain },
        ] {
            for says in ["SUB plain.* 1\r\n", "SUB plain.* q 1\r\n"] {
                let server = &mut Server::new(2, &Setting::Nothing.access(), AMPLE_STEPS);
                server.reload(&Setting::Nothing.access(), Setting::MessageRate.rates());
                let subscriber = server.open_nats(1, says);
                let publisher = open_publisher(server, dialect);
                assert!(send(server, (publisher, dialect), burst), "{dialect:?} {burst:?} {says}");
                assert_eq!(count(server, subscriber, "MSG plain."), 25, "{dialect:?} {burst:?} {says}");
            }
        }
    }
}

#[test]
fn a_reloaded_rule_applies_to_a_cached_subject_until_it_is_removed() {
    for dialect in [Dialect::Nats, Dialect::Native] {
        let server = &mut Server::new(2, &Setting::Nothing.access(), AMPLE_STEPS);
        let subscribers = [
            server.open_nats(1, "SUB plain.0 1\r\n"),
            server.open_nats(1, "SUB moved.plain 1\r\n"),
            open_importer(server, 1),
        ];
        let publisher = open_publisher(server, dialect);
        for ruled in [
            (Setting::Export, [30, 0, 30]),
            (Setting::Mapping, [0, 30, 0]),
            (Setting::DenyPublish, [0, 0, 0]),
        ] {
            for (setting, expected) in [(Setting::Nothing, [30, 0, 0]), ruled] {
                server.reload(&setting.access(), setting.rates());
                let has_run = send(server, (publisher, dialect), Burst::default());
                assert!(has_run || setting != Setting::Nothing, "{dialect:?} before {ruled:?}");
                assert_eq!(subscribers.map(|client| count(server, client, "MSG ")), expected, "{setting:?}");
            }
        }
    }
}

#[test]
fn a_forged_header_is_removed_at_every_offset() {
    let server = &mut Server::new(1, &Access::default(), AMPLE_STEPS);
    let client = server.open_nats(0, "SUB a 1\r\n");
    for (offset, name) in
        (0..40).flat_map(|offset| [(offset, "RINGBOLT-Reply"), (offset, "nats-request-info")])
    {
        let kept = format!("NATS/1.0\r\nA: {}\r\n", "b".repeat(offset));
        let block = format!("{kept}{name}: x\r\n\r\n");
        server.say(client, format!("HPUB a {0} {0}\r\n{block}\r\n", block.len()).repeat(4).as_bytes());
        assert_eq!(count(server, client, &format!("{kept}\r\n")), 4, "{block}");
    }
}
