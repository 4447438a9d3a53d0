//! The dead letters of consumers.

use super::wire::{Nats, Store, ours};
use crate::end_to_end::dead_letters::dlq;
use crate::harness::server::await_some;
use serde_json::json;

/// Terminates the next message of the consumer `C`, and waits until its dead letter is stored.
fn fail(client: &mut Nats, stream: &str) {
    let metadata = json!({ "ringbolt.dead_letters": "true" });
    let config = json!({ "durable_name": "C", "ack_policy": "explicit", "metadata": metadata });
    let request = json!({ "stream_name": stream, "config": config });
    client.api(&format!("CONSUMER.CREATE.{stream}.C"), &request.to_string());
    await_some("the stream", || letters(client));
    let job = client.request(&format!("$JS.API.CONSUMER.MSG.NEXT.{stream}.C"), "");
    client.request(&job.reply, "+TERM");
    await_some("the settled job", || {
        (client.api(&format!("CONSUMER.INFO.{stream}.C"), "")["num_ack_pending"] == 0).then_some(())
    });
}

fn letters(client: &mut Nats) -> Option<u64> {
    client.api("STREAM.INFO.DEAD_LETTERS", "")["state"]["messages"].as_u64()
}

#[test]
fn a_replay_returns_a_job_to_its_stream_or_reports_it() {
    let store = Store::in_memory();
    let server = store.start(ours(2), "");
    let [mut client, mut bystander] = ["", ""].map(|user| Nats::connect(&server, user));
    bystander.subscribe("t.>");
    bystander.drain();
    for (name, src, dest) in [("R", "R.>", "R.v.>"), ("T", "T.>", "t.>"), ("GONE", "GONE.>", "t.gone.>")] {
        let transform = json!({ "src": src, "dest": dest });
        let config = json!({ "name": name, "subjects": [src], "subject_transform": transform });
        client.api(&format!("STREAM.CREATE.{name}"), &config.to_string());
        client.request(&format!("{name}.a"), "job");
        fail(&mut client, name);
    }
    client.api("STREAM.CREATE.A", r#"{"name":"A","sources":[{"name":"GONE"}]}"#);
    client.api("STREAM.CREATE.M", r#"{"name":"M","mirror":{"name":"T"}}"#);
    fail(&mut client, "A");
    fail(&mut client, "M");
    client.api("STREAM.DELETE.GONE", "");
    let (_, printed, kept) = dlq(&server, &["replay", "--all"]);
    assert_eq!((printed.as_str(), letters(&mut client)), ("3 replayed\n", Some(2)), "{kept}");
    assert!(kept.contains(" t.gone.a") && kept.contains(" t.a"), "{kept}");
    for (name, subject) in [("R", "R.v.a"), ("T", "t.a"), ("A", "t.gone.a")] {
        let message = &client.api(&format!("STREAM.MSG.GET.{name}"), r#"{"seq":2}"#)["message"];
        assert_eq!([&message["subject"], &message["data"]], [subject, "am9i"]);
    }
}

#[test]
fn each_failure_leaves_a_dead_letter_even_in_a_small_account() {
    for limit in ["max_file: 10MB", "disk_max_stream_bytes: 100KB"] {
        let store = Store::in_memory();
        let conf = format!("accounts {{ A {{ jetstream {{ {limit} }}, users: [{{user: a, pass: a}}] }} }}");
        let server = store.start(ours(1), &conf);
        let mut client = Nats::connect(&server, "a");
        client.api("STREAM.CREATE.S", r#"{"name":"S","max_bytes":1000}"#);
        client.request("S", "job");
        fail(&mut client, "S");
        for (verb, body) in [("RESET", r#"{"seq":1}"#), ("RESET", r#"{"seq":1}"#), ("DELETE", "")] {
            client.api(&format!("CONSUMER.{verb}.S.C"), body);
            fail(&mut client, "S");
        }
        assert_eq!(letters(&mut client), Some(4));
    }
}
