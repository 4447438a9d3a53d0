//! The runbook's procedures, carried out with `ringbolt-server nodes`.

use super::support::{Cluster, await_replicas, move_leader, status};
use crate::harness::nats::Nats;
use crate::harness::server::await_some;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Creates a stream with one message, and returns its nodes.
fn create(client: &mut Nats, name: &str, replicas: usize) -> Vec<usize> {
    let config = json!({ "name": name, "num_replicas": replicas }).to_string();
    assert_eq!(client.api(&format!("STREAM.CREATE.{name}"), &config)["error"], Value::Null);
    assert_next_sequence(client, name, 1);
    await_replicas(client, name, replicas)
}

fn assert_next_sequence(client: &mut Nats, stream: &str, sequence: u64) {
    let ack: Value = serde_json::from_slice(&client.request(stream, "kept").payload).expect("JSON");
    assert_eq!(ack["seq"], sequence, "{ack}");
    assert_eq!(
        client.api(&format!("STREAM.MSG.GET.{stream}"), r#"{"seq":1}"#)["message"]["data"],
        "a2VwdA=="
    );
}

/// Waits until the command prints `words`, however they are aligned.
fn await_output(cluster: &Cluster, arguments: &str, words: &str) {
    await_some(&format!("`{words}` from `{arguments}`"), || {
        let output = cluster.command(0, arguments).ok()?;
        output.split_whitespace().collect::<Vec<_>>().join(" ").contains(words).then_some(())
    });
}

#[test]
fn overview_marks_a_lost_node_and_its_streams() {
    let mut cluster = Cluster::start(3, "");
    create(&mut Nats::connect(cluster.node(0), ""), "A", 3);
    let await_marked = |cluster: &Cluster, table: &str, name: &str, state: &str| {
        await_some(&format!("{name} to be {state}"), || {
            let page = crate::harness::http::get(
                &cluster.node(0).admin,
                &format!("/overview/{table}?filter={name}"),
            );
            let first = (page.status == 200).then(|| page.json()["rows"][0].take())?;
            let values = &first["values"];
            (first["alert"] == true && values["name"] == name && values["state"] == state).then_some(())
        });
    };
    cluster.kill(2);
    await_marked(&cluster, "nodes", "n2", "down");
    await_marked(&cluster, "streams", "A", "replica down");
}

#[test]
fn leaders_are_shown_moved_and_balanced() {
    let cluster = Cluster::start(3, "");
    let (mut client, streams) = (Nats::connect(cluster.node(0), ""), ["A&é", "B", "C"]);
    for stream in streams {
        create(&mut client, stream, 3);
        move_leader(&mut client, stream, usize::from(stream != "A&é"));
    }
    cluster.command(2, "step-down --stream A&é --preferred n1").expect("a step-down");
    await_output(&cluster, "streams", "A&é 1 3 n1 n");
    cluster.command(0, "balance").expect("balancing");
    await_some("one leader on each node", || {
        (BTreeSet::from(streams.map(|stream| await_replicas(&mut client, stream, 3)[0])).len() == 3)
            .then_some(())
    });
    let list: Value =
        serde_json::from_str(&cluster.command(1, "list --json").expect("a list")).expect("JSON");
    let next = if list["leader"] == "n1" { "n2" } else { "n1" };
    cluster.command(0, &format!("step-down --preferred {next}")).expect("a step-down");
    await_output(&cluster, "list", &format!("{next} leader ok"));
    for (arguments, text) in [
        ("step-down --stream X", "stream not found"),
        ("step-down --stream B --account X", "account"),
        ("remove n9", "member"),
        ("recover", "--accept-data-loss"),
        ("recover --accept-data-loss", "no recovery is needed"),
        ("recover --stream B --accept-data-loss", "no recovery is needed"),
    ] {
        let error = cluster.command(0, arguments).expect_err(arguments);
        assert!(error.contains(text) && !error.contains('{'), "{arguments}: {error}");
    }
}

#[test]
fn removed_node_hands_over_its_replicas() {
    let mut cluster = Cluster::start(4, "");
    let mut client = Nats::connect(cluster.node(0), "");
    let first = *create(&mut client, "S", 3).iter().find(|&&node| node != 0).expect("three nodes");
    cluster.command(0, &format!("remove n{first} --stream S")).expect("a removal");
    await_some("the move", || (!await_replicas(&mut client, "S", 3).contains(&first)).then_some(()));
    let dead = first % 3 + 1;
    cluster.kill(dead);
    await_output(&cluster, &format!("remove n{dead}"), "accepted");
    await_some("the move", || await_replicas(&mut client, "S", 3).contains(&first).then_some(()));
    assert_next_sequence(&mut client, "S", 2);
}

#[test]
#[ignore = "waits for several elections to fail; part of the long tier"]
fn last_node_recovers_and_the_cluster_grows_back() {
    let mut cluster = Cluster::start(3, "");
    let mut client = Nats::connect(cluster.node(0), "");
    create(&mut client, "S", 3);
    move_leader(&mut client, "S", 0);
    for index in [1, 2] {
        cluster.kill(index);
        std::fs::remove_dir_all(cluster.path(index, "")).expect("a store");
    }
    await_some("the loss of the leader", || status(cluster.node(0))["leader"].as_null());
    await_output(&cluster, "streams", "S - - (none)");
    assert_eq!(client.api("STREAM.INFO.S", "")["error"]["err_code"], 10008);
    for step in
        ["recover --accept-data-loss", "remove n1", "remove n2", "recover --stream S --accept-data-loss"]
    {
        cluster.command(0, step).expect(step);
    }
    await_output(&cluster, "streams", "S 1 3 n0");
    assert_next_sequence(&mut client, "S", 2);
    cluster.revive(1);
    cluster.revive(2);
    move_leader(&mut client, "S", 2);
    assert_next_sequence(&mut client, "S", 3);
}
