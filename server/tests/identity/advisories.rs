//! What has gone wrong with identity in other servers, each by its name.

use super::mint::{Creds, ISSUED, Operator, jwt, now, with};
use super::wire::{FULL, Nats, Place, REFUSED};
use crate::harness::server::Server;
use nkeys::KeyPair;
use serde_json::{Value, json};

/// A server of an operator, on one shard: what was published before a `PONG` has been delivered.
pub struct Realm {
    pub server: Server,
    pub operator: Operator,
    pub administrator: Nats,
    pub place: Place,
}

impl Realm {
    pub fn new() -> Realm {
        let operator = Operator::new();
        let place = Place::with(&operator.file(&json!({}), FULL, &[]));
        let server = place.start("--shards 1");
        Realm { administrator: Nats::administrator(&server, &operator), server, operator, place }
    }

    pub fn push(&mut self, key: &KeyPair, said: &Value) -> bool {
        self.administrator.push(&self.operator.account(key, said))
    }

    pub fn account(&mut self, said: &Value) -> KeyPair {
        let key = KeyPair::new_account();
        assert!(self.push(&key, said), "{said}");
        key
    }

    /// A client of that account that has subscribed to everything.
    pub fn listener(&self, account: &KeyPair) -> Nats {
        let mut client = Nats::of(&self.server, &Creds::plain(account));
        assert_eq!(client.ask("SUB > 1\r\n"), "");
        client
    }
}

#[test]
fn cve_2020_26892_a_revocation_covers_what_was_issued_until_then_at_a_login_and_at_an_update() {
    let mut realm = Realm::new();
    for (until, is_of_all) in (ISSUED - 1..=ISSUED + 1).flat_map(|until| [(until, false), (until, true)]) {
        let account = realm.account(&json!({}));
        let creds = Creds::plain(&account);
        let mut client = Nats::of(&realm.server, &creds);
        let key = if is_of_all { "*".to_owned() } else { creds.key.public_key() };
        assert!(realm.push(&account, &json!({ "iat": 2000, "revocations": { key: until } })));
        assert!(!realm.push(&account, &json!({})), "an older JWT does not undo it");
        assert_eq!(
            client.ask(""),
            if until < ISSUED { "" } else { "-ERR 'User Authentication Revoked'\nEND\n" }
        );
        assert_eq!(Nats::with(&realm.server, &creds).is_ok(), until < ISSUED);
    }
}

#[test]
fn cve_2021_3127_an_activation_is_good_for_its_own_import_alone() {
    let (mut realm, stranger) = (Realm::new(), KeyPair::new_account());
    let exporter =
        realm.account(&json!({ "exports": [{ "type": "stream", "subject": "s.*", "token_req": true }] }));
    let mut publisher = Nats::of(&realm.server, &Creds::plain(&exporter));
    for (said, signer, holder, flows) in [
        (json!({}), &exporter, None, true),
        (json!({}), &exporter, Some(&stranger), false),
        (json!({}), &stranger, None, false),
        (json!({ "issuer_account": exporter.public_key() }), &stranger, None, false),
        (json!({ "kind": "service" }), &exporter, None, false),
        (json!({ "subject": "s.2" }), &exporter, None, false),
        (json!({ "exp": 1 }), &exporter, None, false),
    ] {
        let importer = realm.account(&json!({}));
        let mut listener = realm.listener(&importer);
        let said = with(json!({ "kind": "stream", "subject": "s.1" }), &said);
        let token = jwt("activation", &holder.unwrap_or(&importer).public_key(), signer, &said);
        let import =
            json!({ "type": "stream", "subject": "s.1", "account": exporter.public_key(), "token": token });
        realm.push(&importer, &json!({ "imports": [import] }));
        publisher.ask("PUB s.1 0\r\n\r\n");
        assert_eq!(listener.ask("").is_empty(), !flows, "{said}");
    }
}

#[test]
fn cve_2022_24450_no_client_chooses_its_account() {
    let mut realm = Realm::new();
    let creds = Creds::plain(&realm.account(&json!({})));
    let chosen = json!({ "account": realm.operator.system.public_key() });
    assert_eq!(Nats::knock(1, &realm.server, |nonce| with(creds.options(nonce), &chosen)).ask(""), REFUSED);
}

