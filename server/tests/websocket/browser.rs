//! The client for browsers, its page, and the NATS client of npm, in headless Chromium.

use ringbolt_testkit::server_program;
use std::path::Path;

#[test]
fn pages_in_chromium_speak_both_dialects_with_tls_and_without() {
    let Some(mut node) = ringbolt_testkit::node() else { return };
    let Some(chromium) = ringbolt_testkit::tool("chromium") else { return };
    let modules = std::env::var_os("RINGBOLT_NODE_MODULES").expect("checked above");
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("websocket/browser.cjs");
    node.env("NODE_PATH", modules).arg(script).arg(server_program()).arg(chromium);
    let output = node.output().expect("node runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}
