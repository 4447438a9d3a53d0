//! `ringbolt-server`: reads the configuration, checks the host, runs.

use ringbolt_server::cli;
use ringbolt_server::io::Allocator;
use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> ExitCode {
    cli::main()
}
