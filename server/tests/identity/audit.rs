//! The audit log, who may do what at the admin address, and that no secret is found anywhere.

use super::callout;
use super::mint::{Creds, Operator};
use super::native::{login, password};
use super::system::FILE;
use super::wire::{Nats, Place, TOKEN, admin, admin_by, reload};
use crate::exposure::peers::{Authority, from};
use crate::harness::server::{Server, await_some};
use nkeys::KeyPair;
use ringbolt_protocol::native::control::Proof;
use serde_json::{Value, json};

pub const AUDITED: &str = "--audit-file audit --audit-key-file key";

pub fn audited(conf: &str) -> Place {
    let place = Place::with(conf);
    place.must("keys new audit key");
    place.write("first", &place.read("key"));
    place
}

pub fn stop(mut server: Server) {
    server.signal("TERM");
    assert!(server.await_exit().success());
}

fn events(place: &Place) -> Vec<(String, Value)> {
    let event = |line: Value| {
        (line["type"].as_str().expect("a type").replace("dev.ringbolt.audit.", ""), line["data"].clone())
    };
    place.read("audit").lines().map(|line| event(line.parse().expect("JSON"))).collect()
}

#[test]
fn the_log_says_who_did_what_and_why_and_the_system_account_hears_it() {
    let place = audited(FILE);
    let server = place.start(&format!("{AUDITED} --shards 1"));
    let mut sys = Nats::named(&server, "sys");
    sys.ask("SUB $SYS.AUDIT.AUTH.FAILED 1\r\n");
    for user in ["ann", "ann", "ann", "e\"\n}ve"] {
        Nats::knock(1, &server, |_| json!({ "user": user })).ask("");
    }
    let mut bob = Nats::named(&server, "bob");
    bob.ask("PUB secret 0\r\n\r\n");
    reload(&server);
    let heard = String::from_utf8(sys.message().payload).expect("text");
    drop((sys, bob));
    stop(server);
    assert!(place.read("audit").contains(&heard));
    let (kinds, data): (Vec<String>, Vec<Value>) = events(&place).into_iter().unzip();
    let all =
        "server.start auth.ok auth.failed auth.failed auth.ok access.denied server.reload admin.request";
    assert_eq!(kinds.join(" "), format!("{all} auth.failed checkpoint"));
    assert_eq!(
        [&data[2]["why"], &data[3]["why"], &data[3]["user"]],
        ["wrong password, token or signature", "no such user", "e\"\n}ve"]
    );
    assert_eq!([&data[5]["user"], &data[5]["subject"], &data[5]["address"]], ["bob", "secret", "127.0.0.1"]);
    assert_eq!(data[8]["count"], 2);
}

#[test]
fn who_logs_in_again_and_again_waits_and_crowds_out_no_event() {
    let place = audited(FILE);
    let server = place.start(AUDITED);
    let mut ann = Nats::named(&server, "ann");
    ann.say("CONNECT {}\r\n".repeat(5000));
    server.await_metric("ringbolt_publishers_paused", |count| count == 1.0);
    server.await_metric("ringbolt_logins_total", |count| count < 1000.0);
}

#[test]
fn pushes_are_recorded_with_who_made_them_and_files_that_went_are_missed() {
    let (operator, account) = (Operator::new(), KeyPair::new_account());
    let place = audited(&operator.file(&json!({}), super::wire::FULL, &[]));
    let (server, creds) = (place.start(AUDITED), operator.administrator());
    let mut sys = Nats::of(&server, &creds);
    assert!(sys.push(&operator.account(&account, &json!({}))));
    let (_, data) =
        await_some("a line", || events(&place).into_iter().find(|(kind, _)| kind == "admin.request"));
    assert!(data["user"] == creds.key.public_key() && data["about"] == account.public_key(), "{data}");
    std::fs::remove_dir_all(place.0.path().join("jwts")).expect("it goes");
    std::fs::remove_file(place.0.path().join("audit")).expect("it goes");
    reload(&server);
    await_some("a complaint", || place.read("log").contains("file was deleted").then_some(()));
    assert_eq!(sys.ask(""), "", "what is in force stays");
}

