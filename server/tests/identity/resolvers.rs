//! Where accounts come from, and how they go.

use super::advisories::Realm;
use super::mint::{Creds, Operator, jwt, with};
use super::wire::{FULL, Nats, Place, REFUSED, TOKEN, admin, reload, serve};
use crate::exposure::peers::ask;
use crate::harness::cluster::Kind;
use nkeys::KeyPair;
use ringbolt_needs::on_both_servers;
use serde_json::json;
use std::collections::BTreeMap;
use std::io::Write;
use std::sync::{Arc, Mutex};

#[on_both_servers]
fn nsc_pushes_lists_pulls_and_deletes_as_with_nats_server(kind: Kind) {
    let (operator, account) = (Operator::new(), KeyPair::new_account());
    let (key, text) = (account.public_key(), operator.account(&account, &json!({})));
    let (server, place) = serve(kind, &operator.file(&json!({}), FULL, &[]));
    let mut nsc = Nats::administrator(&server, &operator);
    let pushed = nsc.request("$SYS.REQ.CLAIMS.UPDATE", &text).json();
    assert_eq!(pushed["data"], json!({ "account": key, "code": 200, "message": "jwt updated" }));
    assert_eq!(place.read(&format!("jwts/{key}.jwt")), text);
    assert!(
        nsc.request("$SYS.REQ.CLAIMS.LIST", "").json()["data"]
            .as_array()
            .expect("keys")
            .contains(&json!(key))
    );
    assert_eq!(nsc.request(&format!("$SYS.REQ.ACCOUNT.{key}.CLAIMS.LOOKUP"), "").payload, text.as_bytes());
    let pack = [nsc.request("$SYS.REQ.CLAIMS.PACK", ""), nsc.message(), nsc.message()].map(|one| one.payload);
    assert!(pack.contains(&format!("{key}|{text}").into()) && pack[2].is_empty());
    let mut client = Nats::of(&server, &Creds::plain(&account));
    let mut deletes = |signer: &KeyPair, key: &str| {
        let order = jwt("generic", &signer.public_key(), signer, &json!({ "accounts": [key] }));
        nsc.request("$SYS.REQ.CLAIMS.DELETE", &order).json()["data"]["code"] == 200
    };
    assert!(
        !deletes(&KeyPair::new_operator(), &key) && !deletes(&operator.key, &operator.system.public_key())
    );
    assert!(deletes(&operator.signer, &key));
    assert_eq!(client.rest(), "-ERR 'Account Authentication Expired'\nEND\n");
    assert_eq!(place.read(&format!("jwts/{key}.jwt.deleted")), text);
}

#[test]
fn what_was_pushed_outlasts_a_kill_and_only_the_operator_and_the_system_account_push() {
    let mut realm = Realm::new();
    let (account, other) = (realm.account(&json!({})), KeyPair::new_account());
    assert!(!realm.administrator.push(&Operator::new().account(&other, &json!({}))));
    let mut client = realm.listener(&account);
    client.publish("$SYS.REQ.CLAIMS.UPDATE", realm.operator.account(&other, &json!({})));
    client.ask("");
    drop(realm.server);
    let server = realm.place.start("");
    assert_eq!([&account, &other].map(|key| Nats::with(&server, &Creds::plain(key)).is_ok()), [true, false]);
}

#[test]
fn who_is_revoked_does_not_get_what_was_queued_for_it() {
    let mut realm = Realm::new();
    let account = realm.account(&json!({}));
    let (mut deaf, mut publisher) =
        (realm.listener(&account), Nats::of(&realm.server, &Creds::plain(&account)));
    (0..240).for_each(|_| publisher.publish("a", [0; 100_000]));
    publisher.ask("");
    assert!(realm.push(&account, &json!({ "revocations": { "*": 2000 } })));
    let got = deaf.rest().lines().count();
    assert!(got < 120, "{got}: more than the sockets hold");
}

