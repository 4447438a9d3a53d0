//! Full resolvers copy account JWTs from each other, and an empty one is unhealthy until it has.

use super::mint::{Creds, Operator, jwt};
use super::wire::Nats;
use crate::harness::cluster::{Kind, Node, cluster_block};
use crate::harness::http;
use crate::harness::server::{await_some, scratch};
use nkeys::KeyPair;
use ringbolt_needs::needs;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::{Duration, Instant};

pub const RINGBOLT: Kind = Kind::Ringbolt(2);
/// Longer than any test, so that only the sync at the start counts.
pub const SELDOM: &str = "interval: \"1h\"";
pub const OFTEN: &str = "interval: \"250ms\"";

pub struct Realm {
    pub operator: Operator,
    pub stores: tempfile::TempDir,
}

impl Realm {
    pub fn new() -> Realm {
        Realm { operator: Operator::new(), stores: scratch() }
    }

    pub fn account(&self, claims: &Value) -> (KeyPair, String) {
        let key = KeyPair::new_account();
        let jwt = self.operator.account(&key, claims);
        (key, jwt)
    }

    fn path(&self, store: &str, key: &KeyPair) -> PathBuf {
        self.stores.path().join(store).join(format!("{}.jwt", key.public_key()))
    }

    pub fn put(&self, store: &str, key: &KeyPair, jwt: &str) {
        let (path, partial) = (self.path(store, key), self.stores.path().join("partial"));
        std::fs::create_dir_all(self.stores.path().join(store)).expect("a directory");
        std::fs::write(&partial, jwt).and_then(|()| std::fs::rename(partial, path)).expect("a file");
    }

    pub fn get(&self, store: &str, key: &KeyPair) -> Option<String> {
        std::fs::read_to_string(self.path(store, key)).ok()
    }

    pub fn await_jwt(&self, store: &str, key: &KeyPair, jwt: &str) {
        await_some(&format!("a JWT in {store}"), || self.get(store, key).filter(|stored| stored == jwt));
    }

    pub fn file(&self, store: &str, options: &str) -> String {
        let directory = self.stores.path().join(store).display().to_string();
        let resolver = format!("{{ type: full, dir: {directory:?}, allow_delete: true, {options} }}");
        self.operator.file(&json!({}), &resolver, &[])
    }

    pub fn start(&self, store: &str, seeds: &[&Node], options: &str) -> Node {
        Node::member(RINGBOLT, seeds, &self.file(store, options))
    }
}

fn health(node: &Node) -> u16 {
    http::get(&node.admin, "/healthz").status
}

pub fn await_health(node: &Node) {
    await_some(&format!("{} to be healthy", node.name), || (health(node) == 200).then_some(()));
}

#[test]
fn replacing_all_nodes_in_turn_loses_no_idle_account() {
    let realm = Realm::new();
    // More accounts than a node queues replies for, and one that is larger than other replies may be.
    let mut accounts: Vec<_> = (0..100).map(|_| realm.account(&json!({}))).collect();
    accounts.push(realm.account(&json!({ "description": "x".repeat(70_000) })));
    for store in ["a", "b", "c"] {
        for (key, jwt) in &accounts {
            realm.put(store, key, jwt);
        }
    }
    let first = realm.start("a", &[], SELDOM);
    let second = realm.start("b", &[&first], SELDOM);
    let third = realm.start("c", &[&first, &second], SELDOM);
    assert_eq!(health(&third), 200, "a node with accounts does not wait");
    let mut nodes = vec![first, second, third];
    for (store, pauses) in [("d", true), ("e", false), ("f", true)] {
        drop(nodes.remove(0));
        if pauses {
            nodes[0].signal("STOP");
        }
        let node = realm.start(store, &[&nodes[0], &nodes[1]], SELDOM);
        await_health(&node);
        let missing = accounts.iter().filter(|(key, jwt)| realm.get(store, key).as_ref() != Some(jwt));
        assert_eq!(missing.count(), 0, "{store} is healthy");
        nodes[0].signal("CONT");
        nodes.push(node);
    }
    Nats::of(&nodes[2], &Creds::plain(&accounts[0].0));
}

#[test]
fn empty_nodes_are_unhealthy_while_the_only_copy_is_paused() {
    let realm = Realm::new();
    let (key, jwt) = realm.account(&json!({}));
    realm.put("a", &key, &jwt);
    let holder = realm.start("a", &[], SELDOM);
    holder.signal("STOP");
    // The first start leaves the preloaded system account in the directory.
    drop(realm.start("b", &[&holder], SELDOM));
    let restarted = realm.start("b", &[&holder], SELDOM);
    // This node does not know of the holder.
    let distant = realm.start("c", &[&restarted], SELDOM);
    let started = Instant::now();
    while started.elapsed() < Duration::from_secs(7) {
        assert_eq!([health(&restarted), health(&distant)], [503, 503]);
        std::thread::sleep(Duration::from_millis(100));
    }
    assert!(http::get(&restarted.admin, "/healthz").body.contains("account resolver"));
    assert_eq!(http::get(&restarted.admin, "/healthz?js-enabled-only=true").status, 200);
    holder.signal("CONT");
    for (node, store) in [(&restarted, "b"), (&distant, "c")] {
        await_health(node);
        assert_eq!(realm.get(store, &key).as_ref(), Some(&jwt));
    }
}

