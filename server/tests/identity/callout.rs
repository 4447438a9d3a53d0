//! A service says who clients are.

use super::mint::{Creds, Operator, claims_of, jwt, with};
use super::wire::{FULL, Nats, Place, REFUSED, serve};
use crate::harness::cluster::Kind;
use crate::harness::server::Server;
use nkeys::{KeyPair, XKey};
use ringbolt_needs::on_both_servers;
use serde_json::{Value, json};

pub fn file(issuer: &KeyPair, more: &str) -> String {
    let issuer = issuer.public_key();
    format!(
        "accounts {{ AUTH {{ users: [{{user: auth, pass: auth}}] }}, APP {{}}, SYS {{}} }}
         system_account: SYS
         authorization {{ auth_callout {{ issuer: {issuer}, account: AUTH, auth_users: [auth], {more} }} }}"
    )
}

pub fn serving(mut client: Nats) -> Nats {
    assert_eq!(client.ask("SUB $SYS.REQ.USER.AUTH 1\r\n"), "");
    client
}

/// The answer to a question: the first signs it, the second the user that it names.
pub fn answer(question: &Value, signers: [&KeyPair; 2], user: &Value, said: &Value) -> String {
    let key = question["nats"]["user_nkey"].as_str().expect("a key");
    let own = json!({ "aud": question["iss"], "jwt": jwt("user", key, signers[1], user) });
    jwt("authorization_response", key, signers[0], &with(own, said))
}

/// What becomes of a client with these options whose question is answered so.
pub fn login(
    server: &Server,
    service: &mut Nats,
    options: &Value,
    answer: impl FnOnce(&Value) -> String,
) -> Result<Nats, String> {
    let client = Nats::knock(1, server, |_| options.clone());
    let message = service.message();
    service.publish(&message.reply, answer(&claims_of(&String::from_utf8_lossy(&message.payload))));
    client.admitted()
}

#[on_both_servers]
fn only_the_right_answer_admits_as_with_nats_server(kind: Kind) {
    let (issuer, stranger) = (&KeyPair::new_account(), &KeyPair::new_account());
    let (options, user) = (
        json!({ "user": "ann", "pass": "p", "name": "n" }),
        json!({ "aud": "APP", "name": "Ann", "pub": { "deny": ["b"] } }),
    );
    let (server, _place) = serve(kind, &file(issuer, ""));
    let (mut service, mut first) = (serving(Nats::named(&server, "auth")), String::new());
    let admitted = login(&server, &mut service, &options, |question| {
        assert_eq!(question["nats"]["connect_opts"], with(options.clone(), &json!({ "protocol": 0 })));
        let client =
            json!({ "host": "127.0.0.1", "user": "ann", "name": "n", "kind": "Client", "type": "nats" });
        let known = json!({ "sub": issuer.public_key(), "aud": "nats-authorization-request" });
        assert_eq!(
            with(with(question.clone(), &known), &json!({ "nats": { "client_info": client } })),
            *question
        );
        first = answer(question, [issuer; 2], &user, &json!({}));
        first.clone()
    });
    let mut client = admitted.expect("it is let in");
    let who = client.request("$SYS.REQ.USER.INFO", "").json();
    assert_eq!([&who["data"]["user"], &who["data"]["account"]], ["Ann", "APP"]);
    assert!(client.ask("PUB b 0\r\n\r\n").contains("Permissions Violation"));
    assert!(service.ask("PUB $SYS.REQ.USER.AUTH 0\r\n\r\n").contains("Permissions Violation"));
    for (signer, of_user, said) in [
        (stranger, json!({}), json!({})),
        (issuer, json!({ "aud": "NONE" }), json!({})),
        (issuer, json!({ "exp": 1 }), json!({})),
        (issuer, json!({}), json!({ "aud": KeyPair::new_server().public_key() })),
        (issuer, json!({}), json!({ "error": "no" })),
        (issuer, json!({}), json!({ "jwt": claims_of(&first)["nats"]["jwt"] })),
    ] {
        let told = login(&server, &mut service, &options, |question| {
            answer(question, [issuer, signer], &with(user.clone(), &of_user), &said)
        });
        assert_eq!(told.err().as_deref(), Some(REFUSED), "{of_user} {said}");
    }
    for text in [first, String::new(), "x".to_owned()] {
        assert_eq!(login(&server, &mut service, &options, |_| text).err().as_deref(), Some(REFUSED));
    }
    assert_eq!(Nats::knock(1, &server, |_| options.clone()).ask(""), REFUSED, "nobody answers");
}

