//! The CPU affinity of threads.

use rustix::thread::{CpuSet, sched_setaffinity};
use std::io;

/// Restricts the calling thread to these cores.
pub fn set(cores: &[usize]) -> io::Result<()> {
    let mut set = CpuSet::new();
    cores.iter().filter(|&&core| core < CpuSet::MAX_CPU).for_each(|&core| set.set(core));
    Ok(sched_setaffinity(None, &set)?)
}