#[test]
fn verify_finds_every_changed_removed_and_inserted_line_and_every_cut() {
    let place = audited(FILE);
    let server = place.start(AUDITED);
    Nats::named(&server, "ann");
    std::fs::rename(place.0.path().join("audit"), place.0.path().join("old")).expect("renames");
    server.signal("USR1");
    await_some("a new file", || place.0.path().join("audit").exists().then_some(()));
    Nats::named(&server, "bob");
    stop(server);
    stop(place.start(AUDITED));
    assert!(place.must("audit verify --key first old audit").starts_with("7 lines verified"));
    assert!(
        !place.run("audit verify --key first audit").0
            && place.run("audit verify --key first --part audit").0
    );
    assert!(
        !place.run("audit verify --key key --part audit").0,
        "the key that the server has left vouches for none"
    );
    let whole = place.read("old") + &place.read("audit");
    let lines: Vec<&str> = whole.split_inclusive('\n').collect();
    place.write("kept", lines[6]);
    let finds = |parts: &[&[&str]], flags: &str, words: &str| {
        place.write("edited", &parts.concat().concat());
        let (is_whole, said) = place.run(&format!("audit verify --key first {flags} edited"));
        assert!(!is_whole && said.contains(words), "{words}: {said}");
    };
    for (at, line) in lines.iter().enumerate() {
        let (before, after, changed) = (&lines[..at], &lines[at + 1..], line.replacen('2', "1", 1));
        finds(&[before, &[&changed], after], "", &format!("edited:{}: the line was changed", at + 1));
        finds(&[before, &[line, line], after], "", &format!("edited:{}: the line was inserted", at + 2));
        finds(&[before, &[&changed, line], after], "", "inserted");
        finds(&[before, after], "", if after.is_empty() { "truncated" } else { "missing" });
        // Cut right behind an earlier stop, a log is whole in itself.
        finds(
            &[before],
            if at == 5 { "--checkpoints kept" } else { "" },
            if at == 0 { "no line could be verified" } else { "truncated" },
        );
    }
    // Who has broken in has the key of now, cuts the tail, and goes on.
    place.write("audit", &lines[..5].concat());
    stop(place.start(AUDITED));
    finds(&[&[&place.read("audit")]], "", "missing");
}

#[test]
fn while_the_log_cannot_be_written_connections_are_refused_or_events_counted() {
    for policy in ["count", "refuse"] {
        let place = audited(FILE);
        let server = place.start(&format!("{AUDITED} --audit-full {policy}"));
        await_some("its first line", || place.read("audit").contains("start").then_some(()));
        let obstacle = place.0.path().join("key.partial");
        std::fs::create_dir(&obstacle).expect("a folder");
        server.signal("USR1");
        await_some("a complaint", || place.read("log").contains("being lost").then_some(()));
        let admits =
            || Nats::knock(1, &server, |_| json!({ "user": "ann", "pass": "ann" })).admitted().is_ok();
        assert_eq!(admits(), policy == "count");
        std::fs::remove_dir(&obstacle).expect("it goes");
        await_some("word of it", || (place.read("audit").contains("audit.lost") && admits()).then_some(()));
        stop(server);
        assert!(
            events(&place)
                .contains(&("audit.lost".to_owned(), json!({ "count": u8::from(policy == "count") })))
        );
        place.must("audit verify --key first audit");
    }
}

#[test]
fn readers_read_and_only_operators_change_by_token_and_by_certificate() {
    let (files, place) = (Authority::new(), Place::with(FILE));
    place.must("keys new token reader");
    let flags =
        "--admin-reader-token-file reader --tls-admin required --admin-operators ann --admin-readers bob";
    let server = place.start(&format!("{} {flags} --tls-native off", files.flags()));
    let status = |name, request: &str, token: &str| {
        admin_by(&mut files.secure(from(1, &server.admin), name, "localhost"), request, token)
    };
    for (name, token, wanted) in [
        ("localhost", "", "401"),
        ("localhost", &place.read("reader"), "403"),
        ("bob", "", "403"),
        ("localhost", TOKEN, "200"),
        ("ann", "", "200"),
    ] {
        let mut client = super::native::named(&server, "ann");
        let page = status("bob", "GET /connz?sort=uptime", "");
        let page: Value = page[page.find('{').expect("JSON")..].parse().expect("JSON");
        assert_eq!(&status(name, "GET /connz", token)[..3], if wanted == "401" { "401" } else { "200" });
        let kick = format!("POST /kick?cid={}", page["connections"][0]["cid"]);
        for request in ["POST /reload", "POST /dead-letters/purge?all=1", "GET /dead-letters", &kick] {
            assert_eq!(&status(name, request, token)[..3], wanted, "{name} {request}");
        }
        let kicked =
            crate::harness::native::Got::Closed(ringbolt_protocol::native::control::CloseCode::Kicked);
        if wanted == "200" {
            client.expect(&kicked);
        } else {
            client.barrier();
        }
    }
}

