//! Core messaging through both drivers.

use crate::support::*;
use ringbolt_client::*;
use ringbolt_testkit::nats::{RawNats, Received};
use std::time::{Duration, SystemTime};

#[test]
fn messages_keep_their_options_and_expire() {
    let server = start(&[]);
    let client = client_of(&server.native);
    let (subscriber, mut headers) = (client.subscribe("a.*").done(), Headers::new());
    headers.append("Tag", "one").and(headers.append("Tag", "zwölf")).unwrap();
    let deadline = SystemTime::now() + 10 * PATIENCE;
    client.send(Publish::new("a.b", b"late").deadline(SystemTime::now() - PATIENCE)).done();
    let publish = Publish::new("a.b", b"body").headers(&headers).reply("back").deadline(deadline);
    let publish = publish.priority(Priority::Low).compression(Compression::Lz4);
    client.send(publish.correlation_id(7).timestamp_nanos(9)).done();
    let got = next(&subscriber);
    assert_eq!((&*got.subject, got.reply.as_deref(), &*got.payload), ("a.b", Some("back"), &b"body"[..]));
    assert_eq!(
        (got.priority, got.compression, got.deadline()),
        (Priority::Low, Compression::Lz4, Some(deadline))
    );
    assert_eq!((got.correlation_id, got.timestamp_nanos), (7, 9));
    assert!(got.headers.iter().skip(1).eq(headers.iter()), "{got:?}");

    for error in [
        client.publish("", "").error(),
        client.publish("a.*", "").error(),
        client.publish("a.b", vec![0; 2 << 20]).error(),
        client.subscribe("a..b").error(),
        client.ack(&got, Ack::Ack).error(),
        headers.insert("Tag", "x\r\nForged: 1").unwrap_err(),
    ] {
        assert!(matches!(error, Error::Invalid(_)), "{error}");
    }
    client.publish_batch("a.c", ["1", "2", "3"]).done();
    client.drain().done();
    assert_eq!(subscriber.next_many(9).wait().unwrap().unwrap().len(), 3);
    assert_eq!((subscriber.next().wait(), client.publish("a.b", "").error()), (None, Error::Closed));
}

