//! nats-py, `@nats-io` and async-nats, unchanged: `.creds`, a signing key that is rotated, revocation,
//! expiry, and a callout. Each finds the same files, and pushes accounts as nsc does.

use super::callout;
use super::mint::{Creds, Operator, claims_of, now};
use super::wire::{FULL, Nats, Place};
use async_nats::{ConnectOptions, Event};
use nkeys::KeyPair;
use ringbolt_needs::needs;
use serde_json::json;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

/// The last argument of `flows` writes `brief.creds`, which expires within seconds.
fn stage(flows: impl FnOnce(&str, &Place, &dyn Fn())) {
    let (operator, [account, old, new, auth]) = (Operator::new(), [(); 4].map(|()| KeyPair::new_account()));
    let (service, own) = (Creds::plain(&auth), json!({ "issuer_account": account.public_key() }));
    let asked = json!({ "authorization": { "auth_users": [service.key.public_key()] } });
    let accounts = [
        operator.account(&account, &json!({ "signing_keys": [old.public_key()] })),
        operator.account(&auth, &asked),
    ];
    let sentinel = Creds::new(&auth, &json!({ "bearer_token": true })).jwt;
    let place =
        Place::with(&format!("{}default_sentinel: {sentinel}", operator.file(&json!({}), FULL, &accounts)));
    let server = place.start("");
    let users =
        [("sys", operator.administrator()), ("old", Creds::new(&old, &own)), ("new", Creds::new(&new, &own))];
    users.iter().for_each(|(name, creds)| place.write(&format!("{name}.creds"), &creds.file()));
    let mut said = json!({ "signing_keys": [new.public_key()] });
    place.write("rotated.jwt", &operator.account(&account, &said));
    said["revocations"] = json!({ users[2].1.key.public_key(): now() });
    place.write("revoked.jwt", &operator.account(&account, &said));
    let mut service = callout::serving(Nats::of(&server, &service));
    let answering = std::thread::spawn(move || {
        for _ in 0..2 {
            let message = service.message();
            let question = claims_of(&String::from_utf8_lossy(&message.payload));
            let is_right = question["nats"]["connect_opts"]["pass"] == "right";
            let said = json!({ "error": if is_right { "" } else { "no" } });
            service.publish(
                &message.reply,
                callout::answer(&question, [&auth; 2], &json!({ "name": "Ann" }), &said),
            );
        }
    });
    flows(&server.nats, &place, &|| {
        place.write("brief.creds", &Creds::new(&account, &json!({ "exp": now() + 6 })).file());
    });
    answering.join().expect("it was asked twice");
}

fn run(program: Command, script: &str) {
    stage(|address, place, issue_brief| {
        let script = format!("{}/identity/{script}", env!("CARGO_MANIFEST_DIR"));
        let mut command = place.within(program);
        command.args([&script, address]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("it starts");
        // The script prints a line once it has loaded its libraries, and continues when its input ends.
        BufReader::new(child.stdout.as_mut().expect("a pipe")).skip_until(b'\n').expect("a line");
        issue_brief();
        let output = child.wait_with_output().expect("it runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    });
}

#[needs(python)]
#[test]
fn nats_py() {
    run(ringbolt_testkit::python(), "flows.py");
}

#[needs(node)]
#[test]
fn nats_js() {
    run(ringbolt_testkit::node(), "flows.cjs");
}

#[test]
fn async_nats() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    stage(|address, place, issue_brief| {
        issue_brief();
        runtime.block_on(async {
            let connect = async |name: &str| {
                let (tell, ended) = tokio::sync::mpsc::unbounded_channel();
                let options = ConnectOptions::with_credentials(&place.read(&format!("{name}.creds")))
                    .expect("credentials");
                let options = options.event_callback(move |event| {
                    let _may_be_over = (event == Event::Disconnected).then(|| tell.send(()));
                    async {}
                });
                options.connect(address).await.map(|client| (client, ended))
            };
            let ((_brief, mut expired), (sys, _)) =
                (connect("brief").await.expect("in"), connect("sys").await.expect("in"));
            assert!(connect("new").await.is_err());
            for (name, update) in [("old", "rotated.jwt"), ("new", "revoked.jwt")] {
                let (_client, mut ended) = connect(name).await.expect("in");
                sys.publish("$SYS.REQ.CLAIMS.UPDATE", place.read(update).into()).await.expect("it is sent");
                tokio::time::timeout(Duration::from_secs(1), ended.recv())
                    .await
                    .expect("it is closed within a second");
                assert!(connect(name).await.is_err());
            }
            for word in ["right", "wrong"] {
                let options = ConnectOptions::with_user_and_password("ann".to_owned(), word.to_owned());
                assert_eq!(options.connect(address).await.is_ok(), word == "right");
            }
            tokio::time::timeout(Duration::from_secs(9), expired.recv()).await.expect("it expires");
        });
    });
}
