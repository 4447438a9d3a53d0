//! Clients that overload streams.

use super::nats::Nats;
use super::victim::during_within;
use crate::harness::server::Server;
use serde_json::{Value, json};

/// Runs `load` on a client that has created the file stream `S`, and deletes the stream afterwards.
fn with_stream(name: &str, load: impl Fn(&Server, &mut Nats) + Sync) {
    let store = tempfile::tempdir().expect("a temporary directory");
    during_within(
        name,
        256 << 20,
        &["--streams-directory", store.path().to_str().expect("UTF-8")],
        |server| {
            let mut nats = Nats::connect(&server.nats);
            nats.say("SUB api 1\r\n");
            call(&mut nats, "STREAM.CREATE.S", &json!({ "name": "S", "subjects": ["s.>"] }));
            load(server, &mut nats);
            call(&mut nats, "STREAM.DELETE.S", &json!({}));
            server.await_metric("ringbolt_streams", |streams| streams == 0.0);
        },
    );
}

fn call(nats: &mut Nats, endpoint: &str, body: &Value) {
    nats.say(&format!("PUB $JS.API.{endpoint} api {}\r\n{body}\r\n", body.to_string().len()));
    let response = String::from_utf8(nats.await_word("}\r\n")).expect("text");
    assert!(!response.contains("err_code"), "{response}");
}

fn create_consumer(nats: &mut Nats, name: &str, deliver_subject: &str) {
    let config = json!({ "durable_name": name, "ack_policy": "none", "deliver_subject": deliver_subject });
    call(nats, &format!("CONSUMER.CREATE.S.{name}"), &json!({ "stream_name": "S", "config": config }));
}

fn fill(server: &Server, nats: &mut Nats, messages: u32, bytes: usize) {
    let payload = "x".repeat(bytes);
    nats.say_all((0..messages).map(|number| format!("PUB s.{number} {bytes}\r\n{payload}\r\n")));
    server.await_metric("ringbolt_stream_messages", |stored| stored == f64::from(messages));
}

#[test]
#[ignore = "long tier"]
fn a_stream_is_flooded_with_distinct_subjects_and_purged_by_a_wildcard() {
    with_stream("50000 subjects in a stream", |server, nats| {
        fill(server, nats, 50_000, 16);
        call(nats, "STREAM.PURGE.S", &json!({ "filter": "s.*" }));
        server.await_metric("ringbolt_stream_messages", |stored| stored == 0.0);
    });
}

#[test]
#[ignore = "long tier"]
fn many_consumers_push_to_a_client_that_does_not_read() {
    with_stream("100 consumers push 8 MiB each to a stalled client", |server, nats| {
        fill(server, nats, 2048, 4096);
        (0..100).for_each(|number| create_consumer(nats, &format!("C{number}"), "stalled"));
        let mut stalled = Nats::connect_deaf(&server.nats);
        stalled.say("SUB stalled 1\r\n");
        server.await_metric("ringbolt_message_bytes_out_total", |bytes| bytes > f64::from(2 << 20));
        std::thread::sleep(std::time::Duration::from_secs(1));
    });
}

#[test]
fn a_consumer_delivers_to_thousands_of_subscriptions() {
    with_stream("a consumer with 10000 subscriptions", |server, nats| {
        fill(server, nats, 100, 16);
        let mut crowd = Nats::connect(&server.nats);
        crowd.say_all((0..10_000).map(|sid| format!("SUB crowd {sid}\r\n")));
        create_consumer(nats, "C", "crowd");
        crowd.await_word("MSG s.99 ");
    });
}
