//! The way of a message from a socket to the disk.

use super::super::drain::connect;
use super::backpressure::{Fixture, publish};
use ringbolt_server::sim::edge::NATS;

#[test]
fn shared_and_copied_messages_keep_their_order_and_headers_from_either_shard() {
    let mut fixture = Fixture::new();
    fixture.request("$JS.API.STREAM.CREATE.D", r#"{"name":"D","allow_direct":true}"#);
    let headers = "NATS/1.0\r\nTrace: 1\r\n\r\n";
    let payloads = ["a".repeat(3000), "b".to_owned(), "c".repeat(600), "d".to_owned()];
    for shard in 0..2 {
        let mut input = format!("CONNECT {{\"verbose\":false,\"headers\":true}}\r\nSUB {shard} 1\r\n");
        for payload in &payloads {
            let lengths = format!("{} {}", headers.len(), headers.len() + payload.len());
            input += &format!("HPUB D {shard} {lengths}\r\n{headers}{payload}\r\n");
        }
        let wire = fixture.server.connect(shard, NATS);
        fixture.server.network.borrow_mut().write(wire, input.as_bytes());
        fixture.run_until("the acknowledgements", |it| it.received[wire].matches(r#""seq""#).count() == 4);
        for (payload, sequence) in payloads.iter().zip(4 * shard + 1..) {
            fixture.received[wire].clear();
            let get =
                publish("$JS.API.DIRECT.GET.D", &shard.to_string(), &format!(r#"{{"seq":{sequence}}}"#));
            fixture.server.network.borrow_mut().write(wire, get.as_bytes());
            fixture
                .run_until("the message", |it| it.received[wire].contains(&format!("\r\n\r\n{payload}\r\n")));
            assert!(fixture.received[wire].contains("Trace: 1\r\nNats-"), "{}", fixture.received[wire]);
        }
    }
}

#[test]
fn the_sends_of_a_turn_precede_its_flush() {
    let mut fixture = Fixture::new();
    for shard in 0..2 {
        let wire = connect(&mut fixture.server, shard, "SUB F 1\r\n");
        for _ in 0..50 {
            fixture.step();
        }
        fixture.server.network.borrow_mut().write(wire, publish("F", "inbox", "hello").as_bytes());
        fixture.run_until("the delivery", |fixture| fixture.received[wire].contains("hello"));
        assert_eq!(
            fixture.server.network.borrow().kernels[usize::from(shard)].disk_operations_before_send,
            0
        );
    }
    fixture.run_until("both acknowledgements", |fixture| fixture.received[0].contains(r#""seq":2"#));
}
