//! The client for browsers, its page, and the NATS client of npm, in headless Chromium.

use ringbolt_needs::needs;
use ringbolt_testkit::server_program;
use std::path::Path;

#[needs(chromium, node)]
#[test]
fn pages_in_chromium_speak_both_dialects_with_tls_and_without() {
    let mut node = ringbolt_testkit::node();
    let chromium = ringbolt_testkit::tool("chromium");
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("websocket/browser.cjs");
    node.arg(script).arg(server_program()).arg(chromium);
    let output = node.output().expect("node runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}
