//! Native clients say who they are, by every method, and again in place.

use super::advisories::Realm;
use super::mint::{Creds, now, sign, with};
use super::wire::{Nats, Place, reload};
use crate::exposure::peers::{Authority, ask, from};
use crate::harness::native::{Client, Got, publish_frame};
use crate::harness::server::{Server, await_some};
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use nkeys::KeyPair;
use ringbolt_protocol::command::SubjectRef;
use ringbolt_protocol::native::control::{CloseCode, Control, Hello, Proof, RefusalCode, Renew};
use ringbolt_server::sim::SimClient;
use serde_json::{Value, json};
use std::io::Write;

pub const HELLO: Control<'static> = Control::Hello(Hello { authenticate: true, ..Hello::PLAIN });
pub const RENEW: Control<'static> = Control::Renew(Renew { correlation_id: 0 });
const DENIED: Got = Got::Refused { code: RefusalCode::NotPermitted, correlation_id: 0 };

/// Asks for a challenge, answers it, and returns whether it is welcome.
pub fn proves(client: &mut Client, asking: &Control<'_>, proof: Proof<'_>, key: Option<&KeyPair>) -> bool {
    client.send(asking);
    let Some(Got::Challenge(message)) = client.next() else { panic!("no challenge") };
    let signature = key.map(|key| sign(key, message));
    client
        .send(&Control::Proof(Proof { signature: signature.as_deref().unwrap_or(proof.signature), ..proof }));
    match client.next() {
        Some(Got::Welcome { shard }) => {
            client.shard = shard;
            true
        }
        Some(Got::Closed(CloseCode::Unauthorized)) => false,
        other => panic!("{other:?}"),
    }
}

pub fn login(server: &Server, proof: Proof<'_>, key: Option<&KeyPair>) -> Option<Client> {
    let mut client = Client::silent(&server.native);
    proves(&mut client, &HELLO, proof, key).then_some(client)
}

pub fn password<'a>(user: &'a str, password: &'a str) -> Proof<'a> {
    Proof { user, password, ..Proof::default() }
}

/// Its password is its name.
pub fn named(server: &Server, name: &str) -> Client {
    login(server, password(name, name), None).expect("it is let in")
}

fn frames(speak: impl FnOnce(&mut SimClient)) -> Vec<u8> {
    let mut words = SimClient::default();
    speak(&mut words);
    words.take_written()
}

#[test]
fn passwords_tokens_and_nkeys_admit_and_wrong_ones_do_not() {
    let (key, hash) = (KeyPair::new_user(), bcrypt::hash("b", 4).expect("a hash"));
    let nkey = &key.public_key();
    let place = Place::with(&format!(
        "authorization {{ users: [{{user: a, pass: a}}, {{user: b, pass: '{hash}'}}, {{nkey: {nkey}}}] }}"
    ));
    let server = place.start("");
    let admits = |proof, key| login(&server, proof, key).is_some();
    assert_eq!(
        [("a", "a"), ("b", "b"), ("a", "b"), ("b", ""), ("", "")]
            .map(|(user, word)| admits(password(user, word), None)),
        [true, true, false, false, false]
    );
    let other = KeyPair::new_user();
    assert_eq!(
        [Some(&key), Some(&other), None].map(|key| admits(Proof { nkey, ..Proof::default() }, key)),
        [true, false, false]
    );
    assert_eq!(Client::silent(&server.native).try_greet(), Err(Some(Got::Closed(CloseCode::Unauthorized))));
    place.write("conf", "authorization { token: t }");
    reload(&server);
    assert_eq!(["t", "u"].map(|token| admits(Proof { token, ..Proof::default() }, None)), [true, false]);
}

#[test]
fn a_signature_is_good_for_one_challenge_and_not_of_its_nonce_alone() {
    let key = KeyPair::new_user();
    let nkey = &key.public_key();
    let place = Place::with(&format!("authorization {{ users: [{{nkey: {nkey}}}] }}"));
    let server = place.start("");
    for is_whole in [true, false] {
        let mut client = Client::silent(&server.native);
        client.send(&HELLO);
        let Some(Got::Challenge(message)) = client.next() else { panic!("no challenge") };
        let signature = &sign(&key, if is_whole { &message } else { &message[message.len() - 32..] });
        let proof = Proof { nkey, signature, ..Proof::default() };
        client.send(&Control::Proof(proof));
        assert_eq!(matches!(client.next(), Some(Got::Welcome { .. })), is_whole);
        assert!(
            login(&server, proof, None).is_none() && !(is_whole && proves(&mut client, &RENEW, proof, None))
        );
    }
}

