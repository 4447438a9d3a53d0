//! Keys of nats-server that ask for nothing here, or for what is here by another name.

use super::{Server, command, finished, json, monitored, monitored_with, read_past};
use std::io::Write;
use std::net::TcpStream;

pub(super) fn verdict(text: &str, flags: &[&str]) -> (bool, String) {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let file = folder.path().join("nats.conf");
    std::fs::write(&file, text).expect("writes");
    let arguments = [&["-t", "-c", file.to_str().expect("UTF-8")], flags].concat();
    let (code, _, stderr) = finished(&arguments);
    (code == Some(0), stderr)
}

#[test]
fn what_is_switched_off_is_no_reason_not_to_start() {
    let user = "users: [{user: a, password: a}]";
    for text in [
        "jetstream: disabled",
        "jetstream: false",
        "jetstream { enabled: false, store_dir: \"/data\" }",
        "proxy_protocol: false",
        "ocsp_cache: false",
        "cluster {}",
        "cluster { name: \"one\" }",
        "leafnodes {}",
        "gateway {}",
        "websocket {}",
        "mqtt {}",
        "mappings {}",
        "resolver: MEMORY",
        "https_port: 0",
        &format!("accounts {{ A {{ jetstream: disabled, limits {{}}, mappings {{}}, {user} }} }}"),
        "authorization { users: [{user: a, password: a, allowed_connection_types: [STANDARD, MQTT]}] }",
        "trace_headers: true\nlogtime_utc: true\nno_sublist_cache: true\nmax_closed_clients: 10",
        "no_fast_producer_stall: true\nno_sys_acc: true\nallow_non_tls: true\nno_header_support: true",
        "authorization { timeout: \"-5s\" }",
        "authorization { timeout: \"0s\" }",
        "no_system_account: true",
        "write_timeout: default",
        "write_timeout: retry",
        "write_deadline: \"0s\"",
        "max_pending: 1MB",
        "max_payload: 16KB\nmax_pending: 32KB",
        "server_name: \"\"\nclient_advertise: \"\"\nlog_file: \"\"\npid_file: \"\"\nports_file_dir: \"\"",
        "max_payload: 64MB",
        "max_control_line: 64KB",
        "max_connections: -1\nmax_subs: 0\nping_max: 0",
    ] {
        let (is_valid, words) = verdict(text, &[]);
        assert!(is_valid, "{text}: {words}");
    }
}

#[test]
fn what_is_wrong_is_said_in_the_words_that_were_written() {
    for (text, flags, expected) in [
        ("\nmax_pending: 70000", &[][..], "ringbolt-server: max_pending: must fit the largest payload"),
        ("\nmax_pending: 70000", &[], "nats.conf:2)"),
        ("host: 0.0.0.0\nport: 70000", &[], "nats.conf:2)"),
        ("port: 4222\nhost: \"a b\"", &[], "nats.conf:2)"),
        ("port: 70000", &[], "ringbolt-server: port: '0.0.0.0:70000' is not an address"),
        ("http: 70000", &[], "ringbolt-server: http: '0.0.0.0:70000' is not an address"),
        ("port: 1", &["--user", "", "--pass", "a"], "without authentication"),
        ("", &[], "has no settings"),
        ("", &["-p", "70000"], "ringbolt-server: -p: '0.0.0.0:70000' is not an address"),
    ] {
        let (_, words) = verdict(text, flags);
        assert!(words.contains(expected), "{expected}: {words}");
    }
}

#[test]
fn each_part_that_is_not_served_is_named_and_can_be_let_be() {
    let user = "users: [{user: a, password: a}]";
    for (name, text) in [
        ("cipher", "jetstream { cipher: aes }".to_owned()),
        ("cluster", "cluster { port: 6222 }\njetstream: true".to_owned()),
        ("leafnodes", "leafnodes { remotes: [{url: \"nats://a:7422\", account: A}] }".to_owned()),
        ("tls", "tls {}".to_owned()),
        ("limits", format!("accounts {{ A {{ limits: 1, {user} }} }}")),
        ("mappings", format!("accounts {{ A {{ mappings: 1, {user} }} }}")),
        ("latency", format!("accounts {{ A {{ exports: [{{service: a, latency: b}}], {user} }} }}")),
        ("operator", "operator: \"/a.jwt\"".to_owned()),
        ("resolver", "resolver: URL(http://a/)".to_owned()),
        ("gateway", "gateway { port: 7222 }".to_owned()),
        ("https", "https: 8443".to_owned()),
        ("trusted_keys", "trusted_keys: [OA]".to_owned()),
        ("ocsp", "ocsp: true".to_owned()),
        ("ocsp_cache", "ocsp_cache: true".to_owned()),
        ("proxy_protocol", "proxy_protocol: true".to_owned()),
        ("some_day", "some_day: 1".to_owned()),
    ] {
        let (is_valid, words) = verdict(&text, &[]);
        assert!(!is_valid && words.contains(name), "{text}: {words}");
        let (is_valid, words) = verdict(&text, &["--ignore", name]);
        assert!(is_valid, "{text}: {words}");
    }
}

