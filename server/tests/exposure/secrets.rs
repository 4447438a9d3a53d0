//! No secret in a core dump, on the command line, in the log, on a page or in a capture (CVE-2026-33216).

use super::peers::{Authority, UPGRADE, ask, drop_in, from, program};
use crate::harness::server::Server;
use rustix::process::{Resource, getrlimit};

const PLANTED: &str = "pl4nted";

fn of_process(server: &Server, name: &str) -> String {
    std::fs::read_to_string(format!("/proc/{}/{name}", server.pid())).expect("it runs")
}

#[test]
fn a_server_with_secrets_dumps_no_core_unless_it_is_told_to() {
    let may_dump = |flags: &str| {
        let limits = of_process(&drop_in(flags), "limits");
        let line = limits.lines().find_map(|line| line.strip_prefix("Max core file size")).expect("a limit");
        line.split_whitespace().nth(1) != Some("0")
    };
    let others_may = getrlimit(Resource::Core).maximum != Some(0);
    assert_eq!(["", "-auth a", "-auth a -core_dumps yes"].map(may_dump), [others_may, false, others_may]);
}

#[test]
fn each_kind_of_secret_alone_disables_core_dumps() {
    let files = Authority::new();
    files.write("key", PLANTED);
    files.write("headers", &format!("Authorization: Bearer {PLANTED}"));
    let [key, headers, store] = ["key", "headers", "store"].map(|name| files.path(name));
    let peer = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let peer = peer.local_addr().expect("an address");
    let mut dumpable = vec![
        format!("-js -sd {store} -streams_key_file {key}"),
        format!("-js -sd {store} -streams_key {PLANTED}"),
        format!("-otlp_endpoint http://{peer} -otlp_headers_file {headers}"),
        format!("-leaf_remote_urls nats://:{PLANTED}@{peer}"),
        format!("-leaf_remote_urls nats://{PLANTED}@{peer}"),
    ];
    dumpable.retain(|flags| {
        let limits = of_process(&drop_in(flags), "limits");
        let line = limits.lines().find_map(|line| line.strip_prefix("Max core file size")).expect("a limit");
        line.split_whitespace().nth(1) != Some("0")
    });
    assert!(dumpable.is_empty(), "{dumpable:#?}");
}

#[test]
fn planted_secrets_are_found_nowhere() {
    let files = Authority::new();
    let [file, log, token, folder] = ["nats.conf", "log", "token", ""].map(|name| files.path(name));
    files.write("token", &PLANTED.repeat(4));
    files.write("nats.conf", "websocket { listen: \"127.0.0.1:-1\", no_tls: true, token_cookie: t }");
    let mut server = drop_in(&format!(
        "-DV -shards 1 -auth {PLANTED} --pass={PLANTED}2 -c {file} -l {log} -admin_token_file {token} \
         -capture_directory {folder}"
    ));
    let text = |path: &str| String::from_utf8_lossy(&std::fs::read(path).expect("a file")).into_owned();
    let login =
        |secret: &str| format!("CONNECT {{\"auth_token\":{secret:?},\"pass\":{secret:?}}}\r\nPING\r\n");
    let mut right = from(1, &server.nats);
    assert!(ask(&mut right, login(PLANTED), "PONG").contains("PONG"));
    ask(&mut from(1, &server.nats), login(&PLANTED.repeat(2)), "");
    let address = || Some(text(&log).split_once("ws://")?.1.split_once('\n')?.0.to_owned());
    let mut page = from(1, &crate::harness::server::await_some("its line", address));
    ask(&mut page, format!("{UPGRADE}Nats-No-Masking: true\r\nCookie: t={PLANTED}\r\n\r\n"), "}");
    assert!(ask(&mut page, b"\x82\x12CONNECT {}\r\nPING\r\n", "PONG").contains("PONG"));
    let mut seen = vec![of_process(&server, "cmdline")];
    for path in ["varz", "connz?auth=1&state=all&subs=detail", "accountz?acc=$G", "metrics", "dead-letters"] {
        let request =
            format!("GET /{path} HTTP/1.0\r\nRingbolt-Admin: 1\r\nAuthorization: Bearer {PLANTED}\r\n\r\n");
        seen.push(ask(&mut from(1, &server.admin), request, ""));
    }
    drop((right, page));
    server.signal("TERM");
    assert!(server.await_exit().success());
    let settings = program().args(["print-config", "--admin-token-file", &token]).output().expect("it runs");
    seen.push(String::from_utf8(settings.stdout).expect("text"));
    for place in seen.into_iter().chain([text(&log), text(&files.path("shard-0.ringbolt-capture"))]) {
        assert!(place.len() > 100 && !place.contains(PLANTED), "{place}");
    }
}
