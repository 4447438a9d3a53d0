//! The name of a stream gives a client none of the server's own privileges.

use super::site::{A, FAR, Hop, Site};
use crate::simulation::cluster::mqtt::device::{Device, v5};
use crate::simulation::cluster::world::{SECOND, publish};
use ringbolt_server::sim::mqtt_client::Message;
use ringbolt_streams::AccountLimits;
use ringbolt_streams::mqtt_protocol::{BATCH, BATCH_HEADERS, STREAM, pack};
use serde_json::json;

const QUOTA_BYTES: u64 = 5000;

fn batch(headers: &[u8], payload: &[u8]) -> Vec<u8> {
    let line = format!("HPUB {BATCH} {} {}\r\n", headers.len(), headers.len() + payload.len());
    [line.as_bytes(), headers, payload, b"\r\n"].concat()
}

#[test]
fn a_clients_stream_with_the_name_of_the_mqtt_store_keeps_to_the_quota() {
    let limits = AccountLimits { max_memory: QUOTA_BYTES as i64, ..AccountLimits::NONE };
    for mut site in Site::each(&[Hop::Shard, Hop::Route], |world| world.access.allow_streams(A, Some(limits)))
    {
        site.create_stream("A", STREAM, json!({ "subjects": [BATCH], "storage": "memory" }));
        let worker = site.client(FAR, "A", "SUB jobs w;ack;durable 1\r\n");
        site.run(SECOND);
        let client = site.near_client("A", &publish("jobs", "Ringbolt-Result: batch", ""));
        let job = site.exactly(1, worker).remove(0);
        site.write(client, &batch(b"NATS/1.0\r\n\r\n", &[0xff; 2000]).repeat(10));
        site.run(SECOND);
        // The server itself stores a result.
        site.write(
            worker,
            &[format!("PUB {} 2000\r\n", job.reply).as_bytes(), &[0xff; 2000], b"\r\n"].concat(),
        );
        site.run(SECOND);
        assert_eq!(site.state("A", STREAM, "messages"), 2);
    }
}

#[test]
fn a_clients_payload_is_not_unpacked_as_a_batch() {
    for mut site in Site::each(&[Hop::Shard, Hop::Route], |_| ()) {
        site.create_stream("A", STREAM, json!({ "subjects": [BATCH], "allow_atomic": true }));
        let keeper = json!({ "stream_name": STREAM, "config": { "durable_name": "keeper" } });
        site.call((FAR, "A"), "$JS.API.CONSUMER.CREATE.$MQTT.keeper", &keeper.to_string());
        let mut payload = Vec::new();
        pack("forged", b"", b"x", &mut payload);
        let client = site.near_client("A", "");
        site.write(client, &batch(BATCH_HEADERS, &payload));
        site.run(SECOND);
        assert_eq!(site.state("A", STREAM, "messages"), 0);
    }
}

#[test]
fn deleting_retained_messages_that_do_not_exist_keeps_to_the_quota() {
    let limits = AccountLimits { max_storage: QUOTA_BYTES as i64, ..AccountLimits::NONE };
    for mut site in Site::each(&[Hop::Shard], |world| world.access.allow_streams(A, Some(limits))) {
        let mut device = Device::connect_to(&mut site, FAR, v5("d").as_user("A", "p"));
        device.send(&mut site, Message::new("first", "x", 1).retained());
        for number in 0..100 {
            device.publish(Message::new(&format!("{number:0400}"), "", 0).retained());
            device.exchange(&mut site);
            site.settle();
        }
        let bytes = site.state("A", STREAM, "bytes");
        assert!(bytes <= QUOTA_BYTES, "{bytes} bytes are stored");
    }
}
