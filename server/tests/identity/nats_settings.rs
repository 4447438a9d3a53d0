//! ringbolt's own settings in `nats` mode.

use super::input_files::{USERS, assert_refused, start_as_nats};
use super::wire::{Nats, Place, REFUSED, both};
use crate::exposure::peers::{ask, from};
use crate::harness::server::await_some;
use ringbolt_server::config::nats::{Surroundings, flags, sources};
use ringbolt_server::config::settings::SETTINGS;
use serde_json::json;
use std::path::Path;

struct Given {
    file: String,
    variable: String,
}

impl Surroundings for Given {
    fn file(&self, _: &Path) -> std::io::Result<String> {
        Ok(self.file.clone())
    }

    fn variable(&self, name: &str) -> Option<String> {
        (name == self.variable).then(|| "environment".to_owned())
    }
}

#[test]
fn every_setting_is_reachable_by_flag_then_file_then_environment() {
    for setting in SETTINGS {
        let flag = if setting.key == "log" { "log_filter" } else { setting.key };
        let given =
            Given { file: format!("ringbolt {{ {}: file }}", setting.key), variable: setting.environment() };
        for (line, expected) in [
            (String::new(), "environment"),
            ("-c conf".to_owned(), "file"),
            (format!("-c conf -{flag} flag"), "flag"),
            (format!("-c conf --{}=flag", flag.replace('_', "-")), "flag"),
        ] {
            let parsed = flags::parse(line.split_whitespace().map(str::to_owned)).expect("known flags");
            let (sources, _, errors) = sources(&parsed, &given);
            assert_eq!((sources.value(setting.key), errors), (Some(expected), Vec::new()), "{flag}: {line}");
        }
        assert!(flags::help().contains(&format!(" -{flag}")), "{flag}");
    }
}

#[test]
fn the_ringbolt_block_is_checked_and_reloaded() {
    let place = Place::with("ringbolt { payload_bytes_max: 2KiB, core_dumps: true }\nmax_payload: 99");
    let server = start_as_nats(&place, "-memory_bytes_max 1Gi");
    let limit = || Nats::knock(1, &server, |_| json!({})).info["max_payload"].clone();
    assert_eq!(limit(), 2048);
    place.write("conf", "ringbolt { payload_bytes_max: 1KiB }");
    server.signal("HUP");
    await_some("the new limit", || (limit() == 1024).then_some(()));
    place.write("conf", "ringbolt { memory_byte_max: 1GiB }");
    assert_refused(&place, "nats -t -c conf", "did you mean memory_bytes_max?");
    assert_refused(&place, "nats -t -memory_bytes_max lots", "'lots' is not a size");
}

#[test]
fn security_settings_take_effect_in_nats_mode() {
    let place = Place::with("ringbolt { access_file: users }");
    place.write("users", USERS);
    let server = start_as_nats(&place, "");
    Nats::named(&server, "a");
    assert_eq!(Nats::knock(1, &server, |_| json!({})).ask(""), REFUSED);
    assert_refused(&place, "nats -t -c conf -auth token", "conflicts with");
    assert_refused(&place, "nats -t -open no", "open to anyone");
    place.must("nats -t -open no -c conf");
}

#[test]
fn an_unknown_host_name_is_told_the_setting_that_allows_it() {
    let place = Place::with("ringbolt { admin_hosts: [nats.dev, '*.svc'] }");
    let server = start_as_nats(&place, "");
    let get =
        |host| ask(&mut from(1, &server.admin), format!("GET /jsz HTTP/1.0\r\nHost: {host}\r\n\r\n"), "");
    assert!(["nats.dev:8222", "nats.prod.svc"].into_iter().all(|host| get(host).starts_with("HTTP/1.1 200")));
    let reply = get("nats.prod");
    assert!(["421", "'nats.prod'", "admin_hosts"].iter().all(|part| reply.contains(part)), "{reply}");
}

#[test]
fn clients_can_ask_about_themselves_without_a_system_account() {
    let accounts = "accounts { A { users: [{user: a, pass: a}] } }";
    for (conf, account) in
        [("debug: false", Some("$G")), (accounts, Some("A")), ("no_system_account: true", None)]
    {
        for (server, _place) in both(conf) {
            let options = json!({ "user": "a", "pass": "a", "headers": true, "no_responders": true });
            let mut client = Nats::knock(1, &server, |_| options);
            let subjects = ["USER.INFO", "ACCOUNT.PING.CONNZ", "SERVER.PING.CONNZ", "SERVER.PING.VARZ"];
            let replies = subjects.map(|subject| client.request(&format!("$SYS.REQ.{subject}"), ""));
            let is_on = account.is_some();
            let answered = replies.each_ref().map(|reply| !reply.headers.contains("503"));
            assert_eq!(answered, [is_on, is_on, is_on, false], "{conf}: {}", client.info);
            if let Some(account) = account {
                assert_eq!(replies[0].json()["data"]["account"], account);
                assert_eq!(replies[1].json()["data"]["num_connections"], 1);
            }
        }
    }
}
