//! Support for the tests of all packages: test tiers, seeds, visible skips and third-party tools.

mod programs;
pub mod reference;
pub mod released;
mod seccomp;
pub mod seeds;
mod server;

pub use programs::{
    DEMO_PROGRAMS, build_command, command_program, generator_program, server_program, tuner_program,
};
pub use seccomp::block_io_uring;
pub use server::Server;

use std::ffi::OsString;
use std::fmt::Display;
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;

/// Whether the long tier is running.
pub fn is_long() -> bool {
    is_enabled("RINGBOLT_LONG")
}

fn is_enabled(variable: &str) -> bool {
    std::env::var(variable).is_ok_and(|value| !matches!(value.as_str(), "" | "0" | "false"))
}

/// Reports that the host cannot run the current test, for example without root. Also allowed in CI.
pub fn skip(reason: impl Display) {
    let line = format!("SKIPPED {}: {reason}\n", std::thread::current().name().unwrap_or("part of a test"));
    // The test runner captures the print macros, but not direct writes.
    std::io::stderr().write_all(line.as_bytes()).expect("stderr is writable");
}

/// Passes on a tool that CI installs. A missing tool fails the test in CI and is a skip elsewhere.
pub fn require<T>(found: Option<T>, what: impl Display) -> Option<T> {
    if found.is_none() {
        assert!(!is_enabled("CI"), "CI is set and this test needs {what}; .ci/tools installs it");
        skip(format_args!("needs {what}; see CONTRIBUTING.md"));
    }
    found
}

/// Whether this process may use io_uring. Reports a skip if not.
pub fn has_io_uring() -> bool {
    io_uring::IoUring::new(2).inspect_err(|error| skip(format_args!("needs io_uring: {error}"))).is_ok()
}

/// Looks for a program in `PATH` without reporting anything.
pub fn find_in_path(name: &str) -> Option<PathBuf> {
    let directories = std::env::var_os("PATH")?;
    std::env::split_paths(&directories).map(|directory| directory.join(name)).find(|path| path.is_file())
}

/// A required program in `PATH`.
pub fn tool(name: &str) -> Option<PathBuf> {
    require(find_in_path(name), format_args!("{name} in PATH"))
}

fn configured(variable: &str, what: &str) -> Option<OsString> {
    let value = std::env::var_os(variable).filter(|value| !value.is_empty());
    require(value, format_args!("{what} (set {variable})"))
}

/// The nats-server to compare with. `PATH` is not searched, because the results depend on its version.
pub fn nats_server() -> Option<Command> {
    configured("RINGBOLT_NATS_SERVER", "nats-server").map(Command::new)
}

/// The oldest nats-server that clusters are tested with.
pub fn nats_server_2_10() -> Option<Command> {
    configured("RINGBOLT_NATS_SERVER_2_10", "nats-server 2.10").map(Command::new)
}

/// A Python interpreter with nats-py and hdrhistogram.
pub fn python() -> Option<Command> {
    configured("RINGBOLT_PYTHON", "Python with the test packages").map(Command::new)
}

/// Node.js. Test scripts load their modules from `RINGBOLT_NODE_MODULES`.
pub fn node() -> Option<Command> {
    configured("RINGBOLT_NODE_MODULES", "the npm test packages")?;
    tool("node").map(Command::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_tool_fails_in_ci_and_is_a_visible_skip_elsewhere() {
        if is_enabled("RINGBOLT_TESTKIT_CHILD") {
            return assert_eq!(tool("no-such-tool"), None);
        }
        let [in_ci, elsewhere] = ["true", ""].map(|ci| {
            let mut child = Command::new(std::env::current_exe().expect("the test executable"));
            child.arg("missing_tool").env("RINGBOLT_TESTKIT_CHILD", "1").env("CI", ci);
            child.output().expect("the test executable runs")
        });
        assert!(!in_ci.status.success(), "{in_ci:?}");
        assert!(elsewhere.status.success(), "{elsewhere:?}");
        assert!(String::from_utf8_lossy(&elsewhere.stderr).contains("needs no-such-tool"), "{elsewhere:?}");
    }
}
