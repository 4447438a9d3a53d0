//! Builds the server and the tuner for `cargo demo`, since `cargo run` builds only one program.

use std::env;
use std::process::Command;

/// Prefixes of the variables by which cargo describes the running package. Build scripts watch some of them,
/// so a nested cargo that inherits them compiles those dependencies again.
const PACKAGE_VARIABLES: [&str; 3] = ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"];

/// Does nothing unless cargo started this program and `RINGBOLT_SERVER` is unset.
pub(super) fn other_programs() -> Result<(), String> {
    let (Some(cargo), Some(manifest)) = (env::var_os("CARGO"), env::var_os("CARGO_MANIFEST_PATH")) else {
        return Ok(());
    };
    let is_own_package = env::var("CARGO_PKG_NAME").is_ok_and(|name| name == env!("CARGO_PKG_NAME"));
    if !is_own_package || env::var_os("RINGBOLT_SERVER").is_some() {
        return Ok(());
    }
    let mut command = Command::new(cargo);
    // Selecting the whole workspace resolves the same features as `cargo build --release`.
    command.args(["build", "--workspace", "--bin=ringbolt-server", "--bin=ringbolt-tune"]);
    command.arg("--manifest-path").arg(manifest);
    command.args((!cfg!(debug_assertions)).then_some("--release"));
    for (name, _) in env::vars_os() {
        if PACKAGE_VARIABLES.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    let status = command.status().map_err(|error| format!("cannot run cargo: {error}"))?;
    if status.success() { Ok(()) } else { Err("cargo could not build the server: see above".to_owned()) }
}
