//! Tokens that are not what they should be, most of them validly signed: none crashes the server, none
//! admits.

use super::mint::{Creds, HEADER, Operator, base64, claims_of, jwt, seal, sign};
use super::wire::{FULL, Nats, Place, REFUSED, serve};
use crate::harness::cluster::Kind;
use nkeys::KeyPair;
use ringbolt_needs::on_both_servers;
use serde_json::{Value, json};

/// Signed anew, with the claim at that JSON pointer replaced by this text.
fn changed(jwt: &str, pointer: &str, text: &str, signer: &KeyPair) -> String {
    let mut claims = claims_of(jwt);
    *claims.pointer_mut(pointer).expect("a claim") = json!("here");
    seal(HEADER, &claims.to_string().replace("\"here\"", text), signer)
}

fn pointers(value: &Value, at: &str) -> Vec<String> {
    let below: Vec<(String, &Value)> = match value {
        Value::Object(members) => {
            members.iter().map(|(name, member)| (format!("{at}/{name}"), member)).collect()
        }
        Value::Array(items) => {
            items.iter().enumerate().map(|(place, item)| (format!("{at}/{place}"), item)).collect()
        }
        _ => Vec::new(),
    };
    below.iter().flat_map(|(at, value)| pointers(value, at)).chain([at.to_owned()]).collect()
}

/// What `mutants` makes of the JWT of a user that is let in is refused.
fn refuses(mutants: impl Fn(&str, &KeyPair) -> Vec<String>) {
    let (operator, account) = (Operator::new(), KeyPair::new_account());
    let place = Place::with(&operator.file(&json!({}), FULL, &[operator.account(&account, &json!({}))]));
    let server = place.start("");
    let creds =
        Creds::new(&account, &json!({ "issuer_account": account.public_key(), "bearer_token": true }));
    for jwt in mutants(&creds.jwt, &account) {
        let mutant = Creds { jwt, ..creds.clone() };
        assert_eq!(Nats::with(&server, &mutant).err().as_deref(), Some(REFUSED), "{}", mutant.jwt);
    }
    Nats::of(&server, &creds);
}

#[test]
fn no_other_algorithm_version_or_type_is_taken() {
    refuses(|good, account| {
        let claims = &claims_of(good).to_string();
        let headers = ["none", "HS256", "EdDSA", "ed25519", "ed25519-nkey2", ""]
            .map(|name| HEADER.replace("ed25519-nkey", name));
        let mut all: Vec<String> = headers.iter().map(|header| seal(header, claims, account)).collect();
        all.extend(headers.iter().map(|header| format!("{}.{}.", base64(header), base64(claims))));
        all.push(format!("{}.{}.{}", base64(HEADER), base64(claims), sign(account, base64(claims))));
        all.push(seal(&HEADER.replace("JWT", "JWS"), claims, account));
        all.extend(["0", "1", "3", "null"].map(|version| changed(good, "/nats/version", version, account)));
        all.extend(
            ["\"account\"", "\"activation\"", "null"].map(|kind| changed(good, "/nats/type", kind, account)),
        );
        all
    });
}

#[test]
fn every_letter_and_every_cut_of_a_token_counts() {
    refuses(|good, _| {
        let other = |place: usize| {
            format!(
                "{}{}{}",
                &good[..place],
                if &good[place..=place] == "A" { "Q" } else { "A" },
                &good[place + 1..]
            )
        };
        (0..good.len())
            .flat_map(|place| [other(place), good[..place].to_owned()])
            .chain([format!("{good}.")])
            .collect()
    });
}

#[test]
fn advisory_2026_23_keys_of_every_length_and_kind_in_every_place_are_refused() {
    refuses(|good, account| {
        let mut all = Vec::new();
        for pointer in ["/iss", "/sub", "/nats/issuer_account"] {
            let key = claims_of(good).pointer(pointer).and_then(Value::as_str).expect("a key").repeat(2);
            let cut = (1..70).filter(|&length| length != 56).map(|length| key[..length].to_owned());
            let others = [
                KeyPair::new_operator().public_key(),
                KeyPair::new_server().public_key(),
                format!("A/../{}", &key[5..56]),
                "é".repeat(28),
            ];
            all.extend(cut.chain(others).map(|key| changed(good, pointer, &json!(key).to_string(), account)));
        }
        for signer in [KeyPair::new_user(), KeyPair::new_operator(), KeyPair::new_account()] {
            all.push(changed(good, "/iss", &json!(signer.public_key()).to_string(), &signer));
        }
        all
    });
}

