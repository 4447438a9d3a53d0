//! `ringbolt-server cluster`.

use crate::harness::mqtt::Mqtt;
use crate::harness::raw_nats::RawNats;
use crate::harness::server::{await_some, send_signal};
use crate::identity::wire::Place;
use ringbolt_server::sim::mqtt_client::{Login, Message};

struct Local(Place);

impl Drop for Local {
    fn drop(&mut self) {
        self.0.run("cluster stop");
    }
}

fn column(table: &str, index: usize) -> Vec<String> {
    table
        .lines()
        .skip(1)
        .map(|line| line.split_whitespace().nth(index).unwrap_or_default().to_owned())
        .collect()
}

#[test]
fn local_cluster_starts_restarts_a_dead_node_and_stops() {
    let Local(place) = &Local(Place::with(""));
    assert!(!place.run("cluster status").0);
    let table = place.must("cluster start 3 --port 0 -- --cluster-name own");
    assert_eq!(column(&table, 5), ["2"; 3], "{table}");
    send_signal(column(&table, 1)[0].parse().expect("a process id"), "KILL");
    await_some("the node to stop", || {
        (column(&place.must("cluster status"), 1)[0] == "stopped").then_some(())
    });
    let again = place.must("cluster start");
    assert_eq!(column(&again, 1)[1..], column(&table, 1)[1..], "the others keep running");
    // Another test may have taken one of the two ports meanwhile.
    assert!([3, 4].iter().any(|&kind| column(&again, kind) == column(&table, kind)), "{table}{again}");
    let [mut publisher, mut subscriber] = [0, 2].map(|node| RawNats::connect(&column(&again, 2)[node], "{}"));
    subscriber.say("SUB a 1\r\n");
    await_some("a message", || {
        publisher.say("PUB a 0\r\n\r\n");
        subscriber.settle().contains("MSG a").then_some(())
    });
    drop((publisher, subscriber));
    assert_eq!(place.must("cluster stop"), "stopped 3 nodes\n");
    assert_eq!(column(&place.must("cluster status"), 1), ["stopped"; 3]);
}

#[test]
fn a_local_cluster_without_streams_acknowledges_mqtt_messages() {
    let Local(place) = &Local(Place::with(""));
    place.must("cluster start 2 --port 0 -- --mqtt 127.0.0.1:0");
    let ports: serde_json::Value = place.read("ringbolt-cluster/node2/ports").parse().expect("JSON");
    let login = Login::new(ringbolt_protocol::mqtt::Version::V5, "");
    Mqtt::connect(ports["mqtt"].as_str().expect("an address"), login).send(Message::new("t", "x", 1));
}

#[test]
fn failed_start_shows_the_error_of_the_node() {
    let (is_done, output) = Local(Place::with("")).0.run("cluster start --port 0 -- --wait never");
    assert!(!is_done && output.contains("node1 did not start") && output.contains("'never'"), "{output}");
}

#[test]
fn several_local_clusters_share_their_streams() {
    let Local(place) = &Local(Place::with(""));
    let table = place.must("cluster start 2 --clusters 3 --streams --port 0");
    assert_eq!(column(&table, 7), ["cluster1", "cluster1", "cluster2", "cluster2", "cluster3", "cluster3"]);
    send_signal(column(&table, 1)[0].parse().expect("a process id"), "KILL");
    await_some("the node to stop", || {
        (column(&place.must("cluster status"), 1)[0] == "stopped").then_some(())
    });
    assert!(place.run("cluster start 3").1.contains("grouped differently"));
    let addresses = column(&place.must("cluster start"), 2);
    for (node, call, body) in [(3, "CREATE", r#"{"name":"S"}"#), (0, "INFO", ""), (5, "INFO", "")] {
        let mut client = RawNats::connect(&addresses[node], "{}");
        client.say(&format!("SUB in.{node} 1\r\n"));
        await_some("the stream", || {
            client.say(&format!("PUB $JS.API.STREAM.{call}.S in.{node} {}\r\n{body}\r\n", body.len()));
            client.settle().contains("\"cluster2\"").then_some(())
        });
    }
}

#[test]
fn flags_outlast_the_death_of_all_nodes_but_not_a_stop() {
    let Local(place) = &Local(Place::with(""));
    let table = place.must("cluster start 1 --port 0 -- --native off");
    send_signal(column(&table, 1)[0].parse().expect("a process id"), "KILL");
    await_some("the node to stop", || {
        (column(&place.must("cluster status"), 1) == ["stopped"]).then_some(())
    });
    assert_eq!(column(&place.must("cluster start --port 0"), 3), ["-"]);
    for (change, cure) in
        [("-- --shards 2", "cluster stop"), ("--port 9", "cluster stop"), ("--shards 2", "after --")]
    {
        let (has_started, output) = place.run(&format!("cluster start {change}"));
        assert!(!has_started && output.contains(cure), "{change}: {output}");
    }
    assert_ne!(place.read("ringbolt-cluster/node1/last-log"), "");
    place.must("cluster stop");
    assert_ne!(column(&place.must("cluster start 1 --port 0"), 3), ["-"]);
}

#[test]
fn local_clusters_with_users_give_their_links_a_login() {
    let Local(place) = &Local(Place::with("authorization { user: a, password: a }"));
    let table = place.must("cluster start 2 --clusters 2 --port 0 -- --access-file conf");
    assert_eq!(column(&table, 5), ["1"; 4], "{table}");
    let ports: serde_json::Value = place.read("ringbolt-cluster/node1/ports").parse().expect("JSON");
    let mut stranger = std::net::TcpStream::connect(ports["cluster"].as_str().expect("an address")).unwrap();
    assert!(crate::harness::raw_nats::read_until(&mut stranger, "\r\n").contains(r#""auth_required":true"#));
}
