//! The system account: what nats-surveyor and the nats command ask, events, and what other accounts may not.

use super::advisories::Realm;
use super::mint::Creds;
use super::native::named;
use super::wire::{Nats, Place, serve};
use crate::harness::cluster::Kind;
use crate::harness::native::{Got, publish_frame, publish_frame_with};
use ringbolt_needs::on_both_servers;
use ringbolt_protocol::command::SubjectRef;
use ringbolt_protocol::native::batch::BatchWriter;
use serde_json::{Value, json};

pub const FILE: &str = "server_tags: [edge], system_account: SYS, accounts {
    SYS { users: [{user: sys, pass: sys}] }
    A { users: [{user: ann, pass: ann}, {user: bob, pass: bob, permissions: { publish: { deny: secret } }}] }
}";

/// What nats-server says and ringbolt does not: see docs/reference/nats-compatibility.md.
const ABSENT: &[&str] = &[
    "disk_io_wait_stats",
    "feature_flags",
    "git_commit",
    "sublist_stats",
    "imports",
    "system_account",
    "tags",
];

/// Members of theirs that ours lacks, or has of another type.
fn lacking(ours: &Value, theirs: &Value, at: &str) -> Vec<String> {
    match theirs {
        Value::Null => Vec::new(),
        _ if std::mem::discriminant(ours) != std::mem::discriminant(theirs) => vec![at.to_owned()],
        Value::Object(members) => {
            let members = members.iter().filter(|(name, _)| !ABSENT.contains(&name.as_str()));
            members.flat_map(|(name, member)| lacking(&ours[name], member, &format!("{at}/{name}"))).collect()
        }
        Value::Array(_) => lacking(&ours[0], &theirs[0], at),
        _ => Vec::new(),
    }
}

