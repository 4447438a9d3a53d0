//! A full resolver learns from its peers of the deletions that it has missed.

use super::mint::{Creds, jwt};
use super::resolver_sync::{OFTEN, RINGBOLT, Realm, SELDOM, await_health};
use super::wire::Nats;
use crate::harness::cluster::{Kind, Node};
use crate::harness::server::{await_some, scratch};
use nkeys::KeyPair;
use ringbolt_needs::needs;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

const CLOSED: &str = "-ERR 'Account Authentication Expired'\nEND\n";
const YEAR_NANOS: u64 = 365 * 86_400 * 1_000_000_000;

impl Realm {
    /// A new account that these directories have.
    fn shared_account(&self, stores: &[&str]) -> (KeyPair, String) {
        let (key, jwt) = self.account(&json!({}));
        stores.iter().for_each(|store| self.put(store, &key, &jwt));
        (key, jwt)
    }

    /// Sends the operator's request with this issue time, and returns the answer.
    fn request_deletion(&self, node: &Node, keys: &[&KeyPair], iat: i64) -> Value {
        let keys: Vec<String> = keys.iter().map(|key| key.public_key()).collect();
        let signer = &self.operator.signer;
        let request = jwt("generic", &signer.public_key(), signer, &json!({ "accounts": keys, "iat": iat }));
        Nats::administrator(node, &self.operator).request("$SYS.REQ.CLAIMS.DELETE", &request).json()
    }

    fn delete(&self, node: &Node, keys: &[&KeyPair]) {
        assert_eq!(self.request_deletion(node, keys, 1500)["data"]["code"], 200);
    }

    fn push(&self, node: &Node, jwt: &str) {
        assert!(Nats::administrator(node, &self.operator).push(jwt));
    }

    fn await_removal(&self, store: &str, key: &KeyPair) {
        await_some(&format!("a deletion in {store}"), || self.get(store, key).is_none().then_some(()));
    }

    /// Waits until each of two nodes has copied from the other, twice. Both must sync often.
    fn await_sync(&self, stores: [&str; 2]) {
        for [from, to] in [stores, [stores[1], stores[0]]].repeat(2) {
            let (key, jwt) = self.shared_account(&[from]);
            self.await_jwt(to, &key, &jwt);
        }
    }

    fn directory(&self, store: &str) -> PathBuf {
        self.stores.path().join(store)
    }

    /// Changes what a stopped node has recorded of an account's deletion.
    fn edit_record(&self, store: &str, key: &KeyPair, edit: impl FnOnce(&mut Value)) {
        let path = self.directory(store).join("deletions.json");
        let mut records: Value = std::fs::read_to_string(&path).expect("a file").parse().expect("JSON");
        edit(&mut records[key.public_key()]);
        std::fs::write(path, records.to_string()).expect("a file");
    }

    fn proofs(&self, store: &str) -> Vec<PathBuf> {
        let paths = self.directory(store).read_dir().expect("a directory").flatten().map(|file| file.path());
        paths.filter(|path| path.extension().is_some_and(|extension| extension == "deletion")).collect()
    }
}

fn admits(node: &Node, key: &KeyPair) -> bool {
    Nats::with(node, &Creds::plain(key)).is_ok()
}

fn move_clock_ahead(record: &mut Value) {
    record["at"] = json!(record["at"].as_u64().expect("a time") + YEAR_NANOS);
}

#[test]
fn node_that_was_away_closes_and_refuses_the_users_of_a_deleted_account() {
    for options in [SELDOM.to_owned(), format!("hard_delete: true, {SELDOM}")] {
        let realm = Realm::new();
        let [(deleted, _), (kept, _)] = [(); 2].map(|()| realm.shared_account(&["a", "away"]));
        realm.delete(&realm.start("a", &[], &options), &[&deleted]);
        let away = realm.start("away", &[], &options);
        let [mut closed, mut open] = [&deleted, &kept].map(|key| Nats::of(&away, &Creds::plain(key)));
        let _restarted = realm.start("a", &[&away], &options);
        realm.await_removal("away", &deleted);
        assert_eq!([closed.rest(), open.ask("")], [CLOSED, ""]);
        assert!(!admits(&away, &deleted));
        assert_eq!(realm.get("a", &deleted), None);
    }
}

