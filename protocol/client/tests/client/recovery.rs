//! Clients that must recover by themselves: those that seldom call, and readers of a restored stream.

use crate::storage::stream;
use crate::support::*;
use ringbolt_client::streams::DeliverPolicy;
use ringbolt_client::*;
use std::process::Command;
use std::time::Duration;

#[test]
fn connection_that_only_polls_without_waiting_reconnects() {
    // One turn per call cannot finish a login within this time.
    const GAP: Duration = Duration::from_millis(300);
    let mut server = start(&[]);
    let mut connections = addresses(&server).map(|address| {
        let options = options().connection_timeout(GAP).retry_on_initial_connect();
        let mut connection = Connection::connect(&address, options).unwrap();
        connection.subscribe("data").unwrap();
        (connection, 0)
    });
    server.restart();
    let publisher = client_of(&server.native);
    eventually(|| {
        publisher.publish("data", "").done();
        std::thread::sleep(GAP);
        for (connection, received) in &mut connections {
            *received += connection.poll(Duration::ZERO, |_, _| {}).unwrap();
        }
        connections.iter().all(|(_, received)| *received > 0)
    });
}

/// Runs `streams backup` or `streams restore`.
fn administer(server: &Server, action: &str) {
    let mut command = Command::new(ringbolt_testkit::server_program());
    command.current_dir(&server.directory).args(["streams", action, "backup", "--admin", &server.admin]);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn reader_reports_a_stream_restored_to_an_older_state_and_reads_it_from_the_start() {
    let server = start(&["--shards", "2"]);
    let streams = client_of(&server.native).streams();
    streams.create_stream(&stream(1)).done();
    streams.publish("s.a", "saved").done();
    administer(&server, "backup");
    // The stream ends before the reader's position, has another message there, or has a gap there.
    for (later, has_gap) in [(1, false), (3, false), (3, true)] {
        let restore = || {
            streams.delete_stream("S").done();
            administer(&server, "restore");
        };
        restore();
        let mut unaffected = streams.read("S", None, DeliverPolicy::New).done();
        (0..2).for_each(|_| drop(streams.publish("s.a", "lost").done()));
        let idle = streams.read("S", None, DeliverPolicy::New).done();
        let mut busy = streams.read("S", None, DeliverPolicy::All).done();
        (0..3).for_each(|_| drop(busy.next().done()));
        restore();
        (0..later).for_each(|_| drop(streams.publish("s.a", "new").done()));
        if has_gap {
            streams.delete_message("S", 3).done();
        }
        for mut reader in [busy, idle] {
            assert!(matches!(reader.next().error(), Error::Api { code: 410, .. }));
            assert_eq!([(); 2].map(|()| reader.next().done().message.payload), ["saved", "new"]);
        }
        assert_eq!(unaffected.next().done().payload, "new");
    }
}

#[test]
fn watch_follows_a_bucket_whose_directory_was_restored() {
    let mut server = start(&[]);
    let client = client_of(&server.native);
    let store = kv::Store::create(&client, &kv::Config { bucket: "b".into(), ..Default::default() }).done();
    let [data, copy] = ["data", "copy"].map(|name| server.directory.path().join(name));
    store.put("k", "saved").done();
    server.kill();
    assert!(Command::new("cp").arg("-a").args([&data, &copy]).status().unwrap().success());
    server.restart();
    eventually(|| store.put("k", "lost").wait().is_ok());
    let mut watch = store.watch("k").done();
    assert_eq!(watch.next().done().value, "lost");
    server.kill();
    std::fs::remove_dir_all(&data).and_then(|()| std::fs::rename(copy, &data)).unwrap();
    server.restart();
    assert!(watch.next().error().to_string().contains("older state"));
    assert_eq!(watch.next().done().value, "saved");
}