#[on_both_servers]
fn surveyor_and_the_nats_command_are_answered_with_the_fields_of_nats_server(kind: Kind) {
    const ASKED: &str = r#"SERVER.PING SERVER.PING={"tags":["edge"]} SERVER.PING.STATSZ SERVER.@.STATSZ
        SERVER.PING.IDZ SERVER.@.VARZ SERVER.PING.CONNZ={"auth":true,"acc":"A","subscriptions":true,"state":2}
        SERVER.PING.SUBSZ SERVER.PING.HEALTHZ SERVER.PING.JSZ={"accounts":true,"streams":true}
        SERVER.PING.GATEWAYZ={"accounts":true} SERVER.PING.RAFTZ SERVER.PING.ROUTEZ SERVER.PING.LEAFZ
        SERVER.PING.ACCOUNTZ ACCOUNT.PING.STATZ={"include_unused":true} ACCOUNT.A.STATZ ACCOUNT.A.CONNS
        ACCOUNT.A.CONNZ ACCOUNT.A.INFO ACCOUNT.Z.INFO ACCOUNT.A.JSZ USER.INFO SERVER.PING.CONNZ={
        SERVER.PING.CONNZ={"sort":"x"} SERVER.@.KICK={"cid":999} SERVER.@.RELOAD"#;
    let transcript = |(server, _): &(_, Place)| -> Value {
        let (mut sys, mut all) = (Nats::named(server, "sys"), json!({}));
        sys.ask("SUB $SYS.ACCOUNT.A.* 1\r\nSUB $SYS.SERVER.*.CLIENT.AUTH.ERR 2\r\n");
        drop(Nats::named(server, "ann"));
        (all["connect"], all["disconnect"]) = (sys.message().json(), sys.message().json());
        Nats::knock(1, server, |_| json!({ "user": "ann" })).ask("");
        all["refused"] = sys.message().json();
        sys.ask("UNSUB 1\r\n");
        let mut bob = Nats::named(server, "bob");
        all["own"] = bob.request("$SYS.REQ.USER.INFO", "").json();
        for asked in ASKED.split_whitespace() {
            let (subject, options) = asked.split_once('=').unwrap_or((asked, ""));
            let subject =
                format!("$SYS.REQ.{}", subject.replace('@', sys.info["server_id"].as_str().expect("an id")));
            all[asked] = sys.request(&subject, options).json();
        }
        assert_eq!(
            [&all["refused"]["reason"], &all["connect"]["client"]["user"]],
            ["Authentication Failure", "ann"]
        );
        assert_eq!(all["ACCOUNT.A.CONNS"]["conns"], 1);
        sys.say("SUB $SYS.SERVER.*.STATSZ 3\r\n");
        all["heartbeat"] = sys.message().json();
        all
    };
    let ours = transcript(&serve(Kind::Ringbolt(1), FILE));
    if kind == Kind::Nats {
        assert_eq!(lacking(&ours, &transcript(&serve(kind, FILE)), ""), [""; 0]);
    }
}

#[on_both_servers]
fn a_client_is_asked_to_leave_and_kicked_by_its_number(kind: Kind) {
    let (server, _place) = serve(kind, FILE);
    let [mut sys, mut ann] = ["sys", "ann"].map(|name| Nats::named(&server, name));
    let (id, options) = (
        sys.info["server_id"].as_str().expect("an id").to_owned(),
        json!({ "cid": ann.info["client_id"] }).to_string(),
    );
    ann.publish(&format!("$SYS.REQ.SERVER.{id}.KICK r"), &options);
    sys.request(&format!("$SYS.REQ.SERVER.{id}.LDM"), &options);
    assert_eq!((ann.ask(""), &ann.info["ldm"]), (String::new(), &json!(true)));
    sys.request(&format!("$SYS.REQ.SERVER.{id}.KICK"), &options);
    assert_eq!(ann.rest(), "END\n");
}

#[test]
fn an_account_is_told_of_itself_alone_also_through_an_import_and_asks_little_at_once() {
    let (mut realm, account) = (Realm::new(), nkeys::KeyPair::new_account());
    let (key, system) = (account.public_key(), realm.operator.system.public_key());
    let import = |account: &str, subject: &str, local: &str| {
        let kind = "service";
        json!({ "type": kind, "account": account, "subject": subject, "local_subject": local })
    };
    let mut imports = vec![import(&system, &format!("$SYS.REQ.ACCOUNT.{key}.*"), "own.*")];
    for between in [(); 6].map(|()| nkeys::KeyPair::new_account()) {
        let its_key = between.public_key();
        let asks = import(&system, &format!("$SYS.REQ.ACCOUNT.{its_key}.CONNZ"), "asks");
        let export = json!({ "type": "service", "subject": "asks" });
        assert!(realm.push(&between, &json!({ "imports": [asks], "exports": [export] })));
        imports.push(import(&its_key, "asks", "many"));
    }
    assert!(realm.push(&account, &json!({ "imports": imports })));
    let mut client = Nats::of(&realm.server, &Creds::plain(&account));
    let creds = Creds::plain(&account);
    let proof = ringbolt_protocol::native::control::Proof { jwt: &creds.jwt, ..Default::default() };
    let (mut native, mut batch) =
        (super::native::login(&realm.server, proof, Some(&creds.key)).expect("it is let in"), Vec::new());
    let writer =
        BatchWriter::publish(&mut batch, Default::default(), 0, 0, SubjectRef::Literal(b"own.CONNZ"));
    (0..1000).for_each(|_| writer.message_head(0, &mut batch));
    writer.finish(&mut batch);
    native.write(&batch);
    native.barrier();
    // A batch waits for each answer; of what one message becomes, four are taken.
    native.publish("many", b"");
    native.barrier();
    realm.server.await_metric("ringbolt_system_requests_total", |count| count > 1006.0);
    realm.server.await_metric("ringbolt_system_requests_dropped_total", |count| count == 2.0);
    let options = json!({ "acc": system, "account": system, "accounts": [system], "auth": true }).to_string();
    for subject in [
        "$SYS.REQ.SERVER.PING.CONNZ",
        "$SYS.REQ.ACCOUNT.PING.CONNZ",
        "$SYS.REQ.ACCOUNT.PING.STATZ",
        "own.CONNZ",
        "own.SUBSZ",
        "own.INFO",
    ] {
        let told = client.request(subject, &options).json().to_string();
        assert!(told.contains(&key) && !told.contains(&system), "{subject}: {told}");
    }
}

#[test]
fn advisories_2026_15_and_20_the_server_answers_nowhere_that_who_asks_may_not_publish() {
    let place = Place::with(FILE);
    let server = place.start("--shards 1");
    let [mut ann, mut bob] = ["ann", "bob"].map(|name| Nats::named(&server, name));
    ann.ask("SUB * 1\r\n");
    assert_eq!(bob.ask("PUB $SYS.REQ.USER.INFO secret 0\r\n\r\nPUB $SYS.REQ.USER.INFO open 0\r\n\r\n"), "");
    assert_eq!(ann.message().subject, "open");
}

#[test]
fn advisories_2026_08_and_09_no_client_of_either_dialect_speaks_as_the_server() {
    let place = Place::with(FILE);
    let server = place.start("");
    let (mut nats, mut native) = (Nats::named(&server, "sys"), named(&server, "sys"));
    for subject in [
        "$SYS.ACCOUNT.A.CONNECT",
        "$SYS.SERVER.a.STATSZ",
        "$SYS.AUDIT.a",
        "$SYS.REQ.USER.AUTH",
        "$EVENTS.a",
        "$DLQ.a",
    ] {
        assert_eq!(
            nats.ask(&format!("PUB {subject} 0\r\n\r\nPUB a {subject} 0\r\n\r\n"))
                .matches("Violation")
                .count(),
            2
        );
        for frame in [publish_frame(subject, None, 0, b""), publish_frame("a", Some(subject), 0, b"")] {
            native.write(&frame);
            let code = ringbolt_protocol::native::control::RefusalCode::InvalidSubject;
            native.expect(&Got::Refused { code, correlation_id: 0 });
        }
    }
    let lines = "Nats-Request-Info: 1\r\nA: b\r\nnats-request-INFO: 2\r\nRingbolt-Reply: 3\r\n";
    nats.ask("SUB a 1\r\n");
    nats.say(format!("HPUB a {0} {0}\r\nNATS/1.0\r\n{lines}\r\n\r\n", lines.len() + 12));
    native.write(&publish_frame_with(lines, "a", None, b""));
    assert_eq!(
        [(); 2].map(|()| nats.message().headers.replace("Ringbolt-Correlation-Id: 1\r\n", "")),
        ["NATS/1.0\r\nA: b\r\n\r\n"; 2]
    );
}
