//! The schedules of users that log in with a JWT.

use super::mint::{Creds, Operator, with};
use super::wire::{FULL, Nats, Place};
use crate::harness::server::{Server, await_some};
use nkeys::KeyPair;
use serde_json::{Value, json};

fn schedule(server: &Server, user: &Creds, name: &str) -> Value {
    let options = |nonce: &str| with(user.options(nonce), &json!({ "headers": true }));
    let mut client = Nats::knock(1, server, options).admitted().expect("the user is valid");
    let block = format!("NATS/1.0\r\nTask-Schedule: {name}\r\nTask-Cron: @yearly\r\n\r\n");
    let bytes = block.len();
    client.say(format!("SUB in 1\r\nHPUB $TASKAPI.schedule.echo in {bytes} {bytes}\r\n{block}\r\n"));
    client.message().json()
}

fn limits() -> Value {
    json!({ "subs": -1, "conn": -1, "payload": -1, "disk_storage": -1, "streams": -1, "consumer": -1,
            "imports": -1, "exports": -1, "wildcards": true })
}

/// Waits until exactly these schedules have stopped, in the order of their names.
fn await_stopped(server: &Server, reader: &Creds, names: &[&str]) {
    await_some(&format!("{names:?} to stop"), || {
        let found = Nats::of(server, reader).request("$TASKAPI.schedules", "").json();
        let stopped = found["schedules"].as_array()?.iter().filter(|own| own["stopped"].is_string());
        let mut stopped = Vec::from_iter(stopped.filter_map(|own| own["name"].as_str()));
        stopped.sort_unstable();
        (stopped == names).then_some(())
    });
}

#[test]
fn a_schedule_stops_while_its_author_lacks_its_signing_key_or_its_right() {
    let (operator, account) = (Operator::new(), KeyPair::new_account());
    let [plain, scoped, templated] = [(); 3].map(|()| KeyPair::new_account());
    let scope = |key: &KeyPair, allow: [&str; 2]| {
        let template = json!({ "pub": { "allow": allow } });
        json!({ "kind": "user_scope", "key": key.public_key(), "template": template })
    };
    let version = |iat: u64, capability: &str, other: &str, keeps_key: bool| {
        let (own, by_tag) =
            (format!("$TASKAPI.*.{capability}"), format!("$TASKAPI.*.{{{{tag({capability})}}}}"));
        let mut keys = vec![scope(&scoped, [&own, other]), scope(&templated, [&by_tag, other])];
        keys.extend(keeps_key.then(|| json!(plain.public_key())));
        let defaults = json!({ "pub": { "allow": [own, other] } });
        let claims =
            json!({ "iat": iat, "limits": limits(), "signing_keys": keys, "default_permissions": defaults });
        operator.account(&account, &claims)
    };
    let place = Place::with(&operator.file(&json!({}), FULL, &[version(1500, "echo", "a", true)]));
    let server = place.start("--streams-directory store");
    let of_key = json!({ "issuer_account": account.public_key(), "subs": 0, "data": 0, "payload": 0 });
    let all = json!({ "pub": { "allow": [">"] } });
    let users = [
        ("default", Creds::plain(&account)),
        ("key", Creds::new(&plain, &with(all.clone(), &json!({ "issuer_account": account.public_key() })))),
        ("scoped", Creds::new(&scoped, &of_key)),
        ("templated", Creds::new(&templated, &with(of_key, &json!({ "tags": ["echo:echo"] })))),
        ("own", Creds::new(&account, &all)),
    ];
    for (name, user) in &users {
        assert_eq!(schedule(&server, user, name)["author"], user.key.public_key(), "{name}");
    }
    for (jwt, stopped) in [
        (version(2000, "other", "a", false), &["default", "key", "scoped", "templated"][..]),
        (version(3000, "echo", "unrelated.{{name()}}", true), &[]),
    ] {
        assert!(Nats::administrator(&server, &operator).push(&jwt));
        await_stopped(&server, &users[4].1, stopped);
    }
}

#[test]
fn a_schedule_stays_stopped_after_a_restart_if_its_author_is_revoked_in_an_importing_account() {
    let (operator, [exporter, importer]) = (Operator::new(), [(); 2].map(|()| KeyPair::new_account()));
    let service = json!({ "subject": "$TASKAPI.>", "type": "service" });
    let imports = json!([with(service.clone(), &json!({ "account": exporter.public_key() }))]);
    let accounts = [
        operator.account(&exporter, &json!({ "limits": limits(), "exports": [service] })),
        operator.account(&importer, &json!({ "imports": imports })),
    ];
    let place = Place::with(&operator.file(&json!({}), FULL, &accounts));
    let mut server = place.start("--streams-directory store");
    let [reader, valid, revoked] = [&exporter, &importer, &importer].map(Creds::plain);
    for (name, user) in [("valid", &valid), ("revoked", &revoked)] {
        assert_eq!(schedule(&server, user, name)["author"], user.key.public_key());
    }
    let update =
        json!({ "iat": 2000, "imports": imports, "revocations": { revoked.key.public_key(): 2000 } });
    assert!(Nats::administrator(&server, &operator).push(&operator.account(&importer, &update)));
    server.signal("TERM");
    server.await_exit();
    await_stopped(&place.start("--streams-directory store"), &reader, &["revoked"]);
}

#[test]
fn a_schedule_stops_when_its_author_is_revoked() {
    let (operator, account, limits) = (Operator::new(), KeyPair::new_account(), limits());
    // Both users were issued after this revocation.
    let first = operator.account(&account, &json!({ "limits": limits, "revocations": { "*": 1 } }));
    let place = Place::with(&operator.file(&json!({}), FULL, &[first]));
    let server = place.start("--streams-directory store");
    let [valid, revoked] = [(); 2].map(|()| Creds::plain(&account));
    for (name, user) in [("valid", &valid), ("revoked", &revoked)] {
        assert_eq!(schedule(&server, user, name)["author"], user.key.public_key());
    }
    let key = revoked.key.public_key();
    let update = json!({ "iat": 2000, "limits": limits, "revocations": { "*": 1, key.clone(): 2000 } });
    assert!(Nats::administrator(&server, &operator).push(&operator.account(&account, &update)));
    let reasons = await_some("the schedule to stop", || {
        let found = Nats::of(&server, &valid).request("$TASKAPI.schedules", "").json();
        Some([0, 1].map(|index| found["schedules"][index]["stopped"].clone()))
            .filter(|all| all[1].is_string())
    });
    assert_eq!(reasons, [Value::Null, json!(format!("user {key:?} is revoked"))]);
}
