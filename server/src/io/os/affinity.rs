//! The CPU affinity of threads.

use rustix::thread::{CpuSet, Pid, sched_getaffinity, sched_setaffinity};
use std::io;

/// Restricts the calling thread to these cores.
pub fn set(cores: &[usize]) -> io::Result<()> {
    set_for(None, cores)
}

/// Restricts a thread to these cores. `None` is the calling thread.
pub fn set_for(thread: Option<Pid>, cores: &[usize]) -> io::Result<()> {
    let mut set = CpuSet::new();
    cores.iter().filter(|&&core| core < CpuSet::MAX_CPU).for_each(|&core| set.set(core));
    Ok(sched_setaffinity(thread, &set)?)
}

/// The cores to which the kernel would pin a thread: those of the cpuset that are online. The inherited
/// affinity can be narrower, because `isolcpus` and `taskset` only set a default.
pub fn permitted() -> io::Result<Vec<usize>> {
    let inherited = sched_getaffinity(None)?;
    let mut cores: Vec<usize> = (0..CpuSet::MAX_CPU).collect();
    set(&cores)?;
    let granted = sched_getaffinity(None)?;
    sched_setaffinity(None, &inherited)?;
    cores.retain(|&core| granted.is_set(core));
    Ok(cores)
}
