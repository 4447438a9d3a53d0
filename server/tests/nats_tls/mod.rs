//! TLS for NATS clients as nats-server does it: the same clients come in, and the others see the same errors.

mod certificates;
mod reload;
mod rust;
mod servers;

use crate::harness::server::{Server, nats_mode};
use certificates::Certificates;
use ringbolt_needs::needs;
use ringbolt_testkit::{nats_server, node, python};
use std::path::Path;
use std::process::Command;
use std::thread;

const TLS: &str = "cert_file: server.pem, key_file: server.key";
const MUTUAL: &str = "cert_file: server.pem, key_file: server.key, ca_file: ca.pem";

/// What the clients of Python, npm and Rust see, a line each.
fn seen(server: &Server, folder: &Path, greets: &str) -> String {
    let run = |mut command: Command, script: &str, arguments: &[&str]| {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("nats_tls").join(script);
        let output = command.arg(script).args(arguments).current_dir(folder).output().expect("it runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("text")
    };
    let [port, monitoring, websocket] =
        [&server.nats, &server.admin, &server.websocket].map(|address| servers::port_of(address));
    let mut lines = run(python(), "clients.py", &[port, monitoring, websocket, greets]);
    lines += &run(node(), "clients.cjs", &[port, websocket, greets]);
    lines + &rust::seen(port, folder, greets == "later")
}

/// Both servers run with this configuration, and with its first line for WebSocket too. Clients see the same.
fn compare(name: &str, configuration: &str) {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let pins = Certificates::write(folder.path()).client_pin;
    let tls = configuration.lines().next().expect("a block");
    let configuration =
        format!("{configuration}\nwebsocket {{ listen: \"127.0.0.1:-1\"\n{tls} }}").replace("PIN", &pins);
    std::fs::write(folder.path().join("nats.conf"), &configuration).expect("writes");
    let greets = if configuration.contains("handshake_first") { "later" } else { "at once" };
    let seen_on = |command: Command| {
        let server = servers::start(command, folder.path());
        seen(&server, folder.path(), greets)
    };
    // Clients mostly wait: for what does not come.
    let (theirs, ours) = thread::scope(|scope| {
        let theirs = scope.spawn(|| seen_on(nats_server()));
        let ours = seen_on(nats_mode(1));
        (theirs.join().expect("nats-server serves"), ours)
    });
    // The one alert that may differ, of TLS 1.2.
    let mut theirs = theirs.replace("SSLV3_ALERT_HANDSHAKE_FAILURE", "TLSV13_ALERT_CERTIFICATE_REQUIRED");
    // nats-server reads the pins of WebSocket, and lets everyone in: likewise.
    for own in ["bob", "nobody"].into_iter().filter(|_| name == "pins") {
        let (alert, npm) =
            (format!("alert_by_websocket for {own}: "), format!("wss {{\"own\":\"{own}\"}}: "));
        let is_in = npm.clone() + r#"{"tls_required":true,"tls_available":true} in"#;
        theirs = theirs.replace(&format!("{alert}open"), &(alert + "closed")).replace(&is_in, &(npm + "out"));
    }
    assert!(theirs.lines().any(|line| line.ends_with(" in")), "somebody comes in:\n{theirs}");
    let differing = theirs.lines().zip(ours.lines()).filter(|(theirs, ours)| theirs != ours);
    let differing: String =
        differing.map(|(theirs, ours)| format!("nats-server: {theirs}\nringbolt:    {ours}\n")).collect();
    assert!(theirs == ours, "{name}\n{differing}");
}

/// Likewise, each by itself.
fn compare_all(all: &[(&str, String)]) {
    thread::scope(|scope| {
        all.iter().for_each(|(name, configuration)| drop(scope.spawn(move || compare(name, configuration))));
    });
}

#[needs(nats_server, node, python)]
#[test]
fn info_comes_in_clear_and_all_else_protected() {
    compare("plain", &format!("tls {{ {TLS} }}"));
}

#[needs(nats_server, node, python)]
#[test]
fn clients_show_certificates_that_the_server_trusts() {
    compare("verify", &format!("tls {{ {MUTUAL}, verify: true }}"));
}

#[needs(nats_server, node, python)]
#[test]
fn clients_are_who_their_certificates_say() {
    let users = r#"authorization { users: [
        { user: "ann@example.org", permissions: { publish: "ann.>" } }
        { user: "CN=bob,O=Example", permissions: { publish: "bob.>" } }
    ] }"#;
    compare("map", &format!("tls {{ {MUTUAL}, verify_and_map: true }}\n{users}"));
}

#[needs(nats_server, node, python)]
#[test]
fn only_pinned_keys_come_in() {
    compare("pins", &format!("tls {{ {MUTUAL}, verify: true, pinned_certs: [\"PIN\"] }}"));
}

#[needs(nats_server, node, python)]
#[test]
fn clients_may_do_without_where_that_is_allowed() {
    compare("allow_non_tls", &format!("tls {{ {TLS} }}\nallow_non_tls: true"));
}

#[needs(nats_server, node, python)]
#[test]
fn the_handshake_may_come_first() {
    compare_all(&[
        ("first", format!("tls {{ {TLS}, handshake_first: true }}")),
        // `auto` is 50 ms, which clients on a busy machine may miss.
        ("time", format!("tls {{ {TLS}, handshake_first: \"900ms\" }}")),
    ]);
}

#[needs(nats_server, node, python)]
#[test]
fn old_versions_may_be_refused_and_groups_be_chosen() {
    let suites = "cipher_suites: [TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384]";
    compare_all(&[
        ("1.3", format!("tls {{ {TLS}, min_version: \"1.3\" }}")),
        ("curves", format!("tls {{ {TLS}, curve_preferences: [CurveP256] }}")),
        ("suites", format!("tls {{ {TLS}, {suites} }}")),
    ]);
}
