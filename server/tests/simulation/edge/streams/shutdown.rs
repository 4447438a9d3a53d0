//! Pulls during a shutdown.

use super::super::drain::step;
use super::backpressure::{Fixture, publish};
use ringbolt_server::sim::edge::NATS;

/// One shard learns of the shutdown, and sends its fence, before the other takes its next step.
#[test]
fn every_accepted_pull_gets_409_whichever_shard_leaves_first() {
    for (shard, first, is_late) in (0..8).map(|bits: usize| (bits & 1, bits >> 1 & 1, bits >= 4)) {
        let (mut fixture, mut pulls) = (Fixture::new(), String::new());
        for stream in ["F", "M"] {
            let body = format!(r#"{{"stream_name":"{stream}","config":{{"durable_name":"C"}}}}"#);
            fixture.request(&format!("$JS.API.CONSUMER.CREATE.{stream}.C"), &body);
            pulls += &publish(&format!("$JS.API.CONSUMER.MSG.NEXT.{stream}.C"), "pulled", "1");
        }
        let hello = "CONNECT {\"verbose\":false,\"headers\":true}\r\nSUB pulled 1\r\n";
        let wire = fixture.server.connect(shard as u16, NATS);
        fixture.server.network.borrow_mut().write(wire, hello.as_bytes());
        (0..50).for_each(|_| fixture.step());
        fixture.server.network.borrow_mut().write(wire, pulls.as_bytes());
        for _ in 0..20 {
            if is_late { step(&mut fixture.server, shard) } else { fixture.step() }
        }
        fixture.server.drain();
        (0..20).for_each(|_| step(&mut fixture.server, first));
        fixture.run_until("the exit", |fixture| fixture.server.over().0 == 2);
        let heard = &fixture.received[wire];
        assert_eq!(heard.matches("409 Server Shutdown").count(), 2, "{shard} {first} {is_late}: {heard}");
        assert_eq!(fixture.server.over(), (2, 0), "no connection is cut");
    }
}
