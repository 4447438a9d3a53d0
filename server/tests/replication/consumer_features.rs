//! Consumer options, dead letters and advisories with three replicas.

use super::support::{Cluster, await_replicas, move_leader};
use crate::end_to_end::dead_letters::dlq;
use crate::harness::cluster::await_interest;
use crate::harness::nats::{INBOX, Nats};
use crate::harness::server::await_some;
use crate::streams::clients::run_script;
use ringbolt_needs::needs;
use serde_json::{Value, json};

const ACCOUNTS: &str = "system_account: SYS, accounts { SYS { users: [{ user: s, pass: s }] }
                        A { jetstream: enabled, users: [{ user: a, pass: a }] } }";

fn event(client: &mut Nats, subject: &str) -> Value {
    serde_json::from_slice(&client.message(subject).payload).expect("JSON")
}

#[needs(node)]
#[test]
fn nats_js_pauses_resets_and_pins() {
    let node = ringbolt_testkit::node();
    run_script(&node, "consumer_features.cjs", &Cluster::start(3, "").node(0).nats, 3);
}

#[test]
fn replays_from_every_node_and_after_a_leader_change_run_a_job_once() {
    let cluster = Cluster::start(3, "");
    let mut client = Nats::connect(cluster.node(0), "");
    // Dead letters that cannot be deleted stay, as they do after an interrupted replay.
    let config = r#"{"name":"DEAD_LETTERS","subjects":["$DLQ.>"],"deny_delete":true,"num_replicas":3}"#;
    client.api("STREAM.CREATE.DEAD_LETTERS", config);
    await_replicas(&mut client, "DEAD_LETTERS", 3);
    client.subscribe("jobs w;ack;durable;replicas=3");
    await_replicas(&mut client, "GROUP_w", 3);
    client.request("jobs", "job");
    let job = client.message("jobs");
    client.request(&job.reply, "+TERM");
    await_some("the dead letter", || {
        (client.api("STREAM.INFO.DEAD_LETTERS", "")["state"]["messages"] == 1).then_some(())
    });
    for leader in [1, 2] {
        move_leader(&mut client, "GROUP_w", leader);
        std::thread::scope(|scope| {
            for node in [0, 1, 2].map(|index| cluster.node(index)) {
                scope.spawn(move || dlq(node, &["replay", "--all"]));
            }
        });
        assert_eq!(client.api("STREAM.INFO.GROUP_w", "")["state"]["last_seq"], 2);
    }
}

#[test]
fn dead_letters_are_replicated_and_cluster_changes_are_announced() {
    let mut cluster = Cluster::start(3, ACCOUNTS);
    let [mut client, mut operator] = ["a", "s"].map(|user| Nats::connect(cluster.node(0), user));
    let subjects = ["API", "CONSUMER.LEADER_ELECTED.S.C", "STREAM.QUORUM_LOST.S", "CONSUMER.QUORUM_LOST.S.C"];
    let [audit, elected, lost, stalled] = &subjects.map(|rest| format!("$JS.EVENT.ADVISORY.{rest}"));
    let domain = "$JS.EVENT.ADVISORY.DOMAIN.LEADER_ELECTED";
    client.subscribe(audit);
    client.api("STREAM.CREATE.S", r#"{"name":"S","num_replicas":3}"#);
    let audited = event(&mut client, audit);
    assert_eq!([&audited["client"]["user"], &audited["subject"]], ["a", "$JS.API.STREAM.CREATE.S"]);
    assert!(audited["response"].as_str().is_some_and(|text| text.contains("did_create")), "{audited}");
    move_leader(&mut client, "S", 1);

    let metadata = json!({ "ringbolt.dead_letters": "true" });
    let config = json!({ "durable_name": "C", "ack_policy": "explicit", "metadata": metadata });
    client.api("CONSUMER.CREATE.S.C", &json!({ "stream_name": "S", "config": config }).to_string());
    await_replicas(&mut client, "DEAD_LETTERS", 3);
    move_leader(&mut client, "DEAD_LETTERS", 2);
    client.request("S", "job");
    let job = client.request("$JS.API.CONSUMER.MSG.NEXT.S.C", "");
    client.request(&job.reply, "+TERM");
    await_some("the settled job", || {
        (client.api("CONSUMER.INFO.S.C", "")["num_ack_pending"] == 0).then_some(())
    });
    assert_eq!(client.api("STREAM.INFO.DEAD_LETTERS", "")["state"]["messages"], 1);
    assert_eq!(dlq(cluster.node(0), &["replay", "--all"]).1, "1 replayed\n");
    assert_eq!(client.api("STREAM.MSG.GET.S", r#"{"seq":2}"#)["message"]["subject"], "S");

    [elected, stalled].into_iter().for_each(|subject| client.subscribe(subject));
    [lost, domain].into_iter().for_each(|subject| operator.subscribe(subject));
    operator.drain();
    (1..3).for_each(|other| await_interest(cluster.node(other), cluster.node(0), "s"));
    move_leader(&mut client, "S", 0);
    while event(&mut client, elected)["leader"] != "n0" {}
    await_some("a step-down", || operator.try_api("META.LEADER.STEPDOWN", "")?["success"].as_bool());
    assert_eq!(event(&mut operator, domain)["cluster"], "test");
    (1..3).for_each(|other| cluster.kill(other));
    assert_eq!(event(&mut operator, lost)["account"], "A");
    assert_eq!(event(&mut client, stalled)["type"], "io.nats.jetstream.advisory.v1.consumer_quorum_lost");
    let (code, list, _) = dlq(cluster.node(0), &["list"]);
    assert!(code != Some(0) && list.is_empty(), "unreachable dead letters must not look like none");
}

#[test]
fn the_removal_of_a_node_is_announced() {
    let (cluster, subject) = (Cluster::start(3, ACCOUNTS), "$JS.EVENT.ADVISORY.SERVER.REMOVED");
    let mut operator = Nats::connect(cluster.node(0), "s");
    operator.subscribe(subject);
    operator.drain();
    (1..3).for_each(|other| await_interest(cluster.node(other), cluster.node(0), "s"));
    operator.publish("$JS.API.SERVER.REMOVE", INBOX, &[], r#"{"peer":"n2"}"#);
    assert_eq!(event(&mut operator, subject)["server"], "n2");
}

#[test]
fn a_subscriber_of_everything_binds_no_push_consumer() {
    let cluster = Cluster::start(3, crate::streams::external::ACCOUNTS);
    let mut client = Nats::connect(cluster.node(0), "origin");
    client.api("STREAM.CREATE.S", r#"{"name":"S","num_replicas":3}"#);
    client.api("STREAM.CREATE.T", r#"{"name":"T","subjects":["stored.>"]}"#);
    move_leader(&mut client, "S", 0);
    client.request("S", "job");
    for (user, name, pattern) in [("copy", "copies", "copies.a"), ("origin", "stored", "stored.*")] {
        let [mut observer, mut receiver] = [user; 2].map(|user| Nats::connect(cluster.node(1), user));
        observer.subscribe(">");
        observer.drain();
        [user, "origin"].iter().for_each(|user| await_interest(cluster.node(0), cluster.node(1), user));
        let config = json!({ "durable_name": name, "deliver_subject": format!("{name}.a") });
        let request = json!({ "stream_name": "S", "config": config }).to_string();
        let info = client.api(&format!("CONSUMER.CREATE.S.{name}"), &request);
        assert!(info["name"] == name && info["push_bound"].is_null(), "{info}");
        receiver.subscribe(pattern);
        assert_eq!(receiver.message(pattern).payload, b"job");
    }
}
