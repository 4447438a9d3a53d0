//! Streams, buckets and the registry on one server.

use crate::support::*;
use ringbolt_client::kv::{Operation, Store};
use ringbolt_client::registry::{Query, Registration};
use ringbolt_client::streams::*;
use ringbolt_client::*;
use std::time::Duration;

pub fn stream(num_replicas: usize) -> StreamConfig {
    StreamConfig { name: "S".into(), subjects: vec!["s.*".into()], num_replicas, ..Default::default() }
}

pub fn durable() -> ConsumerConfig {
    ConsumerConfig { durable_name: Some("C".into()), ack_wait: 10 * PATIENCE, ..Default::default() }
}

#[test]
fn streams_are_managed_and_read() {
    let server = start(&[]);
    let client = client_of(&server.native);
    let streams = client.streams();
    let config = streams.create_stream(&stream(1)).done().config;
    streams.update_stream(&StreamConfig { max_msgs: 9, ..config }).done();
    assert_eq!(streams.list_streams().done()[0].config.max_msgs, 9);
    streams.publish("s.a", "plain").done();
    streams.send(Publish::new("s.b", b"packed").compression(Compression::Zstd)).done();
    let plain = streams.get_message("S", 1).done().unwrap();
    assert_eq!((&*plain.subject, &*plain.payload, &plain.headers), ("s.a", &b"plain"[..], &Headers::new()));
    assert_eq!(streams.last_message("S", "s.b").done().unwrap().compression, Compression::Zstd);

    let deliver_policy = DeliverPolicy::ByStartSequence { opt_start_seq: 2 };
    let config = ConsumerConfig { filter_subject: Some("s.*".into()), deliver_policy, ..durable() };
    let created = streams.create_consumer("S", &config).done().cached_info().config.clone();
    streams.create_consumer("S", &created).done();
    assert_eq!(streams.list_consumers("S").done()[0].config.deliver_policy, config.deliver_policy);
    let mut consumer = streams.get_consumer("S", "C").done();
    client.ack(&consumer.next().done(), Ack::Nak(None)).done();
    let again = consumer.next().done();
    assert_eq!((again.sequence, again.deliveries, again.compression), (2, 2, Compression::Zstd));
    assert_eq!(consumer.fetch(5, Duration::from_millis(10)).done(), []);
    assert_eq!(consumer.next().wait_timeout(Duration::from_millis(10)), None);
    streams.publish("s.a", "after a cancelled pull").done();
    assert_eq!(consumer.next().done().sequence, 3);
    streams.delete_consumer("S", "C").done();
    assert!(matches!(consumer.next().error(), Error::Api { .. }));

    let mut reader = streams.read("S", Some("s.a"), DeliverPolicy::Last).done();
    assert_eq!((reader.next().done().sequence, reader.next_stored().done()), (3, None));
    streams.delete_message("S", 1).done();
    assert_eq!(
        (streams.get_message("S", 1).done(), streams.purge_stream("S", Some("s.b")).done()),
        (None, 1)
    );
    for filter in ["", "s..a", "s.>.a"] {
        assert!(matches!(streams.purge_stream("S", Some(filter)).error(), Error::Invalid(_)), "{filter}");
    }
    assert!(matches!(streams.delete_stream("S.T").error(), Error::Invalid(_)));
    streams.delete_stream("S").done();
    assert!(matches!(reader.next().error(), Error::Api { code: 404, .. }));
    assert_eq!(streams.publish("s.a", "").error(), Error::NoResponders);
}

#[test]
fn bucket_keeps_revisions_and_a_watch_survives_a_restart() {
    let mut server = start(&[]);
    let client = client_of(&server.native);
    Store::create(&client, &kv::Config { bucket: "b".into(), history: 5, ..Default::default() }).done();
    let store = Store::open(&client, &Store::list(&client).done()[0]).done();
    assert_eq!((store.get("a.b").done(), store.keys().done()), (None, vec![]));
    let revision = store.create_key("a.b", "1").done();
    store.update("a.b", "2", revision).done();
    for error in [store.update("a.b", "3", revision).error(), store.create_key("a.b", "3").error()] {
        assert!(matches!(error, Error::Api { error_code: kv::WRONG_REVISION, .. }), "{error}");
    }
    store.put("empty", "").done();
    store.delete("a.b").done();
    assert_eq!((store.get("a.b").done(), store.get("empty").done()), (None, Some(Bytes::new())));
    assert_eq!(store.keys().done(), ["empty"]);
    assert_eq!((store.create_key("a.b", "4").done(), store.history("a.b").done().len()), (5, 4));
    eventually(|| store.status().done().state.consumer_count == 0);

    let mut watch = store.watch("a.*").done();
    assert_eq!(Some(watch.next().done()), store.entry("a.b").done());
    server.restart();
    eventually(|| client.statistics().connects == 2);
    store.put("a.c", "5").done();
    store.purge("a.b").done();
    let changes = [(); 2].map(|()| watch.next().done()).map(|entry| (entry.revision, entry.operation));
    assert_eq!(changes, [(6, Operation::Put), (7, Operation::Purge)]);
    store.destroy().done();
    assert!(matches!(Store::open(&client, "b").error(), Error::Api { code: 404, .. }));
}