#[test]
fn the_section_of_websocket_is_read_as_nats_server_does() {
    let all = "listen: \"127.0.0.1:-1\", advertise: \"a:80\", no_tls: true, same_origin: true,
        allowed_origins: [\"https://a\"], handshake_timeout: 2, compression: true, user_cookie: a,
        pass_cookie: b, token_cookie: c, headers { X-A: \"b\" }";
    for (keys, wrong) in [
        (all, ""),
        ("port: 80, no_tls: true, jwt_cookie: a", "jwt_cookie needs an operator"),
        ("port: 80, no_tls: true, no_auth_user: a", "user 'a' is not defined"),
        ("port: 80, tls { cert_file: nowhere, key_file: nowhere }", "nowhere: No such file"),
        ("port: 80", "websocket requires TLS configuration"),
        ("port: 80, no_tls: true, some_day: 1", "unknown field \"some_day\""),
        ("port: 80, no_tls: true, headers { Upgrade: \"a\" }", "Upgrade is a reserved"),
        ("port: 80, no_tls: true, headers { A: \"b\\nc\" }", "A takes text on one line"),
        ("port: 80, no_tls: true, allowed_origins: [\"a\"]", "'a' is not an origin"),
        ("port: 4222, no_tls: true", "is also the nats address"),
        // Without a port nothing of it counts.
        ("compression: true", ""),
    ] {
        let (is_valid, words) = verdict(&format!("websocket {{ {keys} }}"), &[]);
        assert!(is_valid == wrong.is_empty() && words.contains(wrong), "{keys}: {words}");
    }
}

#[test]
fn flags_without_effect_are_accepted() {
    let flags =
        ["--logtime_utc", "-s", "--log_size_limit", "1000", "--max_traced_msg_len", "10", "--profile=0"];
    assert!(command(&["-t"]).args(flags).output().expect("it runs").status.success());
}

#[test]
fn subscriptions_have_no_more_tokens_than_the_file_says() {
    let server = Server::start("max_sub_tokens: 3", &[]);
    let mut stream = TcpStream::connect(&server.address).expect("it accepts");
    stream.write_all(b"SUB a.b.c 1\r\nPING\r\nSUB a.*.c.d 2\r\n").expect("it takes bytes");
    let words = read_past(&mut stream, "tokens'\r\n");
    let refused = "PONG\r\n-ERR 'Permissions Violation for Subscription to \"a.*.c.d\", too many tokens'\r\n";
    assert!(words.ends_with(refused), "{words}");
}

/// The keys that nats-server 2.15.1 knows at the top of a file.
const KEYS: &str = "
    account_resolver accounts accounts_resolver allow_non_tls authorization client_advertise cluster
    connect_error_reports debug default_js_domain default_sentinel disable_sublist_cache
    feature_flags gateway host http http_base_path http_port https https_port jetstream
    lame_duck_duration lame_duck_grace_period leaf leafnodes listen log_file log_max_num
    log_size_limit logfile logfile_max_num logfile_size_limit logtime logtime_utc mappings maps
    max_closed_clients max_conn max_connections max_control_line max_payload max_pending
    max_sub_tokens max_subs max_subscription_tokens max_subscriptions max_traced_msg_len
    monitor_port mqtt net no_auth_user no_fast_producer_stall no_header_support no_sublist_cache
    no_sys_acc no_system no_system_account ocsp ocsp_cache operator operators pid_file pidfile
    ping_interval ping_max port ports_file_dir prof_block_rate prof_port proxies proxy_protocol
    reconnect_error_reports remote_syslog resolver resolver_pinned_accounts resolver_preload
    resolver_tls root root_operator root_operators roots server_metadata server_name server_tags
    store_dir storedir syslog system system_account tls trace trace_headers trace_verbose trusted
    trusted_keys websocket write_deadline write_timeout ws
";

#[test]
fn every_key_of_nats_server_is_known() {
    let text: String = KEYS.split_whitespace().map(|key| format!("{key}: {{x: 1}}\n")).collect();
    let (_, words) = verdict(&text, &[]);
    let unknown = KEYS.split_whitespace().filter(|key| words.contains(&format!("unknown field \"{key}\"")));
    assert_eq!(unknown.collect::<Vec<_>>(), Vec::<&str>::new());
    for key in ["some_key", "SOME_KEY"] {
        assert!(verdict(&format!("{key}: 1"), &[]).1.contains(&format!("unknown field \"{key}\"")));
    }
}

#[test]
fn what_stands_in_a_comment_may_be_no_text() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let file = folder.path().join("nats.conf");
    std::fs::write(&file, b"# r\xe9seau\nmax_payload: 7777\nping_interval: \"-1s\"\n").expect("writes");
    let (code, _, stderr) = finished(&["-t", "-c", file.to_str().expect("UTF-8")]);
    assert_eq!(code, Some(0), "{stderr}");
}

#[test]
fn a_server_without_a_name_is_called_by_its_id_and_serves_though_its_ports_cannot_be_written() {
    let server = Server::start("", &["--ports_file_dir", "/nothing/there"]);
    let info = server.converse("", "\r\n");
    let value = |key: &str| {
        let behind = info.split_once(&format!("\"{key}\":\"")).expect("the field").1;
        behind.split_once('"').expect("text").0.to_owned()
    };
    assert_eq!(value("server_name"), value("server_id"));
}

#[test]
fn what_a_limit_of_none_comes_to_is_what_clients_are_told() {
    for (text, told) in [
        ("max_payload: 0", "\"max_payload\":1048576,"),
        ("max_payload: -1", "\"max_payload\":67108864,"),
        ("write_deadline: 0\nping_max: 0", "\"max_payload\":1048576,"),
        ("client_advertise: \"[::1]:4222\"", "\"host\":\"::1\",\"port\":4222,"),
    ] {
        let info = Server::start(text, &[]).converse("", "\r\n");
        assert!(info.contains(told), "{text}: {info}");
    }
}

#[test]
fn pages_of_other_sites_may_read_monitoring_as_configured() {
    let two = "https://a.example,http://b.example:8080";
    for (flags, origin, allowed) in [
        (&[][..], "https://a.example", None),
        (&["--admin_origins", two], "https://a.example", Some("https://a.example")),
        (&["--admin_origins", two], "http://b.example:8080", Some("http://b.example:8080")),
        (&["--admin_origins", two], "https://a.example.org", None),
        (&["--admin_origins", two], "http://a.example", None),
        (&["--admin_origins", "*"], "https://c.example", Some("*")),
    ] {
        let (_server, address) = monitored_with("", flags);
        let head = super::http::request(address, "GET /varz", &[&format!("Origin: {origin}")]).head;
        assert!(head.starts_with("HTTP/1.1 200"), "{head}");
        let told = head.lines().find_map(|line| line.strip_prefix("Access-Control-Allow-Origin: "));
        assert_eq!(told, allowed, "{flags:?} {origin}");
    }
}

#[test]
fn writes_are_retried_wherever_the_deadline_stands() {
    for text in ["write_timeout: retry\nwrite_deadline: 2s", "write_deadline: 2s\nwrite_timeout: retry"] {
        let (_server, address) = monitored(text);
        assert_eq!(json(&address, "/varz")["write_deadline"], 86_400_000_000_000u64, "{text}");
    }
}

#[test]
fn an_import_reaches_no_further_than_what_is_exported_to_its_account() {
    for (exports, subject, is_valid) in [
        ("{KIND: a.*}", "a.*", true),
        ("{KIND: a.*}", "a.>", false),
        ("{KIND: a.>}", "a.*.b", true),
        ("{KIND: a.b}", "a.*", false),
        ("{KIND: a.>, accounts: []}", "a.b", true),
        ("{KIND: a.>}, {KIND: a.b, accounts: [C]}", "a.b", false),
        ("{KIND: a.>}, {KIND: a.*, accounts: [C]}", "a.b", false),
        ("{KIND: a.>, accounts: [C]}, {KIND: a.b}", "a.b", true),
        ("{KIND: a.b}, {KIND: a.b, accounts: [C]}", "a.b", false),
    ] {
        let import = format!("{{KIND: {{account: A, subject: {subject}}}}}");
        let text =
            format!("accounts {{ A {{ exports: [{exports}] }}, B {{ imports: [{import}] }}, C {{}} }}");
        for text in ["stream", "service"].map(|kind| text.replace("KIND", kind)) {
            let (taken, words) = verdict(&text, &[]);
            assert_eq!((taken, words.contains("does not export")), (is_valid, !is_valid), "{text}: {words}");
        }
    }
}

#[test]
fn a_limit_of_0_is_the_default_and_less_is_the_most_there_is() {
    let in_force = |text: &str, key: &str| {
        let (_server, address) = monitored(text);
        json(&address, "/varz")[key].as_u64().expect("a number")
    };
    for key in ["max_pending", "max_subscriptions", "max_control_line", "ping_max", "write_deadline"] {
        assert_eq!(in_force(&format!("{key}: 0"), key), in_force("", key), "{key}");
    }
    for (key, written, meant) in [
        ("max_pending", -1, 16 << 30),
        ("max_subscriptions", -1, u32::MAX.into()),
        ("max_control_line", -1, 32 << 10),
        ("max_control_line", 256, 256),
    ] {
        assert_eq!(in_force(&format!("{key}: {written}"), key), meant, "{key}");
    }
}

#[test]
fn a_variable_may_stand_in_the_included_file_that_uses_it() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let file = folder.path().join("nats.conf");
    std::fs::write(&file, "include limits.conf\n").expect("writes");
    std::fs::write(folder.path().join("limits.conf"), "most: 777\nmax_payload: $most\n").expect("writes");
    let info = Server::start("", &["-c", file.to_str().expect("UTF-8")]).converse("", "\r\n");
    assert!(info.contains("\"max_payload\":777,"), "{info}");
}
