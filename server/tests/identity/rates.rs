//! Rates in the real server; `simulation/rates.rs` holds their bounds.

use super::native::{named, password, proves};
use super::system::FILE;
use super::wire::{Nats, Place, admin, reload};
use crate::harness::native::{Client, Got, publish_frame};
use ringbolt_protocol::native::control::{CloseCode, Control, Hello, RefusalCode};
use std::time::{Duration, Instant};

#[test]
fn a_user_on_two_shards_is_paused_told_so_and_loses_nothing() {
    let place = Place::with(FILE);
    let server = place.start("--messages-per-second-max user=2000 --rate-burst 100ms");
    let mut listener = Nats::named(&server, "ann");
    listener.ask("SUB a 1\r\n");
    let hello = Control::Hello(Hello { authenticate: true, flow: true, ..Hello::PLAIN });
    let mut publishers = [0, 1].map(|shard| {
        loop {
            let mut client = Client::silent(&server.native);
            if proves(&mut client, &hello, password("ann", "ann"), None) && client.shard == shard {
                break client;
            }
        }
    });
    let began = Instant::now();
    publishers.iter_mut().for_each(|client| client.write(&publish_frame("a", None, 0, b"").repeat(1000)));
    (0..2000).for_each(|_| drop(listener.message()));
    assert!(began.elapsed() > Duration::from_millis(850), "{:?}", began.elapsed());
    assert_eq!([publishers[0].next(), publishers[0].next()], [Some(Got::Flow(true)), Some(Got::Flow(false))]);
    let page = admin(&server, "GET /connz", super::wire::TOKEN);
    assert_eq!(
        [page.matches("in_msgs_per_second").count() > 2, page.contains("\"native\"")],
        [true; 2],
        "{page}"
    );
    server.await_metric("ringbolt_rate_exceeded_total{reason=\"user\"", |count| count > 0.0);
}

#[test]
fn beyond_a_rate_messages_are_dropped_or_the_connection_is_closed_but_not_of_the_system_account() {
    let dropped = (
        "drop",
        "-ERR 'Permissions Violation for Publish to \"a\"'\n",
        Got::Refused { code: RefusalCode::RateLimited, correlation_id: 0 },
    );
    for (policy, words, frame) in [dropped, ("close", "END\n", Got::Closed(CloseCode::RateLimited))] {
        let place = Place::with(FILE);
        let server = place.start(&format!("--bytes-per-second-max connection=1 --rate-exceeded {policy}"));
        let flood = format!("PUB a 99\r\n{:99}\r\n", "").repeat(3);
        assert_eq!(["ann", "sys"].map(|name| Nats::named(&server, name).ask(&flood)), [words, ""]);
        let mut native = named(&server, "ann");
        native.write(&publish_frame("a", None, 0, &[0; 99]).repeat(2));
        native.expect(&frame);
    }
}

#[test]
fn a_reload_lets_go_who_waits_and_changes_of_subscriptions_wait_whatever_the_policy() {
    let place = Place::with(FILE);
    place.write("toml", "bytes_per_second_max = 'account:A=1'");
    let server = place.start("--config toml");
    let mut client = Nats::named(&server, "ann");
    (0..2).for_each(|_| client.publish("a", [0; 9999]));
    server.await_metric("ringbolt_publishers_paused", |count| count == 1.0);
    place.write(
        "toml",
        "subscription_changes_per_second_max = 100\nrate_burst = '100ms'\nrate_exceeded = 'close'",
    );
    reload(&server);
    let began = Instant::now();
    assert_eq!(client.ask(&"SUB b 1\r\nUNSUB 1\r\n".repeat(20)), "");
    assert!(began.elapsed() > Duration::from_millis(250));
    assert!(
        place.run("check-config --messages-per-second-max users=1").1.contains("'users=1' is not a rate")
    );
}

#[test]
fn what_is_denied_takes_nothing_of_the_rate_of_others() {
    let place = Place::with(FILE);
    let server = place.start("--bytes-per-second-max server=1KiB --rate-exceeded close --shards 1");
    let (mut nats, mut native) = (Nats::named(&server, "bob"), named(&server, "bob"));
    nats.publish("secret", vec![0; 99_999]);
    assert!(nats.ask("").contains("Violation"));
    native.write(&publish_frame("secret", None, 0, &vec![0; 99_999]));
    native.expect(&Got::Refused { code: RefusalCode::NotPermitted, correlation_id: 0 });
    assert_eq!(Nats::named(&server, "ann").ask("PUB a 1\r\nx\r\n"), "");
}
