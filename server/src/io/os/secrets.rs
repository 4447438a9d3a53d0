//! Keeps secrets from other processes: out of core dumps, away from debuggers, off the command line.

use rustix::process::{DumpableBehavior, Resource, Rlimit, set_dumpable_behavior, setrlimit};
use std::io;
use std::os::unix::fs::FileExt;

/// The index of `arg_start` among the fields after the command name in `/proc/self/stat` (proc_pid_stat(5)).
const ARGUMENTS_FIELD: usize = 45;

/// Disables core dumps, and lets only root read this process's memory.
pub fn seal() -> io::Result<()> {
    setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) })?;
    Ok(set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}

/// Masks these flag values in the command line that ps(1) shows. Call it before [`seal`], which prevents the
/// write.
pub fn hide_arguments(values: &[&str]) -> io::Result<()> {
    let stat = std::fs::read_to_string("/proc/self/stat")?;
    let fields = stat.rsplit(')').next().unwrap_or_default();
    let start = fields.split_whitespace().nth(ARGUMENTS_FIELD).and_then(|field| field.parse().ok());
    let mut line = std::fs::read("/proc/self/cmdline")?;
    for argument in line.split_mut(|&byte| byte == 0) {
        for value in values {
            if let Some(flag @ ([] | [b'-', .., b'='])) = argument.strip_suffix(value.as_bytes()) {
                let from = flag.len();
                argument[from..].fill(b'*');
            }
        }
    }
    let memory = std::fs::File::options().write(true).open("/proc/self/mem")?;
    memory.write_all_at(&line, start.ok_or(io::ErrorKind::InvalidData)?)
}
