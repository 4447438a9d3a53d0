//! `/jsz`, `/varz` and their `$SYS` requests describe each node's own replicas, as those of nats-server do.

use super::support::{Cluster, RINGBOLT, await_replicas, move_leader};
use crate::harness::cluster::Kind;
use crate::harness::http;
use crate::harness::nats::Nats;
use crate::harness::server::{await_some, scratch};
use ringbolt_needs::on_both_servers;
use serde_json::{Value, json};

const ACCOUNTS: &str = "system_account: SYS, accounts {
    SYS { users: [{user: sys, password: sys}] }
    A { jetstream: { max_mem: 100000, max_file: -1 }, users: [{user: a, password: a}] }
    B { jetstream: enabled }
}";

/// Node 0 leads the stream `S` with three replicas and five messages. Its consumer `C` has delivered three,
/// of which the first is acknowledged. Node 1 has the only replica of `ONE`, with a message and a consumer.
fn filled(kind: Kind) -> Cluster {
    let cluster = Cluster::start_in(scratch(), kind, 3, ACCOUNTS);
    let mut client = Nats::connect(cluster.node(0), "a");
    let one =
        json!({ "name": "ONE", "storage": "memory", "max_bytes": 500, "placement": { "tags": ["t1"] } });
    let consumer = |stream: &str| {
        let config =
            json!({ "durable_name": "C", "ack_policy": "explicit", "ack_wait": 3_600_000_000_000_u64 });
        json!({ "stream_name": stream, "config": config })
    };
    for (call, body) in [
        ("STREAM.CREATE.S", json!({ "name": "S", "num_replicas": 3, "max_bytes": 7000 })),
        ("STREAM.CREATE.ONE", one),
        ("CONSUMER.CREATE.S.C", consumer("S")),
        ("CONSUMER.CREATE.ONE.C", consumer("ONE")),
    ] {
        await_some(call, || client.try_api(call, &body.to_string())?.get("config").map(drop));
    }
    move_leader(&mut client, "S", 0);
    for subject in ["S", "S", "S", "S", "S", "ONE"] {
        assert!(client.request(subject, "hello").json()["seq"].is_u64());
    }
    let delivered = [(); 3].map(|()| client.request("$JS.API.CONSUMER.MSG.NEXT.S.C", "1"));
    client.request(&delivered[0].reply, "");
    for node in 0..3 {
        await_some("the replica", || {
            let stream = stream(&page(&cluster, node, "/jsz?consumers=1"), "S")?;
            let has_ack = stream["consumer_detail"][0]["ack_floor"]["stream_seq"] == 1;
            (has_ack && stream["state"]["messages"] == 5).then_some(())
        });
    }
    cluster
}

fn page(cluster: &Cluster, node: usize, path: &str) -> Value {
    http::get(&cluster.node(node).admin, path).json()
}

fn streams(page: &Value) -> impl Iterator<Item = &Value> {
    let accounts = page["account_details"].as_array().into_iter().flatten();
    accounts.flat_map(|account| account["stream_detail"].as_array().into_iter().flatten())
}

fn stream(page: &Value, name: &str) -> Option<Value> {
    streams(page).find(|stream| stream["name"] == name).cloned()
}

fn stream_names(page: &Value) -> Vec<&str> {
    let mut names: Vec<&str> = streams(page).filter_map(|stream| stream["name"].as_str()).collect();
    names.sort_unstable();
    names
}

fn system_request(cluster: &Cluster, node: usize, name: &str, options: &Value) -> Value {
    let id = page(cluster, node, "/varz")["server_id"].take();
    let subject = format!("$SYS.REQ.SERVER.{}.{name}", id.as_str().expect("an id"));
    Nats::connect(cluster.node(node), "sys").request(&subject, &options.to_string()).json()
}

