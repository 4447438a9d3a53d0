//! Pipelined publishing to streams.

use crate::storage::stream;
use crate::support::*;
use ringbolt_client::streams::DeliverPolicy;
use ringbolt_client::*;
use rustix::process::Signal;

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
fn cut_connection_leaves_each_message_stored_or_uncertain() {
    let server = start(&[]);
    let streams = client_of(&cutting_proxy(&server.native, vec![20_000])).streams();
    streams.create_stream(&stream(1)).done();
    let mut pipeline = streams.pipeline(100).unwrap();
    (0..100).for_each(|number| pipeline.publish("s.a", numbered(number, 500)).done());
    let outcomes: Vec<_> = std::iter::from_fn(|| pipeline.next_ack().wait())
        .map(|outcome| match outcome {
            Ok(_) => Outcome::Accepted,
            Err(Error::Uncertain(_)) => Outcome::Uncertain,
            Err(error) => panic!("{error}"),
        })
        .collect();
    assert!(outcomes.len() == 100 && outcomes.contains(&Outcome::Uncertain));
    let mut reader = streams.read("S", None, DeliverPolicy::All).done();
    let stored = std::iter::from_fn(|| reader.next_stored().done()).map(|own| number_of(&own.payload));
    assert_delivered(&outcomes, &stored.collect::<Vec<_>>());
}