#[test]
fn a_full_directory_prunes_what_has_expired_and_a_cache_asks_the_system_account() {
    let (operator, keys) = (Operator::new(), [(); 3].map(|()| KeyPair::new_account()));
    let place = Place::with(&operator.file(&json!({}), "{ type: full, dir: jwts, limit: 2 }", &[]));
    let server = place.start("");
    let mut nsc = Nats::administrator(&server, &operator);
    let said = [json!({ "exp": 1 }), json!({}), json!({})];
    assert_eq!(
        [0, 1, 2].map(|place| nsc.push(&operator.account(&keys[place], &said[place]))),
        [true, true, false]
    );

    let place = Place::with(&operator.file(&json!({}), "{ type: cache, dir: jwts, limit: 2 }", &[]));
    let server = place.start("");
    let mut keeper = Nats::administrator(&server, &operator);
    keeper.ask("SUB $SYS.REQ.ACCOUNT.*.CLAIMS.LOOKUP 1\r\n");
    for key in &keys {
        let client = Nats::knock(1, &server, |nonce| Creds::plain(key).options(nonce));
        let question = keeper.message();
        keeper.publish(&question.reply, operator.account(key, &json!({})));
        assert!(client.admitted().is_ok());
    }
    assert_eq!(place.0.path().join("jwts").read_dir().expect("a folder").count(), 2);
}

#[test]
fn a_url_is_asked_once_for_an_account_and_its_exporters_and_again_at_a_reload() {
    let (operator, [account, exporter, broken]) = (Operator::new(), [(); 3].map(|()| KeyPair::new_account()));
    let (listener, pages) =
        (std::net::TcpListener::bind("127.0.0.1:0").expect("a port"), Arc::new(Mutex::new(BTreeMap::new())));
    let place = Place::with(&operator.file(
        &json!({}),
        &format!("URL(http://{}/jwt)", listener.local_addr().expect("bound")),
        &[],
    ));
    let serve = |key: &KeyPair, status: u16, said| {
        pages.lock().expect("a lock").insert(key.public_key(), (status, operator.account(key, &said)))
    };
    let trade = json!([{ "type": "stream", "subject": "s", "account": exporter.public_key() }]);
    serve(&account, 200, json!({ "imports": trade }));
    serve(&exporter, 200, json!({ "exports": trade }));
    serve(&broken, 500, json!({}));
    let served = Arc::clone(&pages);
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let request = ask(&mut stream, "", "\r\n\r\n");
            let (status, page) = served
                .lock()
                .expect("a lock")
                .remove(&request["GET /jwt/".len()..][..56])
                .unwrap_or((404, String::new()));
            write!(
                stream,
                "HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{page}",
                page.len()
            )
            .expect("writes");
        }
    });
    let server = place.start("");
    let [mut client, _, mut publisher] =
        [&account, &account, &exporter].map(|key| Nats::of(&server, &Creds::plain(key)));
    client.ask("SUB s 1\r\n");
    publisher.publish("s", "x");
    assert_eq!(client.message().payload, b"x");
    let told = [(); 2].map(|()| Nats::with(&server, &Creds::plain(&broken)).err().unwrap_or_default());
    assert_eq!(told, ["END\n", REFUSED], "a resolver that fails makes no client give up");
    serve(&account, 200, json!({ "revocations": { "*": 2000 } }));
    reload(&server);
    assert_eq!(client.rest(), "-ERR 'User Authentication Revoked'\nEND\n");
    assert_eq!(publisher.rest(), "-ERR 'Account Authentication Expired'\nEND\n");
}

