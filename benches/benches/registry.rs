//! Lookups and calls among 10 000 agents through a whole shard: from request bytes to reply bytes.

#[allow(dead_code, reason = "other benchmarks use the rest")]
mod core;

use self::core::Core;
use criterion::{Criterion, criterion_group};
use ringbolt_shard::control::{ControlCommand, RegistrySettings};
use ringbolt_shard::internal::random::Random;
use ringbolt_shard::{ConnectionId, Event};

fn request(operation: &str, body: &str) -> String {
    format!("PUB $REG.{operation} inbox {}\r\n{body}\r\n", body.len())
}

fn exchange(core: &mut Core, client: ConnectionId, request: &str) -> Vec<u8> {
    let mut output = Vec::new();
    core.say(client, request.as_bytes());
    core.handle(Event::Continue);
    core.send(|_, bytes| output.extend_from_slice(bytes));
    output
}

/// Every agent has the capability `any`, up to 8 of 32 others, one of 3 zones and one of 100 loads.
fn lookups(criterion: &mut Criterion) {
    let (mut core, mut random) = (Core::new(), Random::new(1));
    core.handle(Event::Decree(&ControlCommand::Registry(RegistrySettings { zone: "z0".into() })));
    let client = core.connect_nats(0, "SUB inbox 1\r\nSUB $REG.agent.> 2\r\n");
    let agents = ringbolt_benches::amount(10_000, 500);
    for number in 0..agents {
        let caps: Vec<String> =
            (0..8).map(|_| format!("c{}", random.below(32))).chain(["any".into()]).collect();
        let (zone, load) = (number % 3, random.below(100));
        let body = format!(r#"{{"name":"a{number}","caps":{caps:?},"zone":"z{zone}","load":{load}}}"#);
        exchange(&mut core, client, &request("register", &body));
    }
    let (mut group, everyone) = (criterion.benchmark_group("registry"), &*format!(r#""total":{agents},"#));
    for (name, request, expected) in [
        ("best 10 with 3 capabilities", request("find", r#"{"all":["c1","c2","c3"]}"#), r#""c3""#),
        ("best 10 with 1 capability", request("find", r#"{"all":["c1"]}"#), r#""c1""#),
        ("best 10 of all, no zone", request("find", r#"{"all":["any"],"zone":""}"#), everyone),
        ("random 10 of all, no zone", request("find", r#"{"pick":"random","zone":""}"#), everyone),
        ("call", request("call.any", "job"), "MSG $REG.agent."),
    ] {
        assert!(String::from_utf8_lossy(&exchange(&mut core, client, &request)).contains(expected), "{name}");
        group.bench_function(name, |bencher| bencher.iter(|| exchange(&mut core, client, &request)));
    }
}

criterion_group!(benches, lookups);
fn main() {
    ringbolt_benches::drop_foreign_flags();
    benches();
    Criterion::default().configure_from_args().final_summary();
}
