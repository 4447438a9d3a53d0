//! Pub/sub with the settings and the messages of real deployments.

use crate::case::{Case, Make};
use crate::cases::{permitted_access, publishes};
use crate::core::Core;
use ringbolt_protocol::command::{Flags, Publish, SubjectRef};
use ringbolt_protocol::native::control::{Control, SlowConsumer, Subscribe, encode_control};
use ringbolt_protocol::native::encode;
use ringbolt_shard::auth::account_policy::{Destination, SubjectMapping};
use ringbolt_shard::auth::{Access, AccountLink, LinkKind, Mapping};
use ringbolt_shard::metrics::Counter;

const MESSAGES: u64 = 192;
const TRACED: &str =
    "NATS/1.0\r\ntraceparent: 00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01\r\n\r\n";
const PLAIN: &[&str] = &["SUB orders.* 1\r\n"];
const GROUP: &[&str] = &["SUB orders.* workers 1\r\n"; 8];

pub const CASES: &[(&str, Make)] = &[
    ("traffic: no settings", || nats(Core::new(), PLAIN, uniform())),
    ("traffic: unrelated export", || nats(core_with(export("orders.public.>")), PLAIN, uniform())),
    ("traffic: unrelated mapping", || nats(core_with(mapping("orders.old.*")), PLAIN, uniform())),
    ("traffic: rate limit", || nats(rate_limited(), PLAIN, uniform())),
    ("traffic: exported", || nats(core_with(export("orders.>")), PLAIN, uniform())),
    ("traffic: mapped", || nats(core_with(mapping("orders.*")), PLAIN, uniform())),
    ("traffic: reply subjects", || nats(Core::new(), PLAIN, requests())),
    ("traffic: trace header", || nats(Core::new(), PLAIN, traced(1, &[128]))),
    ("traffic: queue group", || nats(Core::new(), GROUP, uniform())),
    ("traffic: requests to a queue group", || nats(Core::new(), GROUP, requests())),
    ("traffic: native, literal subject", || native(1, false)),
    ("traffic: native, many subjects", || native(MESSAGES, false)),
    ("traffic: native, traced requests", || native(1, true)),
    ("traffic: two shards", || across(PLAIN, uniform())),
    ("traffic: two shards, queue group", || across(GROUP, uniform())),
    ("traffic: two shards, traced, many subjects", || across(PLAIN, traced(MESSAGES, &[200]))),
    ("production: 200 B", || nats(production(), PLAIN, traced(MESSAGES, &[200]))),
    ("production: 200 B to 64 KiB", || {
        nats(production(), PLAIN, traced(MESSAGES, &[200, 200, 1024, 200, 200, 4096, 200, 64 << 10]))
    }),
    ("production: half are mapped or exported", || {
        let says: String = (0..MESSAGES)
            .map(|n| format!("SUB orders.{n}{} {n}\r\n", if n % 4 == 3 { ".shared" } else { "" }))
            .collect();
        let subject = |n| format!("orders.{n}{}", ["", ".old", "", ".shared"][n as usize % 4]);
        nats(production(), &[&says], traced_to(subject, &[200]))
    }),
    ("production: a subscription per subject", || {
        let says: String = (0..MESSAGES).map(|n| format!("SUB orders.{n} {n}\r\n")).collect();
        nats(production(), &[&says], traced(MESSAGES, &[200]))
    }),
];

fn export(pattern: &str) -> impl FnOnce(&mut Access) {
    move |access| {
        let to = access.add_account("importer").expect("an account");
        access.links.push(AccountLink {
            kind: LinkKind::Stream,
            from: 0,
            pattern: pattern.into(),
            to,
            mapping: Mapping::Same,
            allows_trace: false,
        });
    }
}

fn mapping(source: &str) -> impl FnOnce(&mut Access) {
    move |access| {
        let destination = Destination { subject: "orders.$1".into(), weight: 100, cluster: String::new() };
        let mapping = SubjectMapping::new(source, vec![destination]).expect("a mapping");
        access.policy_mut(0).expect("an account").mappings.push(mapping);
    }
}