#[on_both_servers]
fn keys_makes_a_realm_for_either_server_and_revokes_a_user(kind: Kind) {
    let place = Place::with("include realm/access.conf");
    let words = [
        "init realm",
        "user realm ann --publish a.> --expires 1h",
        "user realm bob",
        "new user seed",
        "show seed",
        "show realm/ann.creds",
    ];
    let said = words.map(|words| place.must(&format!("keys {words}")));
    assert!(said[3].starts_with('U') && said[3] == said[4] && said[5].contains("a.>"), "{said:?}");
    for wrong in [
        "init realm",
        "user realm ann",
        "user realm ../eve",
        "user realm eve --publish a..b",
        "new user seed",
        "show conf",
    ] {
        assert!(!place.run(&format!("keys {wrong}")).0, "{wrong}");
    }
    let [ann, bob] = ["ann", "bob"].map(|name| {
        let file = place.read(&format!("realm/{name}.creds"));
        let [jwt, seed] = ["eyJ", "SU"]
            .map(|start| file.lines().find(|line| line.starts_with(start)).expect("it is there"));
        assert!(!said.concat().contains(seed) && !said.concat().contains(jwt));
        Creds { jwt: jwt.to_owned(), key: KeyPair::from_seed(seed).expect("a seed") }
    });
    let accounts = place.read("realm/accounts.conf");
    let (server, _place) =
        serve(kind, &place.read("realm/access.conf").replace("include accounts.conf", &accounts));
    assert_eq!(
        Nats::of(&server, &ann).ask("PUB a.b 0\r\n\r\nPUB b 0\r\n\r\n"),
        "-ERR 'Permissions Violation for Publish to \"b\"'\n"
    );
    let server = place.start("");
    let [mut ann, mut bob] = [ann, bob].map(|creds| Nats::of(&server, &creds));
    place.must("keys revoke realm ann");
    reload(&server);
    assert_eq!([ann.rest(), bob.ask("")], ["-ERR 'User Authentication Revoked'\nEND\n", ""]);
    for conf in ["", "authorization { token: t }"] {
        place.write("conf", conf);
        assert!(admin(&server, "POST /reload", TOKEN).starts_with("500"), "{conf}");
    }
}

#[test]
fn a_revocation_that_cannot_be_saved_outlasts_a_reload_and_no_wrong_clock_keeps_it_out() {
    let mut realm = Realm::new();
    let account = realm.account(&json!({ "iat": i64::MAX }));
    assert!(realm.push(&account, &json!({})));
    std::fs::create_dir(realm.place.0.path().join(format!("jwts/{}.jwt.partial", account.public_key())))
        .expect("a folder");
    let mut client = realm.listener(&account);
    assert!(!realm.push(&account, &json!({ "iat": 2000, "revocations": { "*": 2000 } })));
    assert_eq!(client.rest(), "-ERR 'User Authentication Revoked'\nEND\n");
    reload(&realm.server);
    assert!(Nats::with(&realm.server, &Creds::plain(&account)).is_err());
}

#[test]
fn an_update_that_multiplies_with_its_connections_has_them_connect_anew() {
    let mut realm = Realm::new();
    let account = realm.account(&json!({}));
    let mut clients: Vec<Nats> = (0..120).map(|_| realm.listener(&account)).collect();
    let rules = json!({ "pub": { "allow": vec!["a".repeat(7000); 100] } });
    assert!(realm.push(&account, &json!({ "default_permissions": rules })));
    assert_eq!([clients[0].ask(""), clients[119].ask("")], ["", "END\n"]);
}

#[test]
fn an_account_has_the_streams_that_its_latest_jwt_allows() {
    let (operator, account) = (Operator::new(), KeyPair::new_account());
    let place = Place::with(&operator.file(&json!({}), FULL, &[]));
    let server = place.start("--streams-directory store");
    let mut nsc = Nats::administrator(&server, &operator);
    for (limits, storage) in [
        (json!({ "disk_storage": 5000 }), Some(5000)),
        (json!({}), None),
        (json!({ "tiered_limits": { "R1": { "disk_storage": -1 }, "R3": { "disk_storage": 9 } } }), Some(-1)),
    ] {
        let limits = with(json!({ "subs": -1, "conn": -1, "payload": -1 }), &limits);
        assert!(nsc.push(&operator.account(&account, &json!({ "limits": limits }))));
        reload(&server);
        let info = Nats::of(&server, &Creds::plain(&account)).request("$JS.API.INFO", "").json();
        assert_eq!(
            info.pointer("/tiers/R1").unwrap_or(&info)["limits"]["max_storage"]
                .as_i64()
                .filter(|_| info["error"].is_null()),
            storage,
            "{info}"
        );
    }
}
