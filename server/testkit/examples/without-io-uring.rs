//! Runs a command with io_uring blocked, as the default seccomp profile of a container does.
//!
//! `cargo run --example without-io-uring -- COMMAND [ARGUMENT...]`

use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};
use std::error::Error;
use std::os::unix::process::CommandExt;
use std::process::Command;

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args_os().skip(1);
    let program = arguments.next().ok_or("usage: without-io-uring COMMAND [ARGUMENT...]")?;
    let calls = [libc::SYS_io_uring_setup, libc::SYS_io_uring_enter, libc::SYS_io_uring_register];
    let filter = SeccompFilter::new(
        calls.map(|call| (call, Vec::new())).into(),
        SeccompAction::Allow,
        SeccompAction::Errno(libc::EPERM.cast_unsigned()),
        std::env::consts::ARCH.try_into()?,
    )?;
    seccompiler::apply_filter(&BpfProgram::try_from(filter)?)?;
    if io_uring::IoUring::new(2).is_ok() {
        return Err("the seccomp filter did not block io_uring".into());
    }
    let error = Command::new(&program).args(arguments).exec();
    Err(format!("cannot run {}: {error}", program.display()).into())
}