#[test]
fn a_certificate_names_the_user_and_nobody_comes_by_its_name_alone() {
    let (files, place) = (Authority::new(), Place::with("accounts { SHOP { users: [{user: ann}] } }"));
    let server = place.start(&format!("{} --tls-verify map --native-unix socket", files.flags()));
    for (name, words) in [("ann", "SHOP"), ("bob", "not authorized")] {
        let told = ask(
            &mut files.secure(from(1, &server.native), name, "localhost"),
            frames(SimClient::hello),
            words,
        );
        assert!(told.contains(words), "{told}");
    }
    let mut local =
        std::os::unix::net::UnixStream::connect(place.0.path().join("socket")).expect("it listens");
    let by_name = frames(|words| {
        [HELLO, Control::Proof(password("ann", ""))].iter().for_each(|frame| words.say(frame));
    });
    assert!(ask(&mut local, by_name, "SHOP").contains("not authorized"));
}

#[test]
fn no_bearer_jwt_is_taken_in_clear_from_a_nats_client_of_another_host_unless_that_is_said() {
    let (operator, account) = (super::mint::Operator::new(), nkeys::KeyPair::new_account());
    let place = Place::with(&operator.file(
        &serde_json::json!({}),
        "MEMORY",
        &[operator.account(&account, &serde_json::json!({}))],
    ));
    let jwt = super::mint::Creds::new(&account, &serde_json::json!({ "bearer_token": true })).jwt;
    for word in ["no", "yes"] {
        let server =
            place.start(&format!("--proxy-trusted 127.0.0.1 --proxy-protocol nats --auth-plaintext {word}"));
        let login =
            format!("PROXY TCP4 192.0.2.1 192.0.2.2 1 2\r\nCONNECT {{\"jwt\":\"{jwt}\"}}\r\nPING\r\n");
        assert_eq!(ask(&mut from(1, &server.nats), login, "PONG").contains("PONG"), word == "yes");
    }
}

#[test]
fn no_password_is_taken_in_clear_from_another_host_unless_that_is_said() {
    let place = Place::with("authorization { user: a, pass: a }");
    for word in ["no", "yes"] {
        let server = place
            .start(&format!("--proxy-trusted 127.0.0.1 --proxy-protocol native --auth-plaintext {word}"));
        let mut client = Client::silent(&server.native);
        client.write(b"PROXY TCP4 192.0.2.1 192.0.2.2 1 2\r\n");
        assert_eq!(proves(&mut client, &HELLO, password("a", "a"), None), word == "yes");
    }
}

#[test]
fn numbered_subjects_and_subscriptions_are_checked_when_made_and_after_a_reload() {
    let file = |rule: &str| {
        format!(
            "authorization {{ users: [{{user: b, pass: b}}, {{user: a, pass: a, permissions: {rule}}}] }}"
        )
    };
    let place = Place::with(&file("{ pub: a, sub: s }"));
    let server = place.start("--shards 1");
    let (mut client, mut other) = (named(&server, "a"), Nats::named(&server, "b"));
    other.ask("SUB a 1\r\n");
    client.subscribe("s", None);
    client.write(&frames(|words| {
        [(1, "a"), (2, "b")].into_iter().for_each(|(id, subject)| words.intern(id, subject));
    }));
    assert!(matches!(
        [client.next(), client.next()],
        [Some(Got::Other), Some(Got::Refused { code: RefusalCode::NotPermitted, .. })]
    ));
    let run = frames(|words| (0..3).for_each(|_| words.publish_as(SubjectRef::Interned(1), None, 0, b"x")));
    client.write(&run);
    client.barrier();
    assert_eq!(other.ask(""), "MSG a 1 x\n".repeat(3));
    place.write("conf", &file("{ pub: c, sub: t, allow_responses: true }"));
    reload(&server);
    client.expect(&DENIED);
    client.write(&run);
    (0..3).for_each(|_| client.expect(&DENIED));
    client.subscribe("t", None);
    assert_eq!(other.ask("PUB s 1\r\ns\r\nPUB t a 1\r\nt\r\n"), "");
    assert_eq!(client.delivery().payload, b"t");
    client.write(&run);
    (0..2).for_each(|_| client.expect(&DENIED));
    assert_eq!(other.ask(""), "MSG a 1 x\n", "one answer");
}

#[test]
fn a_renewal_keeps_the_connection_and_what_it_may_still_have() {
    let mut realm = Realm::new();
    let (account, other) = (realm.account(&json!({})), realm.account(&json!({})));
    let brief = Creds::new(&account, &json!({ "exp": now() + 3 }));
    let shows = |client: &mut Client, asking, creds: &Creds| {
        proves(client, asking, Proof { jwt: &creds.jwt, ..Proof::default() }, Some(&creds.key))
    };
    let [mut renewed, mut idle] = [(); 2].map(|()| Client::silent(&realm.server.native));
    assert!(shows(&mut renewed, &HELLO, &brief) && shows(&mut idle, &HELLO, &brief));
    let [kept, _] = ["a", "b"].map(|pattern| renewed.subscribe(pattern, None));
    assert!(shows(
        &mut renewed,
        &RENEW,
        &Creds::new(&account, &json!({ "sub": { "deny": ["b"] }, "name": "n".repeat(6000) }))
    ));
    renewed.expect(&DENIED);
    idle.expect(&Got::Closed(CloseCode::Expired));
    renewed.write(&["b", "a"].map(|subject| publish_frame(subject, None, 0, b"")).concat());
    assert_eq!(renewed.delivery().subscription, kept);
    assert!(!shows(&mut renewed, &RENEW, &Creds::plain(&other)), "not into another account");
}