pub fn registration(name: &str, ttl: Option<Duration>) -> Registration {
    Registration { name: name.into(), caps: vec![name.into()], ttl, ..Default::default() }
}

#[test]
fn agents_stay_registered_until_they_leave() {
    let mut server = start(&[]);
    let client = client_of(&server.native);
    let (registry, renewals) = (client.registry(), client.subscribe("*.renew.*").done());
    let watch = registry.watch().done();
    let bound = registry.register(registration("bound", None)).done();
    assert_eq!(watch.next().done().agent.id, bound.id());
    let leased = registry.register(registration("leased", Some(Duration::from_millis(600)))).done();
    for _ in 0..2 {
        next(&renewals);
    }
    bound.report(0.5, true).done();

    server.restart();
    eventually(|| registry.list().done().len() == 2);
    let found = registry.find(&Query { all: vec!["bound".into()], ..Default::default() }).done().agents;
    assert_eq!((found[0].load, registry.get(&found[0].id).done().as_ref()), (0.5, found.first()));
    std::thread::scope(|scope| {
        scope.spawn(|| client.respond(&next(bound.calls()), "answer").done());
        assert_eq!(registry.call("bound", "").done().payload, "answer");
    });
    bound.leave().done();
    assert_eq!((registry.get(&bound.id()).done(), bound.calls().next().wait()), (None, None));
    drop(leased);
    eventually(|| registry.list().done().is_empty());
}

#[test]
fn call_is_answered_after_its_agent_leaves_and_fails_when_it_disconnects() {
    let server = start(&[]);
    let (caller, worker) = (client_of(&server.native), client_of(&server.native));
    let agent = worker.registry().register(registration("a", None)).done();
    std::thread::scope(|scope| {
        let answered = scope.spawn(|| caller.registry().call("a", "").done());
        let first = next(agent.calls());
        let failed = scope.spawn(|| caller.registry().call("a", "").error());
        next(agent.calls());
        agent.leave().done();
        worker.respond(&first, "answer").done();
        assert_eq!(answered.join().unwrap().payload, "answer");
        worker.close().done();
        let error = failed.join().unwrap();
        assert!(matches!(error, Error::Api { code: 502, .. }) && error.to_string().contains(&agent.id()));
    });
}

#[test]
fn agents_are_registered_once_after_a_cut() {
    let server = start(&[]);
    let client = client_of(&cutting_proxy(&server.native, vec![20_000]));
    let registry = client.registry();
    let agents = [None, Some(10 * PATIENCE)].map(|ttl| registry.register(registration("a", ttl)).done());
    let before = agents.each_ref().map(|agent| agent.id());
    client.publish("filler", [0; 20_000]).done();
    eventually(|| agents[0].id() != before[0] && registry.list().done().len() == 2);
    assert_eq!((&agents[1].id(), agents[1].last_error()), (&before[1], None));
}

#[test]
fn reader_continues_past_the_count_and_size_limits_of_a_pull() {
    let server = start(&[]);
    let client = options().receive_buffer_bytes(4 << 20).connect_blocking(&server.native).unwrap();
    client.streams().create_stream(&StreamConfig { storage: Storage::Memory, ..stream(1) }).done();
    let payload = |number| numbered(number, if number < 5 { 1_000_000 } else { 0 });
    client.publish_batch("s.a", (0..1200).map(payload)).done();
    client.streams().publish("s.a", payload(1200)).done();
    let mut reader = client.streams().read("S", None, DeliverPolicy::All).done();
    assert!(
        std::iter::from_fn(|| reader.next_stored().done()).map(|own| number_of(&own.payload)).eq(0..=1200)
    );
}

#[test]
fn reader_reports_a_recreated_stream_and_reads_it_from_the_start() {
    let server = start(&[]);
    let streams = client_of(&server.native).streams();
    streams.create_stream(&stream(1)).done();
    streams.publish("s.a", "old").done();
    let mut reader = streams.read("S", None, DeliverPolicy::All).done();
    reader.next().done();
    streams.delete_stream("S").done();
    streams.create_stream(&stream(1)).done();
    streams.publish("s.a", "first").done();
    streams.publish("s.a", "second").done();
    assert!(matches!(reader.next().error(), Error::Api { code: 410, .. }));
    assert_eq!([(); 2].map(|()| reader.next().done().message.payload), ["first", "second"]);
}

#[test]
fn interrupted_watch_yields_no_superseded_value_and_every_change() {
    let mut server = start(&[]);
    let client = client_of(&server.native);
    let store =
        Store::create(&client, &kv::Config { bucket: "b".into(), history: 5, ..Default::default() }).done();
    // More keys than one pull takes.
    (0..600).for_each(|key| client.publish_batch(format!("$KV.b.{key}"), ["old", "new"]).done());
    store.put("last", "new").done();
    let (mut listing, empty) = (store.watch(">").done(), store.watch("later").done());
    listing.next().done();
    server.restart();
    eventually(|| client.statistics().connects == 2);
    let changes = ["0", "1", "2"].map(|value| store.put("later", value).done());
    for revision in (4..=1200).step_by(2).chain([1201]) {
        assert_eq!(listing.next().done().revision, revision);
    }
    for mut watch in [listing, empty] {
        assert_eq!(changes.map(|_| watch.next().done().revision), changes);
    }
}