#[test]
fn new_node_passes_a_deletion_on_and_a_preload_does_not_undo_it() {
    let realm = Realm::new();
    let (key, jwt) = realm.shared_account(&["a", "away"]);
    let first = realm.start("a", &[], SELDOM);
    realm.delete(&first, &[&key]);
    let new = realm.start("new", &[&first], SELDOM);
    await_health(&new);
    drop(first);
    let preloading = |store: &str, seeds: &[&Node]| {
        let preload = format!("resolver_preload {{\n{}: {jwt}\n", key.public_key());
        Node::member(RINGBOLT, seeds, &realm.file(store, SELDOM).replace("resolver_preload {\n", &preload))
    };
    for store in ["away", "preloaded"] {
        let node = preloading(store, &[&new]);
        realm.await_removal(store, &key);
        drop(node);
        assert!(!admits(&preloading(store, &[]), &key), "{store}");
    }
    assert_eq!(realm.get("new", &key), None);
}

#[test]
fn first_login_waits_for_the_peers() {
    let realm = Realm::new();
    let keys = [(); 4].map(|()| realm.shared_account(&["a"]));
    let current = realm.start("a", &[], SELDOM);
    realm.delete(&current, &[&keys[0].0]);
    // The wait is limited, so a busy host may miss it once.
    let is_refused = |store: &str| {
        keys.iter().for_each(|(key, jwt)| realm.put(store, key, jwt));
        !admits(&realm.start(store, &[&current], SELDOM), &keys[0].0)
    };
    assert!(["b", "c", "d", "e"].into_iter().any(is_refused));
    current.signal("STOP");
    realm.put("alone", &keys[1].0, &keys[1].1);
    let alone = realm.start("alone", &[&current], SELDOM);
    await_some("a login without the peers", || admits(&alone, &keys[1].0).then_some(()));
}

#[test]
fn last_push_or_deletion_holds_against_a_node_whose_clock_is_ahead() {
    let realm = Realm::new();
    let (key, jwt) = realm.shared_account(&["a", "ahead"]);
    for store in ["a", "ahead"] {
        realm.delete(&realm.start(store, &[], OFTEN), &[&key]);
    }
    realm.edit_record("ahead", &key, move_clock_ahead);
    let node = realm.start("a", &[], OFTEN);
    realm.push(&node, &jwt);
    let mut client = Nats::of(&node, &Creds::plain(&key));
    let ahead = realm.start("ahead", &[&node], OFTEN);
    realm.await_jwt("ahead", &key, &jwt);
    realm.await_sync(["a", "ahead"]);
    assert_eq!(client.ask(""), "");
    assert!(admits(&ahead, &key) && realm.proofs("ahead").is_empty());

    drop(ahead);
    realm.edit_record("ahead", &key, move_clock_ahead);
    assert_eq!(realm.request_deletion(&node, &[&key], 1501)["data"]["code"], 200);
    let _ahead = realm.start("ahead", &[&node], OFTEN);
    realm.await_removal("ahead", &key);
    assert_eq!(realm.get("a", &key), None);
}

#[test]
fn request_that_a_push_has_undone_deletes_nothing_when_it_is_sent_again() {
    let realm = Realm::new();
    let (key, jwt) = realm.shared_account(&["a"]);
    let node = realm.start("a", &[], OFTEN);
    for issued in [1500, 1600] {
        assert_eq!(realm.request_deletion(&node, &[&key], issued)["data"]["code"], 200);
        realm.push(&node, &jwt);
    }
    let new = realm.start("new", &[&node], OFTEN);
    realm.await_jwt("new", &key, &jwt);
    realm.await_sync(["a", "new"]);
    drop((node, new));
    for store in ["a", "new"] {
        let node = realm.start(store, &[], OFTEN);
        for issued in [1500, 1600] {
            let answer = realm.request_deletion(&node, &[&key], issued);
            assert!(answer["error"].to_string().contains("was restored after this request"), "{answer}");
        }
        assert!(admits(&node, &key));
    }
}

