//! A blocked caller and the background thread take turns at polling shared memory.

use crate::support::*;
use ringbolt_client::*;
use std::time::Duration;

/// A client without pings, whose timer would hide a lost wake-up.
fn polling(server: &Server, spin: Duration) -> Client {
    options().spin(spin).ping_interval(10 * PATIENCE).connect_blocking(&addresses(server)[2]).unwrap()
}

#[test]
fn threads_share_a_client_that_alternates_between_polling_and_sleeping() {
    let server = start(&["--shards", "2"]);
    for micros in [1, 50, 1000] {
        let client = polling(&server, Duration::from_micros(micros));
        let requests = client.subscribe("echo").done();
        std::thread::scope(|scope| {
            for name in ["a", "b", "c"] {
                let client = &client;
                scope.spawn(move || {
                    (0..100).for_each(|_| assert_eq!(client.request("echo", name).done().payload, name));
                });
            }
            for _ in 0..300 {
                let request = next(&requests);
                client.respond(&request, &request.payload).done();
            }
        });
        client.close().done();
    }
}

#[test]
fn background_thread_takes_over_when_the_caller_stops_waiting() {
    let mut server = start(&[]);
    let (client, peer) = (polling(&server, PATIENCE), client_of(&server.native));
    let (own, copies) = (client.subscribe("data").done(), peer.subscribe("data").done());
    assert_eq!(own.next().wait_timeout(Duration::from_millis(10)), None);
    // More than the ring holds.
    client.publish_batch("data", (0..100).map(|number| numbered(number, 10_000))).done();
    assert!((0..100).all(|number| number_of(&next(&copies).payload) == number));
    eventually(|| client.statistics().received == 100);
    client.flush().done();
    server.restart();
    eventually(|| client.statistics().connects == 2);
    client.close().done();
}
