//! ringbolt's own settings in `nats` mode.

use super::input_files::{USERS, assert_refused, start_as_nats};
use super::wire::{Nats, Place, REFUSED, serve};
use crate::exposure::peers::{ask, from};
use crate::harness::cluster::Kind;
use crate::harness::server::await_some;
use ringbolt_needs::on_both_servers;
use ringbolt_server::config::nats::{Surroundings, flags, sources};
use ringbolt_server::config::settings::SETTINGS;
use serde_json::json;
use std::path::Path;

struct Given {
    file: String,
    /// `NAME=value`.
    variable: String,
}

impl Surroundings for Given {
    fn file(&self, _: &Path) -> std::io::Result<String> {
        Ok(self.file.clone())
    }

    fn variable(&self, name: &str) -> Option<String> {
        self.variable.strip_prefix(&format!("{name}=")).map(str::to_owned)
    }
}

#[test]
fn every_setting_is_reachable_by_flag_then_file_then_environment() {
    for setting in SETTINGS {
        let flag = if setting.key == "log" { "log_filter" } else { setting.key };
        let given = Given {
            file: format!("ringbolt {{ {}: file }}", setting.key),
            variable: setting.environment() + "=environment",
        };
        for (line, expected) in [
            (String::new(), "environment"),
            ("-c conf".to_owned(), "file"),
            (format!("-c conf -{flag} flag"), "flag"),
            (format!("-c conf --{}=flag", flag.replace('_', "-")), "flag"),
        ] {
            let parsed = flags::parse(line.split_whitespace().map(str::to_owned)).expect("known flags");
            let (sources, _, errors) = sources(&parsed, &given);
            // `-cluster` is also a flag of nats-server, and takes a URL with a default port.
            let expected = if (flag, expected) == ("cluster", "flag") { "flag:6222" } else { expected };
            assert_eq!((sources.value(setting.key), errors), (Some(expected), Vec::new()), "{flag}: {line}");
        }
        assert!(flags::help().contains(&format!(" -{flag}")), "{flag}");
    }
}

#[test]
fn mixing_both_kinds_of_settings_keeps_the_store_the_host_and_tls() {
    for (variable, file, line, key, expected) in [
        ("RINGBOLT_STREAMS_DIRECTORY=/data", "", "-js", "streams_directory", "/data"),
        ("RINGBOLT_STREAMS_DIRECTORY=/data", "jetstream {}", "", "streams_directory", "/data"),
        ("", "ringbolt { streams_directory: a }", "-js", "streams_directory", "a"),
        ("", "ringbolt { streams_directory: a }", "-js -sd b", "streams_directory", "b/jetstream"),
        ("", "ringbolt { nats: '0.0.0.0:5' }", "-a 127.0.0.1", "nats", "127.0.0.1:5"),
        ("", "ringbolt { nats: '[::1]:5' }", "-p 6", "nats", "[::1]:6"),
        ("RINGBOLT_NATS=127.0.0.1:5", "port: 6", "", "nats", "127.0.0.1:6"),
        ("RINGBOLT_NATS=127.0.0.1:5", "", "-m 7", "admin", "127.0.0.1:7"),
        ("", "ringbolt { admin: '127.0.0.1:5' }", "-m 7", "admin", "127.0.0.1:7"),
        ("", "ringbolt { log: warn }", "-D", "log", "debug"),
        ("", "", "--websocket 127.0.0.1:5", "tls_websocket", "required"),
        ("", "websocket { port: 5, no_tls: true }", "", "tls_websocket", "off"),
    ] {
        let parsed = flags::parse(format!("-c conf {line}").split_whitespace().map(str::to_owned));
        let given = Given { file: file.to_owned(), variable: variable.to_owned() };
        let (sources, _, errors) = sources(&parsed.expect("known flags"), &given);
        assert_eq!((sources.value(key), errors), (Some(expected), Vec::new()), "{variable} {file} {line}");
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

#[on_both_servers]
fn clients_can_ask_about_themselves_without_a_system_account(kind: Kind) {
    let accounts = "accounts { A { users: [{user: a, pass: a}] } }";
    for (conf, account) in
        [("debug: false", Some("$G")), (accounts, Some("A")), ("no_system_account: true", None)]
    {
        let (server, _place) = serve(kind, conf);
        let options = json!({ "user": "a", "pass": "a", "headers": true, "no_responders": true });
        let mut client = Nats::knock(1, &server, |_| options);
        let subjects = ["USER.INFO", "ACCOUNT.PING.CONNZ", "SERVER.PING.CONNZ", "SERVER.PING.VARZ"];
        let replies = subjects.map(|subject| client.request(&format!("$SYS.REQ.{subject}"), ""));
        let is_on = account.is_some();
        // ringbolt lists other clients only where a system account is configured.
        let lists_others = is_on && !client.info.to_string().contains("ringbolt");
        let answered = replies.each_ref().map(|reply| !reply.headers.contains("503"));
        assert_eq!(answered, [is_on, lists_others, lists_others, false], "{conf}: {}", client.info);
        if let Some(account) = account {
            assert_eq!(replies[0].json()["data"]["account"], account);
        }
    }
}
