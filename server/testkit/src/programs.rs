//! Finds the workspace's programs for the tests of other packages.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// The server program. `RINGBOLT_SERVER_PROGRAM` overrides it.
pub fn server_program() -> &'static Path {
    static PROGRAM: OnceLock<PathBuf> = OnceLock::new();
    PROGRAM.get_or_init(|| {
        let configured = std::env::var_os("RINGBOLT_SERVER_PROGRAM").filter(|path| !path.is_empty());
        configured.map_or_else(|| built("ringbolt-server", "ringbolt-server"), PathBuf::from)
    })
}

/// The `ringbolt` command.
pub fn command_program() -> &'static Path {
    static PROGRAM: OnceLock<PathBuf> = OnceLock::new();
    PROGRAM.get_or_init(|| built("ringbolt-cli", "ringbolt"))
}

/// A program in the target directory of this test. The workspace's tests build it; otherwise this does.
fn built(package: &str, name: &str) -> PathBuf {
    let test = std::env::current_exe().expect("the test executable");
    let profile = test.ancestors().nth(2).expect("tests are in TARGET/PROFILE/deps");
    let path = profile.join(name);
    if !path.exists() {
        let mut build = Command::new(env!("CARGO"));
        build.args(["build", "--package", package, "--target-dir"]).arg(profile.join(".."));
        build.args(profile.ends_with("release").then_some("--release"));
        assert!(build.status().expect("cargo runs").success(), "{package} builds");
    }
    path
}
