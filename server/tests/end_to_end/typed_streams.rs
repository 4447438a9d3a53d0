//! Streams as a native client uses them, without JSON.

use super::store::{Store, connect_as};
use crate::harness::native::{Client, Delivery, Got};
use crate::harness::server::Server;
use ringbolt_protocol::command::{Compression, Flags, Priority};
use ringbolt_protocol::native::control::{CloseCode, Control, RefusalCode, Stream};
use ringbolt_protocol::native::streams::{Operation, StreamAnswer, StreamRequest};

fn of(operation: Operation, subject: &str) -> StreamRequest<'_> {
    StreamRequest { operation, inbox: 1, stream: "S", subject, ..StreamRequest::default() }
}

fn send(client: &mut Client, request: StreamRequest<'_>) {
    client.send(&Control::Stream(Stream { correlation_id: 7, body: &request.to_bytes() }));
}

fn next(client: &mut Client) -> (StreamAnswer<'static>, Delivery) {
    let delivery = client.delivery();
    assert_ne!(delivery.subject, "", "what is typed has a literal subject");
    (StreamAnswer::read(delivery.payload.clone().leak()).expect("it is typed"), delivery)
}

fn ask(client: &mut Client, request: StreamRequest<'_>) -> StreamAnswer<'static> {
    send(client, request);
    let (answer, delivery) = next(client);
    assert_eq!(delivery.correlation_id, 7);
    answer
}

/// A client of a stream with three messages.
fn filled(server: &Server) -> Client {
    let mut client = server.connect_to_shard(1);
    client.subscribe("inbox", None);
    assert_eq!(ask(&mut client, of(Operation::Create, "s.* t")).stream, "S");
    for (sequence, subject) in (1..).zip(["s.open", "s.shut", "s.open"]) {
        assert_eq!(ask(&mut client, of(Operation::Publish, subject)).sequence, sequence);
    }
    client
}

#[test]
fn a_message_is_stored_once_if_it_is_expected_and_is_the_last_value_after_a_crash() {
    let store = Store::new();
    let server = store.start(&[]);
    let mut listener = server.connect();
    listener.subscribe("inbox", Some("who-listens-in-changes-nothing"));
    let mut client = filled(&server);
    let (headers, payload) = (b"NATS/1.0\r\nNats-Stream: T\r\nNats-Sequence: 9\r\n\r\n", &[7; 100_000]);
    let flags = Flags::new(Priority::Normal, Compression::Lz4).0;
    let put = StreamRequest {
        sequence: 2,
        message_id: "a",
        flags,
        headers,
        payload,
        ..of(Operation::Publish, "s.shut")
    };
    let refused = ask(&mut client, StreamRequest { expects_last: true, ..put });
    assert_eq!((refused.status, refused.error, refused.description), (400, 10071, "wrong last sequence: 3"));
    assert_eq!(ask(&mut client, StreamRequest { expects_last_of_subject: true, ..put }).sequence, 4);
    drop(server);

    let server = store.start(&[]);
    let mut client = server.connect_to_shard(0);
    client.subscribe("inbox", None);
    assert!(ask(&mut client, put).duplicate);
    send(&mut client, of(Operation::Last, "s.shut"));
    let (last, delivery) = next(&mut client);
    assert_eq!((last.stream, last.sequence, &*delivery.subject, delivery.flags.0), ("S", 4, "s.shut", flags));
    assert!(last.payload == payload && last.headers.ends_with(&headers[8..]));
    assert_eq!(ask(&mut client, of(Operation::Last, "t")).status, 404);
    assert_eq!([0, 1].map(|_| ask(&mut client, of(Operation::Delete, "")).error), [0, 10059]);
}

#[test]
fn what_is_fetched_comes_in_its_lane_until_it_is_acknowledged() {
    let store = Store::new();
    let server = store.start(&[]);
    let mut client = filled(&server);
    let made = ask(&mut client, StreamRequest { consumer: "C", ..of(Operation::Consume, "s.open") });
    assert_eq!((made.consumer, made.pending), ("C", 2));
    let fetch = StreamRequest { consumer: "C", flags: Priority::High as u8, ..of(Operation::Fetch, "") };
    for (numbers, verdict) in
        [([1, 1, 1], Operation::Nak), ([1, 2, 1], Operation::Ack), ([3, 1, 0], Operation::Term)]
    {
        send(&mut client, StreamRequest { wait_nanos: 10_000_000_000, ..fetch });
        let (message, delivery) = next(&mut client);
        assert_eq!([message.sequence, message.deliveries, message.pending], numbers);
        assert_eq!(delivery.flags.priority(), Priority::High);
        let reply = delivery.reply.expect("a reply subject");
        assert_eq!(ask(&mut client, of(verdict, &reply)), StreamAnswer::default());
    }
    assert_eq!(ask(&mut client, fetch).status, 404);
}

#[test]
fn replays_and_watches_begin_where_they_are_asked_to_and_go_on() {
    let store = Store::new();
    let server = store.start(&[]);
    let mut writer = filled(&server);
    let (unix_nanos, replay) =
        (ask(&mut writer, of(Operation::Last, "s.open")).unix_nanos, of(Operation::Replay, ""));
    let starts = [
        (1, replay),
        (2, StreamRequest { sequence: 2, ..replay }),
        (3, StreamRequest { unix_nanos, ..replay }),
        (2, of(Operation::Watch, "s.*")),
    ];
    let readers = [0, 1, 2, 3].map(|number| {
        let ((first, request), mut reader) = (starts[number], server.connect_to_shard(number as u16 % 2));
        reader.subscribe(&format!("inbox.{number}"), None);
        assert_eq!(
            ask(&mut reader, StreamRequest { flags: Priority::Low as u8, ..request }).pending,
            4 - first
        );
        (first, reader)
    });
    writer.publish("s.new", b"");
    for (first, mut reader) in readers {
        for sequence in first..=4 {
            let (message, delivery) = next(&mut reader);
            assert_eq!(
                (message.is_message, message.sequence, delivery.flags.priority()),
                (true, sequence, Priority::Low)
            );
        }
    }
}

#[test]
fn an_operation_has_the_rights_and_rates_of_its_subject() {
    let store = Store::new();
    let server = store.start(&["--messages-per-second-max", "connection=10", "--rate-exceeded", "drop"]);
    filled(&server);
    let (mut client, open) = (connect_as(&server, "worker"), of(Operation::Last, "s.open"));
    client.subscribe("own", None);
    for (request, code) in [
        (of(Operation::Last, "s.shut"), RefusalCode::NotPermitted),
        (of(Operation::Replay, ""), RefusalCode::NotPermitted),
        (of(Operation::Publish, "s.open"), RefusalCode::NotPermitted),
        (of(Operation(99), ""), RefusalCode::InvalidSubject),
        (StreamRequest { stream: "S.s", subject: "open", ..open }, RefusalCode::InvalidSubject),
        (StreamRequest { inbox: 2, ..open }, RefusalCode::UnknownSubscription),
    ] {
        send(&mut client, request);
        client.expect(&Got::Refused { code, correlation_id: 7 });
    }
    assert_eq!(ask(&mut client, open).sequence, 3);
    (0..100).for_each(|_| send(&mut client, open));
    client.expect(&Got::Refused { code: RefusalCode::RateLimited, correlation_id: 7 });
    client.send(&Control::Stream(Stream { correlation_id: 0, body: b"no table" }));
    assert_eq!(client.rest().pop(), Some(Got::Closed(CloseCode::ProtocolError)));
}