fn core_with(setting: impl FnOnce(&mut Access)) -> Core {
    let mut access = Access::default();
    setting(&mut access);
    Core::of(0, 1, &access)
}

fn rate_limited() -> Core {
    Core::limited(0, 1, &Access::default(), |limits| {
        limits.rates.messages.connection = 100_000_000;
        limits.rates.burst_nanos = 1_000_000_000;
    })
}

fn production() -> Core {
    let mut access = permitted_access("admin.>");
    export("orders.*.shared")(&mut access);
    mapping("orders.*.old")(&mut access);
    Core::limited(0, 1, &access, |limits| limits.payload_bytes_max = 1 << 20)
}

fn uniform() -> Vec<u8> {
    publishes(MESSAGES, |_| "orders.eu".into(), 128)
}

fn requests() -> Vec<u8> {
    publishes(MESSAGES, |n| format!("orders.eu _INBOX.a.{n}"), 128)
}

fn traced(subjects: u64, sizes: &[usize]) -> Vec<u8> {
    traced_to(|n| format!("orders.{}", n % subjects), sizes)
}

fn traced_to(subject: impl Fn(u64) -> String, sizes: &[usize]) -> Vec<u8> {
    let publish = |(n, &size): (u64, &usize)| {
        let whole = TRACED.to_owned() + &"x".repeat(size);
        format!("HPUB {} {} {}\r\n{whole}\r\n", subject(n), TRACED.len(), whole.len())
    };
    (0..MESSAGES).zip(sizes.iter().cycle()).map(publish).collect::<String>().into()
}

fn subscribe(core: &mut Core, subscribers: &[&str]) {
    for (slot, says) in (1..).zip(subscribers) {
        core.connect_nats(slot, says);
    }
}

fn nats(mut core: Core, subscribers: &[&str], input: Vec<u8>) -> Case {
    let publisher = core.connect_nats(0, "");
    subscribe(&mut core, subscribers);
    Case::says(core, publisher, input, MESSAGES)
}

/// The work of both shards.
fn across(subscribers: &[&str], input: Vec<u8>) -> Case {
    let mut cores = Core::pair();
    let publisher = cores[0].connect_nats(0, "");
    subscribe(&mut cores[1], subscribers);
    Core::meet(&mut cores);
    let [mut sender, core] = cores;
    let round = move |core: &mut Core| {
        sender.say(publisher, &input);
        sender.take_batches(1, |batch| core.receive(0, &batch));
    };
    Case { core, round: Box::new(round), messages: MESSAGES, counter: Counter::MessagesOut }
}

/// Like the client libraries, neither side interns subjects.
fn native(subjects: u64, is_traced_request: bool) -> Case {
    let mut core = Core::new();
    let publisher = core.connect_native(0, false);
    let subscriber = core.connect_native(1, false);
    let subscribe = Subscribe {
        correlation_id: 0,
        id: 1,
        pattern: "orders.*",
        queue_group: None,
        slow_consumer: SlowConsumer::Default,
    };
    let mut input = Vec::new();
    encode_control(&Control::Subscribe(subscribe), &mut input);
    core.say(subscriber, &input);
    input.clear();
    let block = if is_traced_request { TRACED } else { "" };
    for n in 0..MESSAGES {
        let subject = format!("orders.{}", n % subjects);
        let publish = Publish {
            flags: Flags::default(),
            timestamp_nanos: 1,
            correlation_id: n,
            subject: SubjectRef::Literal(subject.as_bytes()),
            reply: is_traced_request.then_some(b"_INBOX.a"),
            header_bytes: block.len() as u32,
            payload: &[block.as_bytes(), &[1; 128]].concat(),
        };
        encode::publish(&mut input, &publish);
    }
    Case::says(core, publisher, input, MESSAGES)
}