#[test]
fn cve_2020_28466_and_cve_2022_42709_imports_in_circles_come_to_an_end() {
    let (mut realm, keys) = (Realm::new(), [(); 24].map(|()| KeyPair::new_account()));
    let trade = |key: &KeyPair| {
        ["service", "stream"].map(|kind| json!({ "type": kind, "subject": "a", "account": key.public_key() }))
    };
    let imports: Vec<Value> = keys.iter().flat_map(trade).collect();
    keys.iter()
        .for_each(|key| assert!(realm.push(key, &json!({ "exports": trade(key), "imports": imports }))));
    let mut listeners = keys.each_ref().map(|key| realm.listener(key));
    listeners[0].publish("a reply", "x");
    let delivered: usize = listeners.iter_mut().map(|listener| listener.ask("").lines().count()).sum();
    assert!((keys.len()..20 * keys.len()).contains(&delivered), "{delivered}");
}

#[test]
fn cve_2022_29946_and_advisories_2026_17_and_18_nothing_denied_reaches_a_wildcard_or_a_queue() {
    let mut realm = Realm::new();
    let account = realm.account(&json!({}));
    for denied in [json!(["a.b"]), json!(["*.b"]), json!(["a.b", "a.b other"]), json!(["a.> q", "a.b"])] {
        let mut client =
            Nats::of(&realm.server, &Creds::new(&account, &json!({ "sub": { "deny": denied } })));
        for (sid, pattern) in ["a.b", "a.*", "*.b", "a.>", ">", "*.*"].iter().enumerate() {
            client.ask(&format!(
                "SUB {pattern} {sid}\r\nSUB {pattern} q q{sid}\r\nSUB {pattern} w;ack w{sid}\r\n"
            ));
        }
        assert_eq!(client.ask(&"PUB a.b 0\r\n\r\n".repeat(4)), "", "{denied}");
        assert!(client.ask("PUB a.c 0\r\n\r\n").contains("MSG a.c"));
    }
}

#[test]
fn cve_2026_44838_a_name_in_a_template_is_no_pattern() {
    let (mut realm, signer) = (Realm::new(), KeyPair::new_account());
    let template = json!({ "sub": { "allow": ["a.{{name()}}", "{{tag(a)}}.{{tag(b)}}.{{tag(c)}}"] } });
    let scope = json!({ "kind": "user_scope", "key": signer.public_key(), "template": template });
    let account = realm.account(&json!({ "signing_keys": [scope] })).public_key();
    let own = json!({ "subs": 0, "data": 0, "payload": 0, "issuer_account": account, "name": "ann" });
    let admits = |said| Nats::with(&realm.server, &Creds::new(&signer, &with(own.clone(), &said))).is_ok();
    assert!(admits(json!({})));
    for name in ["*", ">", "b.>", "b q", "b\r\n", "{{name()}}"] {
        assert!(!admits(json!({ "name": name })), "{name}");
    }
    let tags: Vec<String> =
        (0..80).flat_map(|value| ["a", "b", "c"].map(|key| format!("{key}:{value}"))).collect();
    assert!(!admits(json!({ "tags": tags })), "half a million subjects");
}

#[test]
fn emqx_18436_what_has_expired_ends_users_accounts_activations_and_hours() {
    let (mut realm, soon) = (Realm::new(), now() + 3);
    let exporter =
        realm.account(&json!({ "exports": [{ "type": "stream", "subject": "s", "token_req": true }] }));
    let (brief, importer) = (realm.account(&json!({ "exp": soon })), KeyPair::new_account());
    let said = json!({ "kind": "stream", "subject": "s", "exp": soon });
    let token = jwt("activation", &importer.public_key(), &exporter, &said);
    let import =
        json!({ "type": "stream", "subject": "s", "account": exporter.public_key(), "token": token });
    assert!(realm.push(&importer, &json!({ "imports": [import] })));
    let time = |at: i64| format!("{:02}:{:02}:{:02}", at / 3600 % 24, at / 60 % 60, at % 60);
    let hours =
        json!({ "times": [{ "start": time(soon - 99), "end": time(soon) }], "times_location": "UTC" });
    let users = [
        ("User", Creds::new(&exporter, &json!({ "exp": soon }))),
        ("User", Creds::new(&exporter, &hours)),
        ("Account", Creds::plain(&brief)),
    ];
    let clients = users.each_ref().map(|(_, creds)| Nats::of(&realm.server, creds));
    let (mut publisher, mut listener) = (realm.listener(&exporter), realm.listener(&importer));
    let mut flows = || !publisher.ask("PUB s 0\r\n\r\n").is_empty() && !listener.ask("").is_empty();
    assert!(flows());
    for (mut client, (what, creds)) in clients.into_iter().zip(users) {
        assert_eq!(client.rest(), format!("-ERR '{what} Authentication Expired'\nEND\n"));
        // The clock of a shard may be a little ahead.
        crate::harness::server::await_some("that second", || (now() >= soon).then_some(()));
        assert!(Nats::with(&realm.server, &creds).is_err());
    }
    assert!(!flows());
}

