//! Publishing through cut connections and server restarts.

use crate::support::*;
use ringbolt_client::streams::{DeliverPolicy, StreamConfig};
use ringbolt_client::*;
use ringbolt_testkit::seeds;
use rustix::process::Signal;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

#[test]
fn cut_connections_lose_no_publish_silently() {
    let server = start(&[]);
    for seed in seeds::range(2) {
        println!("RINGBOLT_SEED={seed}");
        let (mut random, reader) = (fastrand::Rng::with_seed(seed), client_of(&server.native));
        let subscriber = reader.subscribe("data").done();
        let proxy = cutting_proxy(&server.native, (0..8).map(|_| random.u64(200..60_000)).collect());
        let mut publisher = Connection::connect(&proxy, options().send_buffer_bytes(10_000)).unwrap();
        while publisher.statistics().connects <= 8 {
            let payload = numbered(publisher.statistics().published, random.usize(..300));
            publisher.publish(if random.u8(..50) == 0 { "$DLQ.x" } else { "data" }, payload).unwrap();
            if random.u8(..100) == 0 {
                publisher.flush().ok();
            }
        }
        publisher.flush().ok();
        reader.flush().done();
        let (events, counts) =
            (Vec::from_iter(std::iter::from_fn(|| publisher.next_event())), publisher.statistics());
        let arrived =
            std::iter::from_fn(|| subscriber.try_next().unwrap()).map(|own| number_of(&own.payload));
        assert_delivered(&outcomes(&events, counts), &Vec::from_iter(arrived));
        assert!(counts.accepted > 0 && counts.uncertain > 0, "{counts:?}");
    }
}

/// Each publisher is its own subscriber, and a PONG follows the deliveries of what it confirms.
#[test]
fn restarts_lose_no_publish_silently_over_any_transport() {
    let (mut server, is_over) = (start(&[]), Stop::default());
    let clients = addresses(&server).map(|address| client_of(&address));
    let publish = |client: &Client| {
        let subject = client.new_inbox().replace('_', "");
        let subscriber = client.subscribe(&subject).done();
        for start in (0..).step_by(20).take_while(|_| !is_over.0.load(SeqCst)) {
            client.publish_batch(&subject, (start..start + 20).map(|number| numbered(number, 50))).done();
            std::thread::sleep(Duration::from_millis(2));
        }
        client.flush().wait().ok();
        let arrived =
            std::iter::from_fn(|| subscriber.try_next().unwrap()).map(|own| number_of(&own.payload));
        assert_delivered(&outcomes(&events(client), client.statistics()), &Vec::from_iter(arrived));
    };
    let progress = || {
        for client in &clients {
            let published = client.statistics().published;
            let settled = |counts: Statistics| counts.accepted + counts.refused + counts.uncertain;
            eventually(|| settled(client.statistics()) > published && client.is_connected());
        }
    };
    std::thread::scope(|scope| {
        let _stop = is_over.clone();
        clients.iter().for_each(|client| drop(scope.spawn(|| publish(client))));
        for ending in [Signal::KILL, Signal::TERM, Signal::KILL] {
            progress();
            signal(&server, ending);
            eventually(|| clients.iter().all(|client| !client.is_connected()));
            server.restart();
        }
        progress();
    });
    assert_eq!(clients.map(|client| client.statistics().connects), [4; 3]);
}

/// Stops the threads of a test when it is dropped, also in a panic.
#[derive(Clone, Default)]
struct Stop(std::sync::Arc<AtomicBool>);