#[test]
fn timed_out_worker_leaves_no_pull_open() {
    let server = start(&[]);
    let streams = client_of(&server.native).streams();
    streams.create_stream(&stream(1)).done();
    let mut consumer = streams.create_consumer("S", &durable()).done();
    // A stalled server may end the pull late.
    eventually(|| {
        assert_eq!(consumer.next_within(Duration::from_millis(10)).error(), Error::TimedOut);
        consumer.info().done().extra["num_waiting"] == 0
    });
    streams.publish("s.a", "").done();
    assert_eq!(streams.get_consumer("S", "C").done().next_within(PATIENCE).done().deliveries, 1);
}

#[test]
fn start_without_its_policy_names_the_policy() {
    let error = serde_json::from_str::<ConsumerConfig>(r#"{"opt_start_seq": 2}"#).unwrap_err();
    assert!(error.to_string().contains("by_start_sequence"), "{error}");
}

#[test]
fn key_expires_after_its_own_ttl() {
    const SECOND: Duration = Duration::from_secs(1);
    let mut server = start(&["--shards", "2"]);
    let streams = client_of(&server.native).streams();
    let config = |bucket: &str, history| kv::Config { bucket: bucket.into(), history, ..Default::default() };
    let store = streams.create_bucket_with_ttl(&config("b", 1), 10 * PATIENCE).done();
    store.put("kept", "").done();
    store.put_with_ttl("put", "", SECOND).done();
    store.create_key_with_ttl("created", "", SECOND).done();
    let revision = store.create_key_with_ttl("updated", "", 10 * PATIENCE).done();
    store.update_with_ttl("updated", "", revision, SECOND).done();
    store.purge_with_ttl("purged", SECOND).done();
    server.restart();
    eventually(|| store.keys().done() == ["kept"] && store.entry("purged").done().is_none());
    assert_eq!(store.entry("created").done().unwrap().operation, Operation::Purge);
    store.create_key("created", "again").done();
    for ttl in [Duration::ZERO, SECOND * 3 / 2, Duration::from_secs(u64::MAX)] {
        assert!(matches!(store.put_with_ttl("k", "", ttl).error(), Error::Invalid(_)));
    }
    let plain = streams.create_bucket(&config("plain", 1)).done();
    assert!(plain.put_with_ttl("k", "", SECOND).error().to_string().contains("TTL"));
    let deep = streams.create_bucket_with_ttl(&config("deep", 5), 2 * SECOND).done();
    assert!(deep.put_with_ttl("k", "", PATIENCE).error().to_string().contains("previous value"));
    assert!(deep.create_key_with_ttl("k", "", SECOND).error().to_string().contains("marker TTL"));
    deep.create_key_with_ttl("k", "", 2 * SECOND).done();
}

#[test]
fn consumers_are_added_updated_paused_and_reset() {
    let server = start(&[]);
    let streams = client_of(&server.native).streams();
    streams.create_stream(&stream(1)).done();
    streams.publish("s.a", "").done();
    let changed = ConsumerConfig { max_deliver: 3, ..durable() };
    assert!(matches!(streams.update_consumer("S", &changed).error(), Error::Api { .. }));
    streams.add_consumer("S", &durable()).done();
    assert!(matches!(streams.add_consumer("S", &changed).error(), Error::Api { .. }));
    assert_eq!(streams.update_consumer("S", &changed).done().config.max_deliver, 3);
    let mut consumer = streams.get_consumer("S", "C").done();
    streams.pause_consumer("S", "C", std::time::SystemTime::now() + 10 * PATIENCE).done();
    assert_eq!(consumer.info().done().extra["paused"], true);
    streams.resume_consumer("S", "C").done();
    for sequence in [None, Some(1), None] {
        assert_eq!(consumer.next().done().sequence, 1);
        streams.reset_consumer("S", "C", sequence).done();
    }
    let pinned = r#"{"name": "P", "priority_groups": ["g"], "priority_policy": "pinned_client"}"#;
    let pinned = ConsumerConfig { inactive_threshold: PATIENCE, ..serde_json::from_str(pinned).unwrap() };
    streams.add_consumer("S", &pinned).done();
    streams.unpin_consumer("S", "P", "g").done();
}

#[test]
fn agent_is_unhealthy_while_it_is_busy_for_longer_than_its_ttl() {
    let server = start(&[]);
    let registry = client_of(&server.native).registry();
    let agent = registry.register(registration("a", Some(Duration::from_secs(1)))).done();
    for is_busy in [true, false] {
        agent.set_busy(is_busy);
        eventually(|| registry.get(&agent.id()).done().is_some_and(|info| info.healthy != is_busy));
    }
}
