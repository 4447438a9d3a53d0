//! Pipelined publishing to streams.

use crate::storage::stream;
use crate::support::*;
use ringbolt_client::streams::DeliverPolicy;
use ringbolt_client::*;
use rustix::process::Signal;
use std::time::Duration;

#[test]
fn pipeline_fills_its_window_without_an_answer_and_keeps_the_order() {
    let server = start(&["--shards", "2"]);
    let streams = client_of(&server.native).streams();
    streams.create_stream(&stream(1)).done();
    assert!(streams.pipeline(0).is_err());
    let mut pipeline = streams.pipeline(100).unwrap();
    signal(&server, Signal::STOP);
    (0..100).for_each(|number| pipeline.publish("s.a", numbered(number, 0)).done());
    signal(&server, Signal::CONT);
    (100..1000).for_each(|number| pipeline.publish("s.a", numbered(number, 0)).done());
    assert_eq!((pipeline.in_flight(), pipeline.stored()), (100, 900));
    pipeline.flush().done();
    assert_eq!((pipeline.in_flight(), pipeline.stored()), (0, 1000));
    let mut reader = streams.read("S", None, DeliverPolicy::All).done();
    assert!(
        std::iter::from_fn(|| reader.next_stored().done()).map(|own| number_of(&own.payload)).eq(0..1000)
    );
}

#[test]
fn pipeline_reports_each_failure_once() {
    let server = start(&[]);
    let streams = client_of(&server.native).streams();
    streams.create_stream(&stream(1)).done();
    let mut pipeline = streams.pipeline(3).unwrap();
    for subject in ["nowhere", "nowhere", "s.a"] {
        pipeline.publish(subject, "").done();
    }
    assert_eq!(pipeline.publish("s.a", "unsent").error(), Error::NoResponders);
    assert_eq!((pipeline.flush().error(), pipeline.stored()), (Error::NoResponders, 1));
    pipeline.flush().done();
    let mut pending = streams.start_publish(Publish::new("s.a", b"")).done();
    assert_eq!([(); 2].map(|()| pending.ack().done().sequence), [2, 2]);
}

#[test]
fn cut_connection_leaves_each_message_stored_refused_or_uncertain() {
    let server = start(&[]);
    let streams = client_of(&cutting_proxy(&server.native, vec![20_000])).streams();
    streams.create_stream(&stream(1)).done();
    let mut pipeline = streams.pipeline(100).unwrap();
    let queued =
        (0..100).map_while(|number| pipeline.publish("s.a", numbered(number, 500)).wait().ok()).count();
    let outcomes: Vec<_> = std::iter::from_fn(|| pipeline.next_ack().wait())
        .map(|outcome| match outcome {
            Ok(_) => Outcome::Accepted,
            Err(Error::Uncertain(_)) => Outcome::Uncertain,
            Err(Error::Refused { .. }) => Outcome::Refused,
            Err(error) => panic!("{error}"),
        })
        .collect();
    assert!(outcomes.len() == queued && outcomes.contains(&Outcome::Uncertain));
    let mut reader = streams.read("S", None, DeliverPolicy::All).done();
    let stored = std::iter::from_fn(|| reader.next_stored().done()).map(|own| number_of(&own.payload));
    assert_delivered(&outcomes, &stored.collect::<Vec<_>>());
}

#[test]
fn reconnect_withdraws_the_rest_of_a_window_and_keeps_other_publishes() {
    let server = start(&[]);
    let observer = client_of(&server.native);
    observer.streams().create_stream(&stream(1)).done();
    let plain = observer.subscribe("plain").done();
    // The first request waits in the send buffer for its reply subscription, and so does all that follows.
    let client = client_of(&cutting_proxy(&server.native, vec![20_000, 10]));
    let mut pipeline = client.streams().pipeline(100).unwrap();
    signal(&server, Signal::STOP);
    for number in 0..10 {
        pipeline.publish("s.a", "withdrawn").done();
        client.publish_batch("plain", [0, 1, 2].map(|own| numbered(3 * number + own, 0))).done();
    }
    // Subscriptions overtake those publishes and reach the cut.
    for _ in 0..200 {
        _ = client.timeout(Duration::ZERO, client.subscribe("x".repeat(200).as_str())).wait();
    }
    eventually(|| !client.is_connected());
    signal(&server, Signal::CONT);
    client.flush().done();
    assert!((0..30).all(|number| number_of(&next(&plain).payload) == number));
    let Statistics { accepted, refused, uncertain, .. } = client.statistics();
    assert_eq!((accepted, refused, uncertain), (30, 10, 0));
    assert!(matches!(pipeline.publish("s.a", "after a gap").error(), Error::Refused { .. }));
    assert!(matches!(pipeline.flush().error(), Error::Refused { .. }));
    pipeline.publish("s.a", "first").done();
    assert_eq!(pipeline.next_ack().wait().unwrap().unwrap().sequence, 1);
}

#[test]
fn pipeline_continues_after_a_reconnect_that_lost_nothing() {
    let server = start(&[]);
    let client = client_of(&cutting_proxy(&server.native, vec![20_000]));
    client.streams().create_stream(&stream(1)).done();
    let mut pipeline = client.streams().pipeline(100).unwrap();
    pipeline.publish("s.a", "before").done();
    // Acknowledgements arrive in order.
    client.streams().send(Publish::new("s.a", b"")).done();
    client.publish("cut", [0; 20_000]).done();
    eventually(|| client.statistics().connects == 2);
    pipeline.publish("s.a", "after").done();
    pipeline.flush().done();
    assert_eq!(pipeline.stored(), 2);
}