#[test]
fn new_cluster_and_lone_servers_become_healthy() {
    let realm = Realm::new();
    let unclustered = Node::start(RINGBOLT, &realm.file("single", SELDOM));
    assert_eq!(health(&unclustered), 200);
    // A loopback network of this process alone, in which each node lists all routes.
    let [low, high, ..] = std::process::id().to_le_bytes();
    let addresses = [231, 232, 233].map(|number| format!("127.{high}.{low}.{number}:6222"));
    let routes = addresses.each_ref().map(|address| format!("nats://{address}"));
    let members = addresses.each_ref().map(|address| {
        let cluster = format!("cluster {{ name: new, listen: {address:?}, routes: {routes:?} }}\n");
        Node::start(RINGBOLT, &(cluster + &realm.file(address, SELDOM)))
    });
    let without_peers = realm.start("seed", &[], SELDOM);
    for node in members.iter().chain([&without_peers]) {
        await_health(node);
    }
}

#[needs(nats_server)]
#[test]
fn peer_that_never_answers_is_waited_for_until_the_marker_is_removed() {
    let realm = Realm::new();
    let silent = Node::member(Kind::Nats, &[], &realm.operator.file(&json!({}), "MEMORY", &[]));
    let node = realm.start("a", &[&silent], SELDOM);
    await_some("the reason", || {
        let response = http::get(&node.admin, "/healthz");
        assert_eq!(response.status, 503);
        response.body.contains("has not listed its accounts").then_some(())
    });
    std::fs::remove_file(realm.stores.path().join("a/incomplete")).expect("a marker");
    await_health(&node);
}

#[needs(nats_server)]
#[test]
fn resolvers_exchange_accounts_with_nats_server_and_keep_the_newer_jwt() {
    let realm = Realm::new();
    let [ours, theirs] = ["ours", "theirs"].map(|store| {
        let (own, updated) = (realm.account(&json!({})), realm.account(&json!({ "iat": 2000 })));
        realm.put(store, &own.0, &own.1);
        realm.put(store, &updated.0, &updated.1);
        [own, updated]
    });
    for (store, [_, (key, _)]) in [("ours", &theirs), ("theirs", &ours)] {
        realm.put(store, key, &realm.operator.account(key, &json!({})));
    }
    let peer = Node::member(Kind::Nats, &[], &realm.file("theirs", OFTEN));
    let node = realm.start("ours", &[&peer], OFTEN);
    for store in ["ours", "theirs"] {
        for (key, jwt) in ours.iter().chain(&theirs) {
            realm.await_jwt(store, key, jwt);
        }
    }
    drop(node);
    await_health(&realm.start("empty", &[&peer], SELDOM));
    assert!(ours.iter().chain(&theirs).all(|(key, jwt)| realm.get("empty", key).as_ref() == Some(jwt)));
}

#[test]
fn missed_accounts_arrive_at_the_interval_over_routes_and_leaf_links() {
    let realm = Realm::new();
    let (key, jwt) = realm.account(&json!({}));
    realm.put("hub", &key, &jwt);
    let hub = Node::hub(RINGBOLT, &(cluster_block(&[], "") + &realm.file("hub", SELDOM)));
    let _member = realm.start("member", &[&hub], OFTEN);
    let creds = realm.stores.path().join("system.creds").display().to_string();
    std::fs::write(&creds, realm.operator.administrator().file()).expect("a file");
    let (address, system) = (hub.leaf_address(), realm.operator.system.public_key());
    let remote = format!("{{ url: \"nats://{address}\", account: {system}, credentials: {creds:?} }}");
    let _leaf =
        Node::start(RINGBOLT, &format!("leafnodes {{ remotes: [{remote}] }}\n{}", realm.file("leaf", OFTEN)));
    for (key, jwt) in [(key, jwt), realm.account(&json!({}))] {
        realm.put("hub", &key, &jwt);
        realm.await_jwt("member", &key, &jwt);
        realm.await_jwt("leaf", &key, &jwt);
    }
}

#[test]
fn peer_that_missed_a_deletion_does_not_restore_the_account() {
    let realm = Realm::new();
    let [deleted, restored, kept] = [(); 3].map(|()| realm.account(&json!({})));
    for store in ["current", "stale"] {
        realm.put(store, &deleted.0, &deleted.1);
        realm.put(store, &restored.0, &restored.1);
    }
    realm.put("stale", &kept.0, &kept.1);
    let options = format!("hard_delete: true, {OFTEN}");
    let current = realm.start("current", &[], &options);
    let mut nsc = Nats::administrator(&current, &realm.operator);
    let (signer, keys) = (&realm.operator.signer, [deleted.0.public_key(), restored.0.public_key()]);
    let request = jwt("generic", &signer.public_key(), signer, &json!({ "accounts": keys }));
    assert_eq!(nsc.request("$SYS.REQ.CLAIMS.DELETE", &request).json()["data"]["code"], 200);
    assert!(nsc.push(&restored.1));
    drop(current);

    let current = realm.start("current", &[], &options);
    let stale = realm.start("stale", &[&current], &options);
    realm.await_jwt("current", &kept.0, &kept.1);
    let empty = realm.start("empty", &[&current, &stale], &options);
    await_health(&empty);
    for (node, store) in [(&current, "current"), (&empty, "empty")] {
        assert!(Nats::with(node, &Creds::plain(&deleted.0)).is_err(), "{store}");
        assert_eq!(realm.get(store, &deleted.0), None, "{store}");
        assert_eq!(realm.get(store, &restored.0).as_ref(), Some(&restored.1), "{store}");
    }
}