#[on_both_servers]
fn questions_and_answers_are_sealed_for_an_xkey(kind: Kind) {
    let (issuer, own) = (&KeyPair::new_account(), XKey::new());
    let (server, _place) = serve(kind, &file(issuer, &format!("xkey: {}", own.public_key())));
    let mut service = serving(Nats::named(&server, "auth"));
    for kept in [usize::MAX, 50, 29, 3] {
        let client = Nats::knock(1, &server, |_| json!({ "auth_token": "t" }));
        let message = service.message();
        let sender = XKey::from_public_key(
            message.headers.split_once("Nats-Server-Xkey: ").expect("a header").1.trim(),
        )
        .expect("a key");
        let question =
            claims_of(&String::from_utf8_lossy(&own.open(&message.payload, &sender).expect("it opens")));
        let text = answer(&question, [issuer; 2], &json!({ "aud": "APP" }), &json!({}));
        let sealed = own.seal(text.as_bytes(), &sender).expect("it seals");
        service.publish(&message.reply, &sealed[..kept.min(sealed.len())]);
        assert_eq!(client.admitted().is_ok(), kept == usize::MAX);
    }
}

#[on_both_servers]
fn under_an_operator_a_callout_names_users_of_allowed_accounts_and_revocation_reaches_them(kind: Kind) {
    let (operator, [auth, allowed, other]) = (Operator::new(), &[(); 3].map(|()| KeyPair::new_account()));
    let (creds, sentinel) = (Creds::plain(auth), Creds::new(auth, &json!({ "bearer_token": true })));
    let callout =
        json!({ "auth_users": [creds.key.public_key()], "allowed_accounts": [allowed.public_key()] });
    let accounts = [(auth, json!({ "authorization": callout })), (allowed, json!({})), (other, json!({}))]
        .map(|(key, said)| operator.account(key, &said));
    let (server, _place) = serve(
        kind,
        &format!("{}default_sentinel: {}", operator.file(&json!({}), FULL, &accounts), sentinel.jwt),
    );
    let (mut service, none) = (serving(Nats::of(&server, &creds)), &json!({}));
    let mut by = |signers| {
        login(&server, &mut service, &json!({ "user": "a" }), |question| {
            answer(question, signers, none, none)
        })
    };
    assert!(by([auth, other]).is_err() && by([other, allowed]).is_err());
    let mut client = by([auth, allowed]).expect("it is let in");
    let revoked = operator.account(allowed, &json!({ "iat": 2000, "revocations": { "*": 2000 } }));
    assert!(Nats::administrator(&server, &operator).push(&revoked));
    assert_eq!(client.rest(), "-ERR 'User Authentication Revoked'\nEND\n");
}

#[test]
fn cve_2026_23479_who_leaves_while_it_is_asked_about_leaves_nothing_and_other_accounts_cannot_answer() {
    let (issuer, user) = (&KeyPair::new_account(), json!({ "aud": "APP" }));
    let place = Place::with(&file(issuer, ""));
    let server = place.start("");
    let (mut service, admit) = (serving(Nats::named(&server, "auth")), |question: &Value| {
        answer(question, [issuer; 2], &user, &json!({}))
    });
    let mut other = login(&server, &mut service, &json!({}), admit).expect("it is let in");
    for leaves in [true, false].repeat(20) {
        let client = Some(Nats::knock(1, &server, |_| json!({})));
        let (message, client) = (service.message(), client.filter(|_| !leaves));
        other.ask(&format!("PUB {} 0\r\n\r\n", message.reply));
        service.publish(&message.reply, admit(&claims_of(&String::from_utf8_lossy(&message.payload))));
        assert!(client.is_none_or(|client| client.admitted().is_ok()));
    }
    let is_alone =
        || super::wire::admin(&server, "GET /metrics", super::wire::TOKEN).contains("ringbolt_grants 1\n");
    crate::harness::server::await_some("grants to be given back", || is_alone().then_some(()));
}