/// Has clients log in to a server that traces, records and audits, and looks for their secrets in all that it
/// says.
fn scan(conf: &str, log_in: impl FnOnce(&Server) -> (Nats, Vec<String>)) {
    let place = audited(conf);
    let server =
        place.start(&format!("{AUDITED} --log debug,clients=trace --capture-directory . --shards 1"));
    let (mut sys, mut secrets) = log_in(&server);
    secrets
        .extend(["pl4nted".to_owned(), place.read("first").split('"').nth(7).expect("the key").to_owned()]);
    let pages = [
        "varz",
        "connz?auth=1&state=all&subs=detail",
        "subsz?subs=1",
        "accountz",
        "accstatz",
        "metrics",
        "dead-letters",
    ];
    let mut seen = pages.map(|page| admin(&server, &format!("GET /{page}"), TOKEN)).to_vec();
    // The trace has what it is sent: events, lines of the audit log, and these answers.
    for subject in ["SERVER.PING.CONNZ", "SERVER.PING.VARZ", "USER.INFO"] {
        sys.publish(&format!("$SYS.REQ.{subject} $r"), r#"{"auth":true,"state":2}"#);
    }
    assert!(sys.ask("").matches("MSG $").count() > 6);
    drop(sys);
    stop(server);
    seen.extend(["log", "audit", "key", "shard-0.ringbolt-capture"].map(|name| place.read(name)));
    for (text, secret) in seen.iter().flat_map(|text| secrets.iter().map(move |secret| (text, secret))) {
        assert!(text.len() > 80 && !text.contains(secret), "{secret} in {text}");
    }
    place.must("replay shard-0.ringbolt-capture");
}

#[test]
fn cve_2026_33216_no_password_or_token_is_on_a_page_or_in_a_log_an_event_or_a_capture() {
    let users = FILE.replace("pass: ann", "pass: pl4nted");
    scan(&users, |server| {
        let mut sys = Nats::named(server, "sys");
        sys.ask("SUB > 1\r\n");
        for word in ["pl4nted", "pl4nted too"] {
            Nats::knock(
                1,
                server,
                |_| json!({ "user": "ann", "pass": word, "auth_token": word, "jwt": word }),
            )
            .ask("");
            assert_eq!(
                login(server, Proof { token: word, ..password("ann", word) }, None).is_some(),
                word == "pl4nted"
            );
        }
        (sys, Vec::new())
    });
}

#[test]
fn no_bearer_jwt_is() {
    let operator = Operator::new();
    scan(&operator.file(&json!({}), "MEMORY", &[]), |server| {
        let mut sys = Nats::administrator(server, &operator);
        sys.ask("SUB > 1\r\n");
        let signatures = [0, 1].map(|expiry| {
            let creds = Creds::new(&operator.system, &json!({ "bearer_token": true, "exp": expiry }));
            assert_eq!(
                Nats::with(server, &creds).is_ok(),
                login(server, Proof { jwt: &creds.jwt, ..Proof::default() }, None).is_some()
            );
            creds.jwt[creds.jwt.len() - 40..].to_owned()
        });
        (sys, signatures.to_vec())
    });
}

#[test]
fn nor_what_a_callout_is_asked() {
    let issuer = &KeyPair::new_account();
    scan(&callout::file(issuer, ""), |server| {
        let (mut service, options) =
            (callout::serving(Nats::named(server, "auth")), json!({ "pass": "pl4nted".repeat(9) }));
        let mut by = |said| {
            callout::login(server, &mut service, &options, |question| {
                callout::answer(question, [issuer; 2], &json!({ "aud": "SYS" }), &said)
            })
        };
        let mut sys = by(json!({})).expect("it is let in");
        sys.ask("SUB > 1\r\n");
        assert!(by(json!({ "error": options["pass"] })).is_err() && by(json!({})).is_ok());
        (sys, vec![super::mint::base64("pl4nted".repeat(3))])
    });
}

#[test]
fn a_seed_that_is_sent_as_a_name_is_in_no_event_page_or_line() {
    let (place, seed) = (audited(FILE), KeyPair::new_user().seed().expect("a seed"));
    let server = place.start(AUDITED);
    let mut sys = Nats::named(&server, "sys");
    sys.ask("SUB $SYS.SERVER.*.CLIENT.AUTH.ERR 1\r\n");
    Nats::knock(1, &server, |_| json!({ "nkey": seed })).ask("");
    let (event, page) = (sys.message().json(), admin(&server, "GET /connz?auth=1&state=closed", TOKEN));
    drop(sys);
    stop(server);
    for text in [event.to_string(), page, place.read("log"), place.read("audit")] {
        assert!(text.contains("[REDACTED]") && !text.contains(&seed), "{text}");
    }
}
