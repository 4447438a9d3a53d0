//! A ringbolt cluster beside one of nats-server: the calls in `clusters.txt` get the same whole replies.

use super::view::{difference, view};
use crate::harness::cluster::Kind;
use crate::harness::server::await_some;
use crate::replication::support::{Cluster, RINGBOLT, await_replicas};
use crate::streams::wire::{Nats, Store};
use ringbolt_needs::needs;
use serde_json::{Value, json};

const CONF: &str = "jetstream { store_dir: NODE, domain: d }
    system_account: SYS, accounts { SYS {}, A { jetstream: on, users: [{ user: A, pass: A }] } }";

/// Members that both servers must have, but whose values each cluster chooses.
const CHOSEN: [&str; 5] = ["leader", "raft_group", "peer", "active", "current"];

const SCALES_DOWN: &str = r#"STREAM.UPDATE.S {"name":"S","num_replicas":1"#;

/// The only members that are not compared: the start of the script's line, and the end of the path.
const EXEMPT: [(&str, &str); 11] = [
    // It is omitted when it is zero, which depends on the moment.
    ("", "/replicas/lag"),
    // The test repeats calls, and nats-server counts its own.
    ("INFO", "/api/total"),
    ("INFO", "/api/errors"),
    // nats-server names the domain only in STREAM.INFO. Programs may rely on ringbolt naming it in these too.
    ("STREAM.CREATE", "/body/domain"),
    ("STREAM.UPDATE", "/body/domain"),
    ("STREAM.LIST", "/streams/domain"),
    // An error response of nats-server has an empty page.
    ("STREAM.INFO.X", "/body/total"),
    ("STREAM.INFO.X", "/body/offset"),
    ("STREAM.INFO.X", "/body/limit"),
    // Both finish the change after they have answered. Only nats-server describes it, as `desired`.
    (SCALES_DOWN, "/body/cluster"),
    // An ephemeral consumer has one replica in nats-server, and the group of its stream in ringbolt.
    ("CONSUMER.CREATE.S.e", "/body/cluster"),
];

fn level(line: &str, path: &str, value: &mut Value) {
    match value {
        Value::Object(members) => {
            let is_exempt = |key: &str| {
                let path = format!("{path}/{key}");
                EXEMPT.iter().any(|(start, end)| line.starts_with(start) && path.ends_with(end))
            };
            members.retain(|key, _| !is_exempt(key));
            for (key, member) in members {
                if CHOSEN.contains(&key.as_str()) || key == "name" && path.ends_with("/replicas") {
                    *member = json!("chosen");
                }
                level(line, &format!("{path}/{key}"), member);
            }
        }
        Value::Array(items) => {
            items.iter_mut().for_each(|item| level(line, path, item));
            // nats-server collects these from maps and from its nodes in any order.
            if ["/alternates", "/streams", "/consumers"].iter().any(|list| path.ends_with(list)) {
                items.sort_by_key(|item| [&item["name"], &item["config"]["name"]].map(Value::to_string));
            }
        }
        _ => {}
    }
}

fn reply(client: &mut Nats, line: &str) -> Value {
    let (call, payload) = line.split_once(' ').unwrap_or((line, ""));
    let subject = call.strip_prefix('=').map_or_else(|| format!("$JS.API.{call}"), str::to_owned);
    let mut reply = view(&client.request(&subject, payload));
    level(line, "", &mut reply);
    reply
}

#[needs(nats_server)]
#[test]
fn a_cluster_gives_the_whole_replies_of_a_nats_server_cluster() {
    let clusters = [RINGBOLT, Kind::Nats].map(|kind| Cluster::start_in(Store::in_memory().0, kind, 3, CONF));
    clusters[0].await_nodes(3);
    let mut clients = clusters.each_ref().map(|cluster| Nats::connect(cluster.node(0), "A"));
    for client in &mut clients {
        await_some("the cluster", || {
            client
                .try_api("STREAM.CREATE.FIRST", r#"{"name":"FIRST","num_replicas":3}"#)?
                .get("config")
                .map(drop)
        });
    }
    let mut wrong = String::new();
    for line in include_str!("clusters.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
    {
        let (call, payload) = line.split_once(' ').unwrap_or((line, ""));
        if call == "await" {
            let (stream, count) = payload.split_once(' ').expect("a stream and a count");
            for client in &mut clients {
                await_replicas(client, stream, count.parse().expect("a count"));
            }
            continue;
        }
        // nats-server finishes some changes after it has answered, so a read may need another try.
        let is_read = ["INFO", "LIST", "NAMES", "GET"].iter().any(|verb| call.contains(verb));
        let mut found = None;
        for _ in 0..if is_read { 50 } else { 1 } {
            let [ours, theirs] = clients.each_mut().map(|client| reply(client, line));
            found = difference(&ours, &theirs);
            if found.is_none() {
                break;
            }
            std::thread::sleep(std::time::Duration::from_millis(100));
        }
        wrong.extend(found.map(|found| format!("{line}\n{}\n", found.detail)));
    }
    assert!(wrong.is_empty(), "{wrong}");
}