#[test]
fn tokens_of_a_provider_admit_by_its_keys_and_the_roles_of_the_file() {
    let [key, other] = [(); 2].map(|()| {
        EncodingKey::from_ec_der(
            &rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key").serialize_der(),
        )
    });
    let file = |rule| {
        format!(
            "oidc {{ issuer: i, audience: bus, jwks: jwks, claim: /realm/roles, roles {{ r {{ {rule} }} }} }}"
        )
    };
    let place = Place::with(&file(""));
    let publish = |key| {
        let jwk = jsonwebtoken::jwk::Jwk::from_encoding_key(key, Algorithm::ES256).expect("a key");
        place.write(
            "jwks",
            &json!({ "keys": [jwk, { "kty": "oct", "k": super::mint::base64([7; 32]) }] }).to_string(),
        );
    };
    publish(&key);
    let server = place.start("");
    let claims =
        json!({ "iss": "i", "aud": ["bus"], "sub": "a", "exp": now() + 99, "realm": { "roles": ["r"] } });
    let token = |said: Value, algorithm, key| {
        jsonwebtoken::encode(&Header::new(algorithm), &with(claims.clone(), &said), key).expect("a token")
    };
    let by_nats = |token: &str| {
        await_some("its keys", || Nats::knock(1, &server, |_| json!({ "auth_token": token })).admitted().ok())
    };
    let native = |token: &str| login(&server, Proof { token, ..Proof::default() }, None);
    let good = token(json!({}), Algorithm::ES256, &key);
    let mut client = by_nats(&good);
    assert!(native(&good).is_some());
    for (name, value) in [
        ("iss", json!("j")),
        ("aud", json!("x")),
        ("exp", json!(now())),
        ("nbf", json!(now() + 50)),
        ("realm", json!(1)),
    ] {
        assert!(native(&token(json!({ name: value }), Algorithm::ES256, &key)).is_none(), "{name}");
        assert!(native(&token(json!({ name: null }), Algorithm::ES256, &key)).is_none(), "{name}");
    }
    let (shared, rotated) =
        (EncodingKey::from_secret(&[7; 32]).expect("a key"), token(json!({}), Algorithm::ES256, &other));
    assert!(native(&token(json!({}), Algorithm::HS256, &shared)).is_none() && native(&rotated).is_none());
    publish(&other);
    place.write("conf", &file("permissions: { pub: a }"));
    reload(&server);
    by_nats(&rotated);
    assert!(native(&good).is_none() && client.ask("PUB b 0\r\n\r\n").contains("Violation"));
    place.write("jwks", r#"{"keys":[]}"#);
    await_some("no key", || {
        Nats::knock(1, &server, |_| json!({ "auth_token": good })).ask("").eq("END\n").then_some(())
    });
    assert!(Nats::knock(1, &server, |_| json!({ "auth_token": rotated })).admitted().is_err());
}

#[test]
fn a_reload_removes_the_account_of_who_has_numbered_subjects() {
    let file = |account| format!("accounts {{ {account} {{ users: [{{user: a, pass: a}}] }} }}");
    let place = Place::with(&file("A"));
    let server = place.start("");
    let mut client = named(&server, "a");
    client.write(&frames(|words| words.intern(1, "a")));
    client.expect(&Got::Other);
    place.write("conf", &file("B"));
    reload(&server);
    client.expect(&Got::Closed(CloseCode::Unauthorized));
    named(&server, "a");
}

#[test]
fn what_follows_a_login_arrives_though_the_client_ends_before_it_is_admitted() {
    let (files, hash) = (Authority::new(), bcrypt::hash("a", 6).expect("a hash"));
    let place = Place::with(&format!("authorization {{ user: a, pass: '{hash}' }}"));
    let server =
        place.start(&format!("{} --tls-nats optional ", files.flags().replace("first yes", "first no")));
    let mut listener = Nats::named(&server, "a");
    listener.ask("SUB a 1\r\n");
    let mut native = files.secure(from(1, &server.native), "ann", "localhost");
    let words = frames(|words| {
        [HELLO, Control::Proof(password("a", "a"))].iter().for_each(|frame| words.say(frame));
        words.publish("a", b"x");
    });
    native.write_all(&words).expect("writes");
    native.conn.send_close_notify();
    native.flush().expect("writes");
    let mut nats = from(1, &server.nats);
    nats.write_all(b"CONNECT {\"user\":\"a\",\"pass\":\"a\"}\r\nPUB a 1\r\nx\r\n").expect("writes");
    nats.shutdown(std::net::Shutdown::Write).expect("it ends");
    assert_eq!([listener.message().payload, listener.message().payload], [b"x"; 2]);
}