#[test]
fn request_that_a_push_has_undone_proves_nothing_for_a_peer() {
    let realm = Realm::new();
    let [(restored, jwt), (deleted, _)] = [(); 2].map(|()| realm.shared_account(&["a", "forger"]));
    realm.delete(&realm.start("forger", &[], OFTEN), &[&restored, &deleted]);
    realm.edit_record("forger", &restored, |record| record["order"] = json!(100 * YEAR_NANOS));
    // This blocks no request that is issued after the sync.
    realm.edit_record("forger", &deleted, |record| record["undone"] = json!(i64::MAX));
    let node = realm.start("a", &[], OFTEN);
    realm.delete(&node, &[&restored, &deleted]);
    realm.push(&node, &jwt);
    let forger = realm.start("forger", &[&node], OFTEN);
    node.await_log("was restored after this request");
    realm.await_sync(["a", "forger"]);
    drop(forger);
    assert!(admits(&node, &restored));
    let tomorrow = std::time::UNIX_EPOCH.elapsed().expect("a time").as_secs() as i64 + 86_400;
    assert_eq!(realm.request_deletion(&node, &[&deleted], tomorrow)["data"]["code"], 200);
}

#[test]
fn jwt_that_was_issued_after_a_deletion_stays() {
    let realm = Realm::new();
    let [(renewed, _), (deleted, _)] = [(); 2].map(|()| realm.shared_account(&["a", "away"]));
    realm.delete(&realm.start("a", &[], OFTEN), &[&renewed, &deleted]);
    let away = realm.start("away", &[], OFTEN);
    let jwt = realm.operator.account(&renewed, &json!({ "iat": 2000 }));
    realm.push(&away, &jwt);
    let node = realm.start("a", &[&away], OFTEN);
    realm.await_removal("away", &deleted);
    realm.await_jwt("a", &renewed, &jwt);
    assert!(realm.request_deletion(&node, &[&renewed], 1500)["data"].is_null());
    assert!(admits(&node, &renewed) && admits(&away, &renewed));
}

#[test]
fn node_without_allow_delete_keeps_the_account_to_itself() {
    let realm = Realm::new();
    let (key, _) = realm.shared_account(&["a", "keeper"]);
    let node = realm.start("a", &[], OFTEN);
    realm.delete(&node, &[&key]);
    let file = realm.file("keeper", OFTEN).replace("allow_delete: true", "allow_delete: false");
    let keeper = Node::member(RINGBOLT, &[&node], &file);
    keeper.await_log("delete must be enabled");
    realm.await_sync(["a", "keeper"]);
    assert!(admits(&keeper, &key) && realm.get("a", &key).is_none());
    drop((node, keeper));
    assert!(!admits(&realm.start("keeper", &[], OFTEN), &key));
}

#[test]
fn only_a_trusted_request_that_names_the_account_removes_it() {
    let realm = Realm::new();
    let [(deleted, _), (unnamed, _)] = [(); 2].map(|()| realm.shared_account(&["a", "away", "other"]));
    realm.delete(&realm.start("a", &[], OFTEN), &[&deleted]);
    let mut record = Value::Null;
    realm.edit_record("a", &deleted, |own| record = own.clone());
    realm.edit_record("a", &unnamed, |own| *own = record);
    std::fs::remove_file(realm.directory("a").join(format!("{}.jwt", unnamed.public_key()))).expect("a file");
    let node = realm.start("a", &[], OFTEN);
    let away = realm.start("away", &[&node], OFTEN);
    realm.await_removal("away", &deleted);
    realm.await_sync(["a", "away"]);
    assert!(admits(&away, &unnamed));

    drop((node, away));
    let stranger = KeyPair::new_operator();
    let accounts = json!({ "accounts": [deleted.public_key()] });
    let untrusted = jwt("generic", &stranger.public_key(), &stranger, &accounts);
    std::fs::write(&realm.proofs("a")[0], untrusted).expect("a file");
    let node = realm.start("a", &[], OFTEN);
    let other = realm.start("other", &[&node], OFTEN);
    other.await_log("not trusted");
    assert!(admits(&other, &deleted));
}