#[test]
fn issue_7570_nobody_comes_in_by_an_operator_that_has_expired() {
    let operator = Operator::new();
    let place = Place::with(&operator.file(&json!({ "exp": 1 }), "MEMORY", &[]));
    assert_eq!(Nats::with(&place.start(""), &operator.administrator()).err().as_deref(), Some(REFUSED));
}

#[test]
fn cve_2023_47090_a_system_account_lets_nobody_in_beside_a_callout_or_an_authorization() {
    let callout =
        format!("auth_callout {{ issuer: {}, auth_users: [s] }}", KeyPair::new_account().public_key());
    for within in ["", &callout] {
        let place = Place::with(&format!(
            "accounts {{ $SYS {{ users: [{{user: s, pass: s}}] }} }}\nauthorization {{ {within} }}"
        ));
        let server = place.start("--hello-timeout 500ms");
        assert!(Nats::knock(1, &server, |_| json!({})).admitted().is_err());
        assert!(crate::harness::native::Client::silent(&server.native).try_greet().is_err());
    }
}

#[test]
fn advisories_2026_16_and_24_who_names_nobody_passes_the_same_checks() {
    for (way, is_admitted) in [("STANDARD", true), ("WEBSOCKET", false)] {
        let place = Place::with(&format!(
            "authorization {{ users: [{{user: a, clients: [{way}]}}] }}\nno_auth_user: a"
        ));
        let server = place.start("");
        let silent = crate::exposure::peers::ask(
            &mut crate::exposure::peers::from(1, &server.nats),
            "PING\r\n",
            "PONG",
        )
        .contains("PONG");
        let native = crate::harness::native::Client::silent(&server.native).try_greet().is_ok();
        assert_eq!(
            [silent, native, Nats::knock(1, &server, |_| json!({})).admitted().is_ok()],
            [is_admitted; 3]
        );
    }
}

#[test]
fn advisory_2026_22_no_line_end_or_blank_of_a_native_client_reaches_a_nats_line() {
    let place = Place::with(super::system::FILE);
    let server = place.start("--shards 1");
    let (mut nats, mut native) = (Nats::named(&server, "ann"), super::native::named(&server, "ann"));
    nats.ask("SUB > 1\r\n");
    for text in ["a\r\nPING", "a\r", "a\nb", "a\0", "a b", "a\tb"] {
        for (subject, reply) in [(text, None), ("a", Some(text))] {
            native.write(&crate::harness::native::publish_frame(subject, reply, 0, b""));
            assert!(matches!(native.next(), Some(crate::harness::native::Got::Refused { .. })), "{text:?}");
        }
    }
    assert_eq!(nats.ask(""), "");
}

#[test]
fn rustsec_2026_0199_odd_hashes_admit_nobody_and_end_no_server() {
    let hash = bcrypt::hash("a", 4).expect("a hash");
    let odd = (4..59).flat_map(|at| [format!("{}é{}", &hash[..at], &hash[at + 2..]), hash[..at].to_owned()]);
    let users: Vec<Value> =
        odd.enumerate().map(|(user, hash)| json!({ "user": format!("u{user}"), "pass": hash })).collect();
    let all = [&users[..], &[json!({ "user": "a", "pass": hash })]].concat();
    let place = Place::with(&format!("authorization {{ users: {} }}", json!(all)));
    let server = place.start("");
    for user in users {
        assert_eq!(
            Nats::knock(1, &server, |_| json!({ "user": user["user"], "pass": "a" })).ask(""),
            REFUSED
        );
    }
    Nats::named(&server, "a");
}