/// A member that is null is absent, as nats-server has it and as nsc writes: such a token is worth what it is
/// without that.
#[on_both_servers]
fn cve_2020_26521_nulls_and_giants_in_signed_tokens_admit_nobody_whom_nats_server_refuses(kind: Kind) {
    let (operator, other) = (Operator::new(), KeyPair::new_account());
    let file = operator.file(&json!({}), FULL, &[]) + "max_control_line: 32KB";
    let kinds = [Kind::Ringbolt(1)].into_iter().chain((kind == Kind::Nats).then_some(kind));
    let servers: Vec<_> = kinds.map(|kind| serve(kind, &file)).collect();
    let mut administrators: Vec<Nats> =
        servers.iter().map(|(server, _)| Nats::administrator(server, &operator)).collect();
    let rules = json!({ "allow": ["a"], "deny": ["b"] });
    let terms = json!({ "pub": rules, "sub": rules, "resp": { "max": 1 }, "src": ["127.0.0.0/8"] });
    let said = json!({
        "exp": 1i64 << 32, "tags": ["a:b"], "revocations": { "*": 1 },
        "default_permissions": { "pub": rules },
        "signing_keys": [{ "kind": "user_scope", "key": other.public_key(), "template": terms }],
        "imports": [{ "type": "stream", "subject": "a", "account": other.public_key() }],
        "exports": [{ "type": "service", "subject": "b" }],
    });
    let giants = [
        "1e400".to_owned(),
        "9".repeat(400),
        "[".repeat(4000) + &"]".repeat(4000),
        json!(vec![(); 3000]).to_string(),
    ];
    let of_account =
        pointers(&claims_of(&operator.account(&other, &said)), "").into_iter().map(|at| (true, at));
    let of_user = pointers(&claims_of(&Creds::new(&other, &terms).jwt), "").into_iter().map(|at| (false, at));
    let mut wrong = Vec::new();
    for (is_account, at) in of_account.chain(of_user) {
        for text in giants.iter().map(String::as_str).chain(["null"]) {
            let key = KeyPair::new_account();
            let (mut account, mut creds) = (operator.account(&key, &said), Creds::new(&key, &terms));
            if is_account {
                account = changed(&account, &at, text, &operator.signer);
            } else {
                creds.jwt = changed(&creds.jwt, &at, text, &key);
            }
            let mut admits = servers.iter().zip(&mut administrators).map(|((server, _), administrator)| {
                // nats-server tells a client that it has let in, and that may have no subscription, so:
                // before or after the PONG.
                let is_let_in = |told: String| told.contains("maximum subscriptions exceeded");
                administrator.push(&account) && Nats::with(server, &creds).err().is_none_or(is_let_in)
            });
            if admits.next() == Some(true) && (text != "null" || admits.next() == Some(false)) {
                wrong.push(format!("{is_account} {at} {text:.8}"));
            }
        }
    }
    assert_eq!(wrong, [""; 0]);
}

#[on_both_servers]
fn tokens_of_version_1_are_taken(kind: Kind) {
    let (operator, account, key) = (Operator::new(), KeyPair::new_account(), KeyPair::new_user());
    let old = |kind: &str, subject: &KeyPair, signer: &KeyPair, said: Value| {
        let mut claims = claims_of(&jwt(kind, &subject.public_key(), signer, &said));
        claims["nats"]
            .as_object_mut()
            .expect("an object")
            .retain(|name, _| name == "limits" || name == "pub");
        claims["type"] = json!(kind);
        let body = base64(claims.to_string());
        format!("{}.{body}.{}", base64(r#"{"typ":"jwt","alg":"ed25519"}"#), sign(signer, &body))
    };
    let creds = Creds { jwt: old("user", &key, &account, json!({ "pub": { "deny": ["b"] } })), key };
    let (server, _place) = serve(
        kind,
        &operator.file(&json!({}), "MEMORY", &[old("account", &account, &operator.key, json!({}))]),
    );
    let told = Nats::of(&server, &creds).ask("SUB * 1\r\nPUB a 1\r\nx\r\nPUB b 0\r\n\r\n");
    assert_eq!(told, "MSG a 1 x\n-ERR 'Permissions Violation for Publish to \"b\"'\n");
}
