//! Object stores, also together with NATS clients.

use crate::cluster::cluster;
use crate::support::*;
use ringbolt_client::objects::{Config, Meta, Store};
use ringbolt_client::*;
use ringbolt_needs::needs;

pub fn config() -> Config {
    Config { bucket: "files".into(), ..Default::default() }
}

/// The peer scripts make the same bytes.
pub fn data(size: usize) -> Vec<u8> {
    (0..size).map(|index| (index % 251) as u8).collect()
}

fn small_chunks(name: &str) -> Meta {
    Meta { chunk_bytes: 10, ..name.into() }
}

fn messages(store: &Store) -> u64 {
    store.status().done().state.messages
}

#[test]
fn objects_are_stored_replaced_linked_and_deleted() {
    let server = start(&["--shards", "2"]);
    let streams = client_of(&server.native).streams();
    let store = streams.create_object_store(&Config { compression: true, ..config() }).done();
    assert_eq!(streams.list_object_stores().done(), ["files"]);
    assert_eq!((store.list().done(), store.get("a").done()), (vec![], None));
    let mut watch = store.watch().done();
    for (size, chunks) in [(0, 0), (1, 1), (128 << 10, 1), (1_500_000, 12), (5, 1)] {
        assert_eq!(store.put("a b/ü.*", data(size)).done().chunks, chunks);
        assert_eq!(store.get("a b/ü.*").done().unwrap(), data(size));
        assert_eq!((watch.next().done().size, messages(&store)), (size as u64, chunks + 1));
    }
    let target = store.list().done().remove(0);
    store.link("link", &target).done();
    assert_eq!(store.get("link").done().unwrap(), data(5));
    assert!(matches!(store.link(&target.name, &target).error(), Error::Invalid(_)));
    assert_eq!([(); 2].map(|()| store.delete(&target.name).done()), [true, false]);
    assert_eq!((store.get("link").done(), store.list().done().len(), messages(&store)), (None, 1, 2));
    store.link(&target.name, &target).done();
    assert!(store.get("link").error().to_string().contains("more than 8 links"));
    for meta in ["".into(), "x".repeat(70_000).into(), Meta { chunk_bytes: usize::MAX, .."a".into() }] {
        assert!(matches!(store.put(meta, "").error(), Error::Invalid(_)));
    }
    store.seal().done();
    assert!(matches!(store.put("late", "x").error(), Error::Api { .. }));
    assert!(matches!(streams.open_object_store("none").error(), Error::Api { code: 404, .. }));
}

#[test]
fn damaged_object_is_never_returned_whole() {
    let server = start(&[]);
    let streams = client_of(&server.native).streams();
    let store = streams.create_object_store(&config()).done();
    let info = store.put(small_chunks("a"), data(20)).done();
    streams.delete_message("OBJ_files", 2).done();
    assert!(store.get("a").error().to_string().contains("10 bytes instead of 20"));
    streams.publish(format!("$O.files.C.{}", info.nuid), [0; 10]).done();
    let mut download = store.download("a").done().unwrap();
    assert_eq!(download.next_chunk().done().unwrap(), data(10));
    for _ in 0..2 {
        assert!(download.next_chunk().error().to_string().contains("digest"));
    }
}

#[test]
fn unfinished_upload_keeps_the_old_object_and_leaves_no_chunks() {
    let server = start(&["--shards", "2"]);
    let streams = client_of(&server.native).streams();
    let store = streams.create_object_store(&Config { max_bytes: 500_000, ..config() }).done();
    store.put("a", "old").done();
    let [mut aborted, mut dropped] = [(); 2].map(|()| store.upload(small_chunks("a")).done());
    aborted.write(&data(100)).done();
    aborted.abort().done();
    assert_eq!(messages(&store), 2);
    dropped.write(&data(100)).done();
    eventually(|| messages(&store) == 12);
    drop(dropped);
    assert!(matches!(store.put("a", data(600_000)).error(), Error::Api { .. }));
    let cut = client_of(&cutting_proxy(&server.native, vec![300_000]));
    assert!(cut.streams().open_object_store("files").done().put("a", data(400_000)).error().is_transient());
    eventually(|| messages(&store) == 2);
    assert_eq!(store.get("a").done().unwrap(), "old");
}

#[test]
fn full_store_can_delete_an_object() {
    let server = start(&[]);
    let streams = client_of(&server.native).streams();
    let store = streams.create_object_store(&config()).done();
    store.put("a", data(1000)).done();
    let mut info = store.status().done();
    info.config.max_bytes = info.state.bytes as i64;
    streams.update_stream(&info.config).done();
    assert!(store.delete("a").done());
    assert_eq!((store.info("a").done(), messages(&store)), (None, 1));
}

#[test]
fn replicated_store_takes_concurrent_writers_and_a_download_outlasts_its_leader() {
    let mut nodes = cluster(3, 40, &[]);
    let admin = client_of(&nodes[0].native).streams();
    eventually(|| admin.create_object_store(&Config { num_replicas: 3, ..config() }).wait().is_ok());
    let store = admin.open_object_store("files").done();
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| store.put("a", "contested").done());
        }
    });
    assert_eq!(messages(&store), 2);
    // More chunks than one pull takes.
    store.put(small_chunks("a"), data(12_000)).done();
    let leader: usize = store.status().done().extra["cluster"]["leader"].as_str().unwrap().parse().unwrap();
    let client = client_of(&nodes[leader].native);
    eventually(|| client.server_info().unwrap().connect_urls.len() == 3);
    let store = client.streams().open_object_store("files").done();
    let mut download = store.download("a").done().unwrap();
    let mut chunks = vec![download.next_chunk().done().unwrap()];
    nodes[leader].kill();
    chunks.extend(std::iter::from_fn(|| download.next_chunk().done()));
    assert_eq!(chunks.concat(), data(12_000));
    store.put("a", "after").done();
    assert_eq!(messages(&store), 2);
}

/// The script checks and deletes our object, and stores one of its own.
fn exchange_with(mut peer: std::process::Command, script: &str) {
    let server = start(&["--shards", "2"]);
    let store = client_of(&server.native).streams().create_object_store(&config()).done();
    let headers = [("Kind".into(), vec!["test".into()])].into();
    let meta = Meta { description: "text".into(), headers, .."ours ???>".into() };
    let ours = store.put(meta, data(300_000)).done();
    store.link("link", &ours).done();
    peer.arg(format!("{}/tests/peers/{script}", env!("CARGO_MANIFEST_DIR"))).arg(&server.nats);
    assert!(peer.status().unwrap().success());
    let theirs = store.info("theirs ???>").done().unwrap();
    assert_eq!(store.get(&theirs.name).done().unwrap(), data(300_000));
    assert_eq!((theirs.description, theirs.headers), (ours.description, ours.headers));
    assert_eq!((store.get(&ours.name).done(), store.get("empty").done()), (None, Some(Bytes::new())));
    assert_eq!(store.list().done().len(), 3);
}

#[needs(python)]
#[test]
fn objects_are_exchanged_with_nats_py() {
    let python = ringbolt_testkit::python();
    exchange_with(python, "objects.py");
}

#[needs(node)]
#[test]
fn objects_are_exchanged_with_nats_js() {
    let node = ringbolt_testkit::node();
    exchange_with(node, "objects.mjs");
}