#[on_both_servers]
fn each_node_reports_its_own_replicas_and_usage(kind: Kind) {
    let cluster = filled(kind);
    let pages = [0, 1, 2].map(|node| page(&cluster, node, "/jsz?consumers=1&raft=1"));
    let of_nodes = |pointer: &str| -> Vec<u64> {
        pages.iter().map(|page| page.pointer(pointer).and_then(Value::as_u64).unwrap_or(0)).collect()
    };
    assert_eq!(pages.each_ref().map(stream_names), [vec!["S"], vec!["ONE", "S"], vec!["S"]]);
    for (pointer, expected) in [
        ("/streams", [1, 2, 1]),
        ("/consumers", [1, 2, 1]),
        ("/streams_leader", [1, 1, 0]),
        ("/messages", [5, 6, 5]),
        ("/storage", [180; 3]),
        ("/memory", [0, 24, 0]),
        ("/bytes", [180, 204, 180]),
        ("/reserved_storage", [7000; 3]),
        ("/reserved_memory", [0, 500, 0]),
        ("/meta_cluster/quorum_needed", [2; 3]),
    ] {
        assert_eq!(of_nodes(pointer), expected, "{pointer}");
    }
    assert_eq!(of_nodes("/consumers_leader").iter().sum::<u64>(), 2);

    let replicas = pages.each_ref().map(|page| stream(page, "S").expect("a replica"));
    let mut pending = 0;
    for (node, replica) in replicas.iter().enumerate() {
        assert_eq!(replica["state"], replicas[0]["state"]);
        assert_eq!(replica["stream_raft_group"], replicas[0]["cluster"]["raft_group"]);
        assert_eq!(replica["consumer_raft_groups"], replicas[0]["consumer_raft_groups"]);
        assert_eq!(replica["cluster"]["leader"], "n0");
        let peers = replica["cluster"]["replicas"].as_array().expect("the other replicas");
        assert!(peers.len() == 2 && peers.iter().all(|peer| peer["name"] != format!("n{node}")));
        let consumer = &replica["consumer_detail"][0];
        assert_eq!([&consumer["delivered"]["stream_seq"], &consumer["num_ack_pending"]], [3, 2]);
        pending += consumer["num_pending"].as_u64().expect("a count");
    }
    assert_eq!(pending, 2, "only the consumer's leader counts its backlog");

    for (node, jsz) in pages.iter().enumerate() {
        let varz = page(&cluster, node, "/varz")["jetstream"].take();
        let statsz = system_request(&cluster, node, "STATSZ", &json!({}))["statsz"]["jetstream"].take();
        for section in [&varz, &statsz] {
            for key in ["memory", "storage", "reserved_memory", "reserved_storage", "ha_assets"] {
                assert_eq!(section["stats"][key], jsz[key], "{key} in {section}");
            }
            assert_eq!(section["meta"]["leader"], jsz["meta_cluster"]["leader"]);
        }
        assert_eq!(statsz["meta"]["replicas"].is_array(), statsz["meta"]["leader"] == format!("n{node}"));
        // An account's usage covers the cluster, and its limits are shown as reserved.
        let account = await_some("the account's usage", || {
            let account = page(&cluster, node, "/jsz?acc=A&offset=1")["account_details"][0].take();
            (account["storage"] == 3 * 180 && account["memory"] == 24).then_some(account)
        });
        assert_eq!([&account["reserved_memory"], &account["reserved_storage"]], [100_000, u64::MAX]);
    }
}

