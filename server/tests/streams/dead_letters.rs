//! The dead letters of consumers.

use super::wire::{Nats, Store, ours};
use crate::end_to_end::dead_letters::dlq;
use crate::harness::cluster::{Kind, Node, await_interest};
use crate::harness::nats::INBOX;
use crate::harness::server::{Server, await_some};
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

#[test]
fn a_shrunken_stream_refuses_dead_letters_instead_of_discarding_them() {
    let store = Store::in_memory();
    let server = store.start(
        ours(1),
        "accounts { A { jetstream { disk_max_stream_bytes: 100KB }, users: [{user: a, pass: a}] } }",
    );
    let mut client = Nats::connect(&server, "a");
    client.api("STREAM.CREATE.S", r#"{"name":"S","max_bytes":90000}"#);
    (0..2).for_each(|_| drop(client.request("S", &"x".repeat(20_000))));
    fail(&mut client, "S");
    client.subscribe("$DLQ.>");
    let job = client.request("$JS.API.CONSUMER.MSG.NEXT.S.C", "");
    client.request(&job.reply, "+TERM");
    client.message("$DLQ.>");
    client.request("S", "follows the dead letter in the log");
    assert_eq!(client.api("STREAM.INFO.DEAD_LETTERS", "")["state"]["first_seq"], 1);
    assert_eq!(client.api("CONSUMER.INFO.S.C", "")["num_ack_pending"], 1);
}

#[test]
fn a_message_id_does_not_choose_the_stream_of_a_replay() {
    let hub = Node::hub(Kind::Ringbolt(1), "");
    let leaf = Node::leaf(Kind::Ringbolt(1), &hub, "jetstream { store_dir: store }");
    let [mut publisher, mut client] = [&hub, &leaf].map(|node| Nats::connect(node, ""));
    client.api("STREAM.CREATE.DEAD_LETTERS", r#"{"name":"DEAD_LETTERS","subjects":["$DLQ.>"]}"#);
    client.api("STREAM.CREATE.S", r#"{"name":"S"}"#);
    await_interest(&hub, &leaf, "");
    publisher.publish("job", "", &["Ringbolt-Unroutable: dead-letter", "Nats-Msg-Id: S.C:1:1:1"], "x");
    await_some("the dead letter", || letters(&mut client).filter(|&count| count == 1));
    client.subscribe("job");
    client.drain();
    assert_eq!(dlq(&leaf, &["replay", "--all"]).1, "1 replayed\n");
    assert_eq!(client.api("STREAM.INFO.S", "")["state"]["messages"], 0);
    assert_eq!(client.message("job").payload, b"x");
}

#[test]
fn a_repeated_replay_stores_each_job_once() {
    let store = Store::in_memory();
    let server = store.start(ours(2), "");
    let mut client = Nats::connect(&server, "");
    // Dead letters that cannot be deleted stay, as they do after an interrupted replay.
    client.api(
        "STREAM.CREATE.DEAD_LETTERS",
        r#"{"name":"DEAD_LETTERS","subjects":["$DLQ.>"],"deny_delete":true}"#,
    );
    client.api("STREAM.CREATE.S", r#"{"name":"S"}"#);
    client.request("S", "job");
    fail(&mut client, "S");
    (0..2).for_each(|_| drop(dlq(&server, &["replay", "--all"])));
    assert_eq!(client.api("STREAM.INFO.S", "")["state"]["last_seq"], 2);
}

const UNROUTABLE: &str = "Ringbolt-Unroutable: dead-letter";

/// Publishes a job to a group that the client is a member of, and rejects it.
fn reject(client: &mut Nats, subject: &str, payload: &str) {
    client.publish(subject, "", &[], payload);
    let job = client.message(subject);
    client.request(&job.reply, "+TERM");
}

/// How many listed dead letters have this subject.
fn listed(server: &Server, subject: &str) -> usize {
    dlq(server, &["list"]).1.lines().filter(|line| line.ends_with(&format!(" {subject}"))).count()
}

#[test]
fn all_jobs_that_a_bad_deploy_has_rejected_run_after_a_replay() {
    let store = Store::in_memory();
    let server = store.start(ours(2), "");
    let mut client = Nats::connect(&server, "");
    client.subscribe("jobs w;ack;durable");
    let payload = "x".repeat(512 << 10);
    (0..60).for_each(|_| reject(&mut client, "jobs", &payload));
    await_some("an empty queue", || {
        (client.api("STREAM.INFO.GROUP_w", "")["state"]["messages"] == 0).then_some(())
    });
    drop(client);
    assert_eq!(dlq(&server, &["replay", "--all"]).1, "60 replayed\n");
    let mut client = Nats::connect(&server, "");
    client.subscribe("jobs w;ack;durable");
    for _ in 0..60 {
        let job = client.message("jobs");
        assert_eq!(job.payload.len(), payload.len());
        client.publish(&job.reply, "", &[], "+ACK");
    }
}

#[test]
fn a_durable_group_runs_a_job_once_however_often_it_is_replayed() {
    let store = Store::in_memory();
    let server = store.start(ours(2), "");
    let mut client = Nats::connect(&server, "");
    // Dead letters that cannot be deleted stay, as they do after an interrupted replay.
    let config = r#"{"name":"DEAD_LETTERS","subjects":["$DLQ.>"],"deny_delete":true}"#;
    client.api("STREAM.CREATE.DEAD_LETTERS", config);
    client.subscribe("jobs w;ack;durable");
    let mut config = client.api("STREAM.INFO.GROUP_w", "")["config"].take();
    config["duplicate_window"] = 100_000_000.into();
    assert!(client.api("STREAM.UPDATE.GROUP_w", &config.to_string())["error"].is_null());
    reject(&mut client, "jobs", "same");
    reject(&mut client, "jobs", "same");
    await_some("dead letters", || letters(&mut client).filter(|&count| count == 2));
    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| dlq(&server, &["replay", "--all"]));
        }
    });
    for _ in 0..2 {
        let job = client.message("jobs");
        assert_eq!((job.headers.as_str(), &job.payload[..]), ("", &b"same"[..]));
        client.request(&job.reply, "+ACK");
    }
    assert_eq!(client.api("STREAM.INFO.GROUP_w", "")["state"]["last_seq"], 4);
    drop(server);

    let server = store.start(ours(2), "");
    dlq(&server, &["replay", "--all"]);
    assert_eq!(Nats::connect(&server, "").api("STREAM.INFO.GROUP_w", "")["state"]["last_seq"], 4);
}