#[test]
fn requests_gather_time_out_and_reach_nats_clients() {
    let server = start(&[]);
    let client = client_of(&server.native);
    assert_eq!(client.request("ask", "").error(), Error::NoResponders);
    assert_eq!(client.gather(Publish::new("ask", b""), 2, PATIENCE).error(), Error::NoResponders);
    let _silent = client.subscribe("silent").done();
    assert_eq!(
        client.send_request(Publish::new("silent", b""), Duration::from_millis(5)).error(),
        Error::TimedOut
    );

    let mut nats = RawNats::connect(&server.nats, r#"{"verbose":false}"#);
    nats.say("SUB ask 1\r\nSUB ask 2\r\nSUB ask 3\r\n");
    nats.settle();
    std::thread::spawn(move || {
        while let Received::Message(request) = nats.receive() {
            nats.try_send(format!("PUB {} 1\r\n{}\r\n", request.reply, request.payload.escape_ascii()));
        }
    });
    for body in ["a", "b", "c"] {
        assert_eq!(client.request("ask", body).done().payload, body);
    }
    assert_eq!(client.gather(Publish::new("ask", b"g"), 2, PATIENCE).done().len(), 2);
    client.close().done();
}

#[test]
fn ack_group_job_is_retried_answered_and_confirmed() {
    let server = start(&[]);
    let client = client_of(&server.native);
    assert!(matches!(client.queue_subscribe("jobs", "w;ack;nonsense").error(), Error::Refused { .. }));
    let jobs = client.queue_subscribe("jobs", "w;ack").done();
    std::thread::scope(|scope| {
        scope.spawn(|| assert_eq!(client.request("jobs", "job").done().payload, "result"));
        client.ack(&next(&jobs), Ack::Nak(Some(Duration::from_millis(1)))).done();
        let again = next(&jobs);
        assert_eq!(again.headers.get("Ringbolt-Deliveries"), Some("2"));
        client.respond(&again, "result").done();
        client.double_ack(&again).done();
    });
}

#[test]
fn mixed_sizes_and_loans_arrive_in_order_over_each_transport() {
    let server = start(&[]);
    let payload =
        |number: u64| numbered(number, if number % 500 < 3 { 400_000 } else { number as usize % 90 });
    for address in addresses(&server) {
        let subscriber = client_of(&address).subscribe("data").done();
        let mut publisher = Connection::connect(&address, options().loan_slots(2, 1 << 19)).unwrap();
        assert_eq!(publisher.loan(1).is_shared(), address.starts_with("shm"));
        for number in 0..3000 {
            let sent = if number % 100 < 2 {
                let mut loan = publisher.loan(payload(number).len());
                loan.copy_from_slice(&payload(number));
                publisher.send_loan(Publish::new("data", b""), loan)
            } else {
                publisher.publish("data", payload(number))
            };
            assert_eq!(sent, Ok(number));
        }
        drop(publisher);
        assert_eq!((0..3000).find(|&number| next(&subscriber).payload != payload(number)), None, "{address}");
    }
}

#[test]
fn shared_memory_falls_back_to_the_socket() {
    let server = start(&["--shm-bytes-max", "0"]);
    let client = client_of(&addresses(&server)[2]);
    assert_eq!(client.server_info().unwrap().transport, Transport::Unix);
    client.flush().done();
}

#[test]
fn full_receive_buffers_report_exactly_what_they_drop() {
    let server = start(&[]);
    let small = options().receive_buffer_bytes(10_000);
    let client = small.clone().connect_blocking(&server.native).unwrap();
    let subscriber = client.subscribe("data").done();
    let mut connection = Connection::connect(&server.native, small).unwrap();
    connection.subscribe("data").unwrap();
    client.publish_batch("data", (0..500).map(|number| numbered(number, 1000))).done();
    client.flush().done();
    let dropped = client.statistics().dropped;
    assert_eq!(subscriber.next_many(500).wait().unwrap().unwrap().len() as u64, 500 - dropped);
    assert_eq!(subscriber.try_next(), Err(Error::SlowConsumer { dropped }));
    assert!(events(&client).contains(&Event::SlowConsumer { subscription: subscriber.id(), dropped }));

    connection.flush().unwrap();
    let dropped = 500 - connection.poll(PATIENCE, |_, _| {}).unwrap() as u64;
    assert_eq!(connection.poll(PATIENCE, |_, _| {}), Err(Error::SlowConsumer { dropped }));
    client.publish("data", "more").done();
    assert_eq!((next(&subscriber).payload, connection.poll(PATIENCE, |_, _| {})), ("more".into(), Ok(1)));
}

#[test]
fn threads_share_a_driver_and_a_reader_that_keeps_up_loses_nothing() {
    let server = start(&[]);
    for address in addresses(&server) {
        let (client, driver) =
            options().receive_buffer_bytes(5000).send_buffer_bytes(5000).open(address).unwrap();
        let subscriber = driver.block_on(client.subscribe("data"), None).unwrap().unwrap();
        let ask = || driver.block_on(client.request("nobody", ""), None).unwrap();
        std::thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| (0..30).for_each(|_| assert_eq!(ask(), Err(Error::NoResponders))));
            }
        });
        let publisher = client_of(&server.native);
        publisher.publish_batch("data", (0..500).map(|number| numbered(number, 1000))).done();
        publisher.close().done();
        for number in 0..500 {
            let message = driver.block_on(subscriber.next(), Some(PATIENCE)).flatten().unwrap().unwrap();
            assert_eq!(number_of(&message.payload), number);
        }
        drop(driver);
        assert_eq!(subscriber.next().wait(), None);
    }
}

#[test]
fn refusals_name_exactly_the_publishes_that_were_not_delivered() {
    let server = start(&["--messages-per-second-max", "connection=200", "--rate-exceeded", "drop"]);
    let (client, reader) = (client_of(&server.native), client_of(&server.native));
    let subscriber = reader.subscribe("data").done();
    for number in 0..3000 {
        client.publish(if number % 7 == 3 { "$DLQ.reserved" } else { "data" }, numbered(number, 0)).done();
    }
    assert!(matches!(client.flush().error(), Error::Refused { .. }));
    client.flush().done();
    reader.flush().done();
    let arrived = std::iter::from_fn(|| subscriber.try_next().unwrap()).map(|own| number_of(&own.payload));
    assert_delivered(&outcomes(&events(&client), client.statistics()), &Vec::from_iter(arrived));
    assert_eq!(client.statistics().uncertain, 0);
}
