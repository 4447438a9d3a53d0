//! The streams, buckets and objects of a hub, used through a leaf node that has its own.

use crate::objects;
use crate::storage::{durable, stream};
use crate::support::*;
use ringbolt_client::streams::{DeliverPolicy, Streams};
use ringbolt_client::*;

#[test]
fn leaf_client_uses_the_storage_of_its_hub() {
    let [low, high, ..] = std::process::id().to_le_bytes();
    let link = format!("127.{}.{low}.41:23422", high % 60 + 192);
    let mut hub = start(&["--name", "hub", "--shards", "2", "--streams-domain", "hub", "--leaf", &link]);
    let leaf = start(&["--name", "edge", "--streams-domain", "edge", "--leaf-remote-urls", &link]);
    let client = client_of(&leaf.native);
    let (local, remote) = (client.streams(), client.streams().in_domain("hub").unwrap());
    eventually(|| remote.create_stream(&stream(1)).wait().is_ok());
    assert_eq!((local.list_streams().done().len(), remote.list_streams().done().len()), (0, 1));
    assert_eq!(local.with_api_prefix("$JS.hub.API.").unwrap().list_streams().done().len(), 1);
    assert_eq!(local.in_domain("none").unwrap().list_streams().error(), Error::NoResponders);
    assert!(local.in_domain("a.b").is_err() && local.with_api_prefix("a.>").is_err());

    remote.publish("s.a", "first").done();
    assert_eq!(remote.get_message("S", 1).done().unwrap().payload, "first");
    let mut consumer = remote.create_consumer("S", &durable()).done();
    client.double_ack(&consumer.next().done()).done();
    assert_eq!(consumer.info().done().ack_floor.stream_seq, 1);
    let mut reader = remote.read("S", Some("s.a"), DeliverPolicy::All).done();
    assert_eq!(reader.next().done().payload, "first");
    check_buckets(&local, &remote);
    check_objects(&local, &remote);

    hub.restart();
    client_of(&hub.native).streams().publish("s.a", "second").done();
    assert_eq!((reader.next().done().sequence, consumer.next().done().sequence), (2, 2));
    drop(reader);
    eventually(|| remote.list_consumers("S").done().len() == 1);
}

fn check_buckets(local: &Streams, remote: &Streams) {
    let config = kv::Config { bucket: "b".into(), ..Default::default() };
    let (near, far) = (local.create_bucket(&config).done(), remote.create_bucket(&config).done());
    let mut watch = far.watch(">").done();
    near.put("k", "near").done();
    far.update("k", "far", 0).done();
    assert_eq!([&near, &far].map(|store| store.get("k").done().unwrap()), ["near", "far"]);
    assert_eq!(watch.next().done().key, "k");
    far.purge("k").done();
    assert_eq!([&near, &far].map(|store| store.keys().done().len()), [1, 0]);
}

fn check_objects(local: &Streams, remote: &Streams) {
    let far = remote.create_object_store(&objects::config()).done();
    far.put("a", "old").done();
    far.put("a", objects::data(300_000)).done();
    assert_eq!(far.get("a").done().unwrap(), objects::data(300_000));
    assert_eq!((far.list().done().len(), far.status().done().state.messages), (1, 4));
    let near = local.create_object_store(&objects::config()).done();
    assert!(far.put("a", "").error().to_string().contains("also exists in the local domain"));
    near.destroy().done();
    assert!(far.delete("a").done());
}