#[test]
fn a_flood_evicts_the_largest_account_and_unroutable_messages_first() {
    let accounts = "A { users: [{ user: a, pass: a }] }, B { users: [{ user: b, pass: b }] }";
    let place = crate::identity::wire::Place::with(&format!("accounts {{ {accounts} }}"));
    let flags = ["--shards", "1", "--dead-letters-bytes-max", "64KiB", "--access-file"];
    let conf = place.0.path().join("conf");
    let server = Server::start(&[&flags[..], &[conf.to_str().expect("UTF-8")]].concat());
    let [mut small, mut large] = ["a", "b"].map(|user| Nats::connect(&server, user));
    small.publish("small", "", &[UNROUTABLE], "x");
    small.drain();
    large.subscribe("jobs w;ack");
    reject(&mut large, "jobs", "job");
    for _ in 0..100 {
        large.publish("flood", "", &[UNROUTABLE], &"x".repeat(2000));
    }
    large.drain();
    assert_eq!(["small", "jobs"].map(|subject| listed(&server, subject)), [1, 1]);
    assert!(listed(&server, "flood") > 20);
    for _ in 0..40 {
        reject(&mut large, "jobs", &"x".repeat(2000));
    }
    assert_eq!(["small", "flood"].map(|subject| listed(&server, subject)), [1, 0]);
}