#[on_both_servers]
fn leader_options_select_nodes_and_streams(kind: Kind) {
    let cluster = filled(kind);
    let leader = page(&cluster, 0, "/jsz")["meta_cluster"]["leader"].take();
    for (node, led) in [vec!["S"], vec!["ONE"], vec![]].into_iter().enumerate() {
        let status = |query: &str| http::get(&cluster.node(node).admin, &format!("/jsz?{query}")).status;
        assert_eq!(status("leader-only=1"), if leader == format!("n{node}") { 200 } else { 400 });
        for option in ["leader-only", "stream-leader-only", "raft", "direct-consumers"] {
            assert_eq!(status(&format!("{option}=x")), 400, "{option}");
        }
        let plain = page(&cluster, node, "/jsz?streams=1&stream-leader-only=1");
        assert_eq!(stream_names(&plain), led);
        assert!(!plain.to_string().contains("stream_raft_group") && plain["streams_leader"].is_null());
        let options = json!({ "streams": true, "stream_leader_only": true, "raft": true });
        let data = system_request(&cluster, node, "JSZ", &options)["data"].take();
        assert_eq!(stream_names(&data), led);
        assert!(streams(&data).all(|stream| stream["stream_raft_group"].is_string()));
    }
    let mut system = Nats::connect(cluster.node(0), "sys");
    for (inbox, options) in [("leader", r#"{"leader_only":true}"#), ("all", "{}")] {
        system.subscribe(inbox);
        system.publish("$SYS.REQ.SERVER.PING.JSZ", inbox, &[], options);
    }
    assert_eq!(system.message("leader").json()["server"]["name"], leader);
    for _ in 0..3 {
        system.message("all");
    }
    assert!(system.drain().is_empty(), "the other nodes do not answer");
}

#[test]
fn leader_reports_the_cluster_field_of_its_stream_info() {
    let cluster = filled(RINGBOLT);
    let mut client = Nats::connect(cluster.node(0), "a");
    let steady = |mut cluster: Value| {
        for replica in cluster.get_mut("replicas").and_then(Value::as_array_mut).into_iter().flatten() {
            replica["active"].take();
        }
        cluster
    };
    for (node, name) in [(0, "S"), (1, "ONE")] {
        await_some("equal fields", || {
            let reported = stream(&page(&cluster, node, "/jsz?streams=1"), name)?["cluster"].take();
            let info = client.api(&format!("STREAM.INFO.{name}"), "")["cluster"].take();
            (steady(reported) == steady(info)).then_some(())
        });
    }
}

#[test]
fn node_without_a_majority_still_reports_its_replicas() {
    let mut cluster = filled(RINGBOLT);
    cluster.kill(0);
    cluster.kill(2);
    let assert_replicas = |cluster: &Cluster| {
        let jsz = page(cluster, 1, "/jsz?consumers=1");
        let replica = stream(&jsz, "S").expect("the replica");
        assert_eq!(
            [&replica["state"]["messages"], &replica["consumer_detail"][0]["num_ack_pending"]],
            [5, 2]
        );
        assert_eq!([&jsz["storage"], &jsz["accounts"]], [180, 2]);
        assert_eq!(page(cluster, 1, "/accountz?acc=A")["account_detail"]["jetstream_enabled"], true);
        let statsz = system_request(cluster, 1, "STATSZ", &json!({}))["statsz"]["jetstream"].take();
        assert_eq!(statsz["stats"]["storage"], 180);
        replica["cluster"]["leader"].is_null() && jsz["meta_cluster"]["leader"].is_null()
    };
    // The node has not noticed the failures at first.
    await_some("no leaders", || assert_replicas(&cluster).then_some(()));
    assert_eq!(http::get(&cluster.node(1).admin, "/jsz?leader-only=1").status, 400);
    cluster.node(1).await_metric("ringbolt_cluster_metadata_current", |current| current == 0.0);
    let health = |options| system_request(&cluster, 1, "HEALTHZ", &options)["data"]["status"].take();
    assert_eq!([health(json!({})), health(json!({ "js-server-only": true }))], ["unavailable", "ok"]);

    cluster.kill(1);
    cluster.revive(1);
    await_some("the recovered replica", || stream(&page(&cluster, 1, "/jsz?streams=1"), "S"));
    assert_eq!(page(&cluster, 1, "/jsz")["accounts"], 2);
}

#[test]
fn every_stream_and_consumer_is_listed_once_however_many_there_are() {
    let cluster = Cluster::start(3, "");
    let mut client = Nats::connect(cluster.node(0), "");
    let names: Vec<String> = (100..220).map(|number| format!("N{number}")).collect();
    for name in &names {
        let config = json!({ "name": name, "storage": "memory", "num_replicas": 3 });
        assert!(client.api(&format!("STREAM.CREATE.{name}"), &config.to_string())["error"].is_null());
        let request = json!({ "stream_name": "N100", "config": { "durable_name": name } });
        assert!(client.api(&format!("CONSUMER.CREATE.N100.{name}"), &request.to_string())["error"].is_null());
    }
    let direct = json!({ "stream_name": "N100", "config": { "direct": true, "deliver_subject": "copy" } });
    client.subscribe("copy");
    assert!(client.api("CONSUMER.CREATE.N100", &direct.to_string())["error"].is_null());
    let leader = await_replicas(&mut client, "N100", 3)[0];
    for node in 0..3 {
        let jsz = await_some("all replicas", || {
            let jsz = page(&cluster, node, "/jsz?consumers=1&direct-consumers=1&raft=1");
            (jsz["streams"] == names.len() && jsz["consumers"] == names.len()).then_some(jsz)
        });
        assert_eq!(stream_names(&jsz), names);
        let first = stream(&jsz, "N100").expect("the stream");
        let column = |list: &str, key: &str| -> Vec<String> {
            let items = first[list].as_array().into_iter().flatten();
            items.map(|item| item[key].as_str().expect("text").to_owned()).collect()
        };
        assert_eq!(column("consumer_detail", "name"), names);
        assert!(column("consumer_raft_groups", "raft_group").is_sorted_by(|one, other| one < other));
        assert_eq!(column("direct_consumer_detail", "name").len(), usize::from(node == leader));
    }
}
