//! New certificates are for new clients; the others stay.

use super::certificates::Certificates;
use super::servers::{port_of, start};
use crate::harness::server::nats_mode;
use ringbolt_needs::needs;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::Stdio;

#[needs(python)]
#[test]
fn certificates_are_read_again_and_nobody_is_dropped() {
    let mut client = ringbolt_testkit::python();
    let folder = tempfile::tempdir().expect("a temporary directory");
    let path = |name: &str| folder.path().join(name);
    Certificates::write(folder.path());
    std::fs::write(path("nats.conf"), "tls { cert_file: server.pem, key_file: server.key }").expect("writes");
    let server = start(nats_mode(1), folder.path());
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("nats_tls/reload.py");
    client.arg(script).arg(port_of(&server.nats)).current_dir(folder.path());
    let mut client = client.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("Python runs");
    let mut lines = BufReader::new(client.stdout.take().expect("piped")).lines();
    let mut input = client.stdin.take().expect("piped");
    let mut heard = || lines.next().expect("a line").expect("text");
    assert_eq!(heard(), "server");
    // One that is no certificate changes nothing.
    std::fs::copy(path("next.pem"), path("server.pem")).expect("copies");
    server.reload_logged_to(&path("log"));
    input.write_all(b"\n").expect("writes");
    assert_eq!(heard(), "server", "the key is of another certificate: what was there stays");
    std::fs::copy(path("next.key"), path("server.key")).expect("copies");
    server.reload_logged_to(&path("log"));
    input.write_all(b"\n").expect("writes");
    assert_eq!(heard(), "next");
    assert!(client.wait().expect("a child").success(), "the first client was served all the time");
}
