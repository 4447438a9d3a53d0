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

#[test]
fn a_schedule_stops_when_its_author_is_revoked() {
    let (operator, account) = (Operator::new(), KeyPair::new_account());
    let limits =
        json!({ "subs": -1, "conn": -1, "payload": -1, "disk_storage": -1, "streams": -1, "consumer": -1 });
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