#[test]
fn stored_unroutable_messages_are_evicted_before_failed_jobs() {
    ["old", "new"].into_iter().for_each(flood_stored_dead_letters);
}

fn flood_stored_dead_letters(discard: &str) {
    let store = Store::in_memory();
    let start = || {
        let flags = ["--shards", "2", "--dead-letters", "stream", "--streams-directory"];
        Server::start(&[&flags[..], &[store.0.path().to_str().expect("UTF-8")]].concat())
    };
    let stored = |client: &mut Nats, subject: &str| {
        let request = json!({ "subjects_filter": subject }).to_string();
        client.api("STREAM.INFO.DEAD_LETTERS", &request)["state"]["subjects"][subject].as_u64().unwrap_or(0)
    };
    let (server, payload) = (start(), "x".repeat(2000));
    let mut client = Nats::connect(&server, "");
    let config =
        json!({ "name": "DEAD_LETTERS", "subjects": ["$DLQ.>"], "max_bytes": 65536, "discard": discard });
    client.api("STREAM.CREATE.DEAD_LETTERS", &config.to_string());
    client.subscribe("jobs w;ack;durable");
    reject(&mut client, "jobs", "first");
    await_some("the dead letter", || letters(&mut client).filter(|&count| count == 1));
    for _ in 0..100 {
        client.publish("flood", "", &[UNROUTABLE], &payload);
    }
    // The burst may exceed the stream. Once that is over, a new unroutable message replaces an old one.
    await_some("the newest message", || {
        client.publish("last", "", &[UNROUTABLE], &payload);
        (stored(&mut client, "$DLQ.unroutable.last") > 0).then_some(())
    });
    assert_eq!(stored(&mut client, "$DLQ.rejected.jobs"), 1);
    drop(server);

    let server = start();
    let mut client = Nats::connect(&server, "");
    client.subscribe("jobs w;ack;durable");
    for count in 2..=20 {
        reject(&mut client, "jobs", &payload);
        await_some("the failed job", || (stored(&mut client, "$DLQ.rejected.jobs") == count).then_some(()));
    }
    assert!(letters(&mut client) > Some(20), "unroutable messages stay while there is room");
}

#[test]
fn a_replay_runs_a_failed_task_again_or_keeps_its_dead_letter() {
    const JOBS: &str = "$TASK.job.echo";
    let store = Store::in_memory();
    let server = store.start(ours(2), "");
    let mut client = Nats::connect(&server, "");
    let ask = |client: &mut Nats, verb: &str, id: &str, input: &str| {
        client.publish(&format!("$TASKAPI.{verb}.echo"), INBOX, &[&format!("Task-Id: {id}")], input);
        client.message(INBOX)
    };
    client.subscribe(&format!("{JOBS} task-echo;ack;durable;task"));
    for id in ["new", "purged", "retried"] {
        ask(&mut client, "submit", id, id);
    }
    for _ in 0..3 {
        let job = client.message(JOBS);
        client.request(&job.reply, "+TERM");
    }
    await_some("the dead letters", || letters(&mut client).filter(|&count| count == 3));
    for id in ["new", "purged", "retried"] {
        assert!(ask(&mut client, "wait", id, "").headers.contains("Task-State: failed"), "{id}");
    }
    client.api("STREAM.PURGE.TASKS", r#"{"filter":"$TASK.state.purged.>"}"#);
    ask(&mut client, "retry", "retried", "");
    let (_, printed, kept) = dlq(&server, &["replay", "--all"]);
    assert_eq!((printed.as_str(), letters(&mut client)), ("2 replayed\n", Some(1)), "{kept}");
    for _ in 0..3 {
        let job = client.message(JOBS);
        client.publish_bytes(&job.reply, "", &["Ringbolt-Ack: result"], &job.payload);
    }
    for id in ["new", "purged", "retried"] {
        assert_eq!(ask(&mut client, "wait", id, "").payload, id.as_bytes());
    }
}