impl Drop for Stop {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

#[test]
fn stream_publishes_with_ids_are_stored_once_through_cuts() {
    let server = start(&[]);
    let direct = client_of(&server.native).streams();
    direct.create_stream(&StreamConfig { name: "S".into(), ..Default::default() }).done();
    let client = client_of(&cutting_proxy(&server.native, vec![900, 1300, 700, 1111]));
    let mut reader = client.streams().read("S", None, DeliverPolicy::New).done();
    for number in 1..=40 {
        let mut headers = Headers::new();
        headers.insert("Nats-Msg-Id", &number.to_string()).unwrap();
        let ack = client.streams().send(Publish::new("S", &numbered(number, 0)).headers(&headers)).done();
        assert_eq!((ack.sequence, number_of(&reader.next().done().payload)), (number, number));
    }
    assert_eq!((client.statistics().connects, direct.stream_info("S").done().state.messages), (5, 40));
}

#[test]
fn send_buffer_is_bounded_without_a_server_and_sent_afterwards() {
    let mut server = start(&[]);
    let client = options().send_buffer_bytes(1000).connect_blocking(&server.native).unwrap();
    let impatient = options().max_reconnects(2).connect_blocking(&server.native).unwrap();
    let (subscriber, doomed) = (client.subscribe("data").done(), impatient.subscribe("data").done());
    server.kill();
    assert!(matches!(doomed.next().wait_timeout(PATIENCE), Some(Some(Err(Error::Connect(_))))));
    eventually(|| !client.is_connected());
    let send = |number| client.try_send(Publish::new("data", &numbered(number, 92)));
    let queued = (0..99).find(|&number| send(number) == Err(Error::BufferFull)).unwrap();
    // Frame headers and a pending HELLO take a varying share of the buffer.
    assert!((5..=10).contains(&queued), "{queued}");
    server.restart();
    client.publish("data", numbered(queued, 0)).done();
    client.flush().done();
    assert!((0..=queued).all(|number| number_of(&next(&subscriber).payload) == number));
}

#[test]
fn connection_that_only_publishes_reconnects() {
    let mut server = start(&[]);
    let publishers = addresses(&server).map(|address| Connection::connect(&address, options()).unwrap());
    server.restart();
    for mut publisher in publishers {
        publisher.publish("data", "").unwrap();
        eventually(|| {
            publisher.write();
            publisher.statistics().connects == 2
        });
    }
}

#[tokio::test]
async fn tokio_client_rejoins_a_durable_group_and_a_closed_reader_stops() {
    let mut server = start(&[]);
    let test = async {
        let client = options().connect(&addresses(&server)[2]).await?;
        let jobs = client.queue_subscribe("jobs", "w;ack;durable").await?;
        let once = options().max_reconnects(0).connect(&server.native).await?.streams();
        once.create_stream(&StreamConfig { name: "S".into(), ..Default::default() }).await?;
        let mut reader = once.read("S", None, DeliverPolicy::All).await?;
        server.restart();
        assert_eq!(reader.next().await, Err(Error::Closed));
        while !matches!(client.next_event().await.unwrap(), Event::Disconnected(_)) {}
        client.streams().publish("jobs", "job").await?;
        client.double_ack(&jobs.next().await.unwrap()?).await
    };
    tokio::time::timeout(PATIENCE, test).await.unwrap().unwrap();
}

#[test]
fn occasional_publisher_reconnects_within_one_call() {
    let (mut server, mut gap) = (start(&[]), Duration::from_millis(100));
    // The gap limits the wait, so a busy machine needs a longer one.
    eventually(|| {
        let mut connection = Connection::connect(&server.native, options()).unwrap();
        let (client, driver) = options().open(&server.native).unwrap();
        driver.block_on(client.connected(), None).unwrap().unwrap();
        server.kill();
        eventually(|| {
            connection.write();
            driver.drive();
            !connection.is_connected() && !client.is_connected()
        });
        server.restart();
        gap *= 2;
        std::thread::sleep(gap);
        connection.write();
        driver.finish_reconnect();
        connection.is_connected() && client.is_connected()
    });
}

#[test]
fn cancelled_flush_leaves_its_failure_to_the_next() {
    let server = start(&[]);
    let (client, driver) = options().open(&server.native).unwrap();
    driver.block_on(client.connected(), None).unwrap().unwrap();
    client.publish("$DLQ.x", "").done();
    client.publish("data", "").done();
    let mut flush = Box::pin(client.flush());
    assert_eq!(flush.as_mut().wait_timeout(Duration::ZERO), None);
    eventually(|| driver.drive().is_some() && client.statistics().accepted == 1);
    drop(flush);
    assert!(matches!(driver.block_on(client.flush(), None), Some(Err(Error::Refused { .. }))));
}

#[test]
fn refusal_of_a_repeated_write_is_uncertain() {
    let server = start(&[]);
    let (client, service) =
        (client_of(&cutting_proxy(&server.native, vec![20_000])), client_of(&server.native));
    let (requests, mut headers) = (service.subscribe("s").done(), Headers::new());
    headers.insert("Nats-Msg-Id", "1").unwrap();
    std::thread::spawn({
        let (client, service) = (client.clone(), service.clone());
        move || {
            next(&requests);
            client.publish("filler", [0; 20_000]).done();
            while let Some(Ok(request)) = requests.next().wait() {
                service.respond(&request, r#"{"error": {"code": 400}}"#).wait().ok();
            }
        }
    });
    let error = client.streams().send(Publish::new("s", b"").headers(&headers)).error();
    service.close().wait().ok();
    assert!(matches!(error, Error::Uncertain(_)), "{error}");
}

#[test]
fn abort_reports_unsent_publishes_without_a_server() {
    let mut server = start(&[]);
    let client = client_of(&server.native);
    server.kill();
    eventually(|| !client.is_connected());
    client.publish("data", "").done();
    assert!(matches!(client.abort(), Err(Error::Refused { .. })));
    assert_eq!(client.publish("data", "").error(), Error::Closed);
}
