//! The client for browsers, its page, and the NATS client of npm, in headless Chromium.

use std::path::{Path, PathBuf};
use std::process::Command;

#[test]
fn pages_in_chromium_speak_both_dialects_with_tls_and_without() {
    let modules = std::env::var_os("RINGBOLT_NODE_MODULES").map(PathBuf::from);
    let modules = modules.filter(|modules| modules.join("playwright-core").exists());
    let folders = std::env::var_os("PATH").unwrap_or_default();
    let chromium =
        std::env::split_paths(&folders).map(|folder| folder.join("chromium")).find(|it| it.exists());
    let Some((modules, chromium)) = modules.zip(chromium) else {
        return eprintln!("no chromium, or RINGBOLT_NODE_MODULES has no playwright-core: nothing is tested");
    };
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/websocket/browser.cjs");
    let mut node = Command::new("node");
    node.env("NODE_PATH", modules).arg(script).arg(env!("CARGO_BIN_EXE_ringbolt-server")).arg(chromium);
    let output = node.output().expect("node runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}
