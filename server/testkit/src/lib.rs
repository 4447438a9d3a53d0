//! Support for the tests of all packages: test tiers, seeds, a server, a client and third-party programs.

mod installed;
pub mod launch;
pub mod nats;
mod peers;
mod programs;
pub mod reference;
pub mod released;
mod seccomp;
pub mod seeds;
mod server;

pub use peers::{Program, copy_of, declare, nats_server, nats_server_2_10, node, python, tool};
pub use programs::{
    DEMO_PROGRAMS, build_command, command_program, generator_program, server_program, tuner_program,
};
pub use seccomp::block_io_uring;
pub use server::Server;

use std::os::unix::fs::MetadataExt;

/// Whether the long tier is running.
pub fn is_long() -> bool {
    is_enabled("RINGBOLT_LONG")
}

fn is_enabled(variable: &str) -> bool {
    std::env::var(variable).is_ok_and(|value| !matches!(value.as_str(), "" | "0" | "false"))
}

pub fn is_root() -> bool {
    std::fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0)
}

/// For the tests with `#[ignore = "long tier: needs root"]`.
#[track_caller]
pub fn require_root() {
    assert!(is_root(), "this test needs root");
}
