//! Runs a command with io_uring blocked, as the default seccomp profile of a container does.
//!
//! `cargo run --example without-io-uring -- COMMAND [ARGUMENT...]`

use std::error::Error;
use std::os::unix::process::CommandExt;
use std::process::Command;

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args_os().skip(1);
    let program = arguments.next().ok_or("usage: without-io-uring COMMAND [ARGUMENT...]")?;
    ringbolt_testkit::block_io_uring();
    // The variable makes `cargo test` look at the host again, and ignore the tests that need io_uring.
    let error = Command::new(&program).args(arguments).env("WITHOUT_IO_URING", "1").exec();
    Err(format!("cannot run {}: {error}", program.display()).into())
}