#[test]
fn records_of_version_0_6_0_remove_nothing_and_can_undo_a_deletion() {
    let realm = Realm::new();
    let [(unproven, _), (restored, jwt)] = [(); 2].map(|()| realm.shared_account(&["a"]));
    realm.delete(&realm.start("a", &[], OFTEN), &[&restored]);
    realm.put("old", &restored, &jwt);
    let at = 100 * YEAR_NANOS;
    let records = json!({
        unproven.public_key(): { "at": at, "is_deleted": true },
        restored.public_key(): { "at": at, "is_deleted": false },
    });
    std::fs::write(realm.directory("old").join("deletions.json"), records.to_string()).expect("a file");
    let old = realm.start("old", &[], OFTEN);
    let node = realm.start("a", &[&old], OFTEN);
    node.await_log("nsc push --all --prune");
    realm.await_jwt("a", &restored, &jwt);
    realm.await_sync(["a", "old"]);
    assert!(admits(&node, &unproven) && admits(&old, &restored) && realm.get("old", &unproven).is_none());
}

#[test]
fn record_with_a_damaged_key_is_ignored() {
    let realm = Realm::new();
    let [(damaged, _), (deleted, jwt), (kept, _)] = [(); 3].map(|()| realm.shared_account(&["a"]));
    realm.delete(&realm.start("a", &[], SELDOM), &[&damaged, &deleted]);
    let path = realm.directory("a").join("deletions.json");
    let records = std::fs::read_to_string(&path).expect("a file");
    std::fs::write(path, records.replace(&damaged.public_key(), &damaged.public_key()[1..])).expect("a file");
    realm.put("a", &deleted, &jwt);
    let node = realm.start("a", &[], SELDOM);
    assert!(admits(&node, &kept) && !admits(&node, &deleted));
}

#[test]
fn leaf_node_learns_of_a_deletion_from_its_hub() {
    let realm = Realm::new();
    let (key, _) = realm.shared_account(&["hub", "leaf"]);
    let hub = Node::hub(RINGBOLT, &realm.file("hub", SELDOM));
    realm.delete(&hub, &[&key]);
    let creds = realm.directory("system.creds").display().to_string();
    std::fs::write(&creds, realm.operator.administrator().file()).expect("a file");
    let (address, system) = (hub.leaf_address(), realm.operator.system.public_key());
    let remote = format!("{{ url: \"nats://{address}\", account: {system}, credentials: {creds:?} }}");
    let file = format!("leafnodes {{ remotes: [{remote}] }}\n{}", realm.file("leaf", SELDOM));
    let leaf = Node::start(RINGBOLT, &file);
    realm.await_removal("leaf", &key);
    assert!(!admits(&leaf, &key));
}

#[test]
fn the_first_format_of_a_proven_deletion_removes_its_account() {
    let (store, fixture) = (scratch(), Path::new("fixtures/resolver-1"));
    for file in fixture.join("jwts").read_dir().expect("a fixture").flatten() {
        let name = file.file_name().to_string_lossy().replace(".jwt.deleted", ".jwt");
        std::fs::copy(file.path(), store.path().join(name)).expect("a copy");
    }
    let file = std::fs::read_to_string(fixture.join("nats.conf")).expect("a fixture");
    let file = file.replace("dir: jwts", &format!("dir: {:?}", store.path()));
    Node::member(RINGBOLT, &[], &file).await_log("is removed, because the operator has deleted it");
}

#[needs(nats_server)]
#[test]
fn nats_server_that_missed_a_deletion_does_not_bring_the_account_back() {
    let realm = Realm::new();
    let (key, _) = realm.shared_account(&["a", "away", "theirs"]);
    let (kept, jwt) = realm.shared_account(&["theirs"]);
    realm.delete(&realm.start("a", &[], OFTEN), &[&key]);
    let peer = Node::member(Kind::Nats, &[], &realm.file("theirs", OFTEN));
    let node = realm.start("a", &[&peer], OFTEN);
    let away = realm.start("away", &[&peer, &node], OFTEN);
    realm.await_removal("away", &key);
    for store in ["a", "away"] {
        realm.await_jwt(store, &kept, &jwt);
    }
    assert!(!admits(&away, &key) && realm.get("a", &key).is_none());
}
