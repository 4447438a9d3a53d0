//! Finds the workspace's programs for the tests of other packages.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::SystemTime;

/// Build scripts watch some of these variables, so a nested cargo that inherits them compiles too much.
const PACKAGE_VARIABLES: [&str; 3] = ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"];

/// The server program. `RINGBOLT_SERVER_PROGRAM` overrides it.
pub fn server_program() -> &'static Path {
    static PROGRAM: OnceLock<PathBuf> = OnceLock::new();
    PROGRAM.get_or_init(|| {
        let configured = std::env::var_os("RINGBOLT_SERVER_PROGRAM").filter(|path| !path.is_empty());
        configured.map_or_else(|| built("ringbolt-server", "ringbolt_server", "server"), PathBuf::from)
    })
}

/// The `ringbolt` command.
pub fn command_program() -> &'static Path {
    static PROGRAM: OnceLock<PathBuf> = OnceLock::new();
    PROGRAM.get_or_init(|| built("ringbolt", "ringbolt_cli", "protocol/cli"))
}

/// A program in the target directory of this test. Cargo builds it only with the tests of its own package, so
/// this builds it if it is missing, or older than its library or its sources.
fn built(name: &str, library: &str, folder: &str) -> PathBuf {
    let test = std::env::current_exe().expect("the test executable");
    let profile = test.ancestors().nth(2).expect("tests are in TARGET/PROFILE/deps");
    let path = profile.join(name);
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(folder).join("src");
    let prefix = format!("lib{library}-");
    let files = std::fs::read_dir(profile.join("deps")).expect("the test's folder").flatten();
    let libraries = files.filter(|file| {
        file.file_name().to_str().is_some_and(|name| name.starts_with(&prefix) && name.ends_with(".rlib"))
    });
    let mut inputs = libraries.map(|file| file.path()).chain([sources]);
    if !path.exists() || inputs.any(|input| modified(&input) > modified(&path)) {
        build(name, profile);
    }
    path
}

/// The time of the last change to a file, or to any file below a directory.
fn modified(path: &Path) -> Option<SystemTime> {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().filter_map(|entry| modified(&entry.path())).max(),
        Err(_) => path.metadata().and_then(|metadata| metadata.modified()).ok(),
    }
}

fn build(name: &str, profile: &Path) {
    let mut cargo = Command::new(env!("CARGO"));
    // With an example, the dependencies get the features of the test build, so cargo reuses them.
    cargo.args(["build", "--workspace", "--example", "without-io-uring", "--bin", name]);
    cargo.arg("--target-dir").arg(profile.parent().expect("the target directory"));
    if !profile.ends_with("debug") {
        cargo.arg("--profile").args(profile.file_name());
    }
    for (variable, _) in std::env::vars_os() {
        if PACKAGE_VARIABLES.iter().any(|prefix| variable.to_string_lossy().starts_with(prefix)) {
            cargo.env_remove(variable);
        }
    }
    assert!(cargo.status().expect("cargo runs").success(), "{name} builds");
}
