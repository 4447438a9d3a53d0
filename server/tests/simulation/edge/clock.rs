//! The wall clock is set while the server runs.

use super::drain::{connect, step};
use ringbolt_server::config::WaitMode;
use ringbolt_server::sim::edge::{Server, Shape};
use ringbolt_server::sim::small_limits;
use ringbolt_shard::TurnLength;
use ringbolt_shard::auth::Access;

const DAY_NANOS: u64 = 86_400_000_000_000;

const HELLO: &str = "CONNECT {\"verbose\":false,\"headers\":true}\r\n";

/// After the boot the clock said 1970, until it was set to the 21st day, and back to the sixth. Each time a
/// message with that header is published to `a`. Returns what a subscriber heard each time.
fn heard_as_the_clock_is_set(pattern: &str, header: &str) -> [String; 3] {
    let (limits, access, wait) = (small_limits(1), Access::default(), WaitMode::Efficient);
    let mut server = Server::new(&Shape {
        limits,
        access,
        wait,
        turns: Some(TurnLength::Long),
        slots: 4,
        proofs_waiting_max: 1,
        seed: 1,
    });
    let subscriber = connect(&mut server, 0, &format!("{HELLO}SUB {pattern} 1\r\n"));
    let steps = |server: &mut Server| (0..300).for_each(|_| step(server, 0));
    steps(&mut server);
    [0, 20, 5].map(|day| {
        server.network.borrow_mut().unix_epoch_nanos = day * DAY_NANOS;
        steps(&mut server);
        let headers = format!("NATS/1.0\r\n{header}\r\n\r\n");
        let bytes = headers.len();
        let publisher = connect(&mut server, 0, &format!("{HELLO}HPUB a {bytes} {bytes}\r\n{headers}\r\n"));
        steps(&mut server);
        server.network.borrow_mut().finish(publisher);
        steps(&mut server);
        let text = server.network.borrow_mut().read(subscriber, usize::MAX);
        String::from_utf8_lossy(&text).into_owned()
    })
}

#[test]
fn a_deadline_is_what_the_wall_clock_says_when_a_message_comes() {
    let heard = heard_as_the_clock_is_set("a", "Ringbolt-Deadline: 1970-01-10T08:00:00Z");
    assert_eq!(heard.map(|text| text.contains("MSG a 1")), [true, false, true]);
}

#[test]
fn dead_letters_are_dated_by_the_wall_clock() {
    let heard = heard_as_the_clock_is_set("$DLQ.>", "Ringbolt-Unroutable: dead-letter");
    for (letter, day) in heard.iter().zip(["01", "21", "06"]) {
        assert!(letter.contains(&format!("Ringbolt-Accepted: 1970-01-{day}T00:")), "{letter}");
    }
}
