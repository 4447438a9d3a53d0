//! Divides the host's cores between the server and the generator.

use crate::host::serving_threads;
use crate::parse::parse_cores;
use crate::words::tell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Once;

/// The cores that this process may use, in ascending order. There is at least one.
pub fn allowed() -> Vec<usize> {
    let cores = core_affinity::get_core_ids().filter(|cores| !cores.is_empty());
    cores.map_or(vec![0], |cores| cores.iter().map(|core| core.id).collect())
}

/// The allowed cores that are not taken, from the last. If all are taken, they must be shared.
pub fn spare(taken: &[usize]) -> Vec<usize> {
    let all: Vec<usize> = allowed().into_iter().rev().collect();
    let free: Vec<usize> = all.iter().copied().filter(|core| !taken.contains(core)).collect();
    if free.is_empty() { all } else { free }
}

/// The cores of a server that is to be started and those of the drivers. Defaults avoid what is given.
pub fn divide(server: Option<&str>, drivers: Option<Vec<usize>>) -> (String, Vec<usize>) {
    // A wrong list is reported when the server starts.
    let taken = server.and_then(|list| parse_cores(list).ok()).unwrap_or_default();
    let drivers = drivers.unwrap_or_else(|| vec![spare(&taken)[0]]);
    let first_spare = || spare(&drivers).pop().unwrap_or_default().to_string();
    (server.map_or_else(first_spare, str::to_owned), drivers)
}

/// The allowed CPUs by physical core, in ascending order.
pub fn physical() -> Vec<Vec<usize>> {
    let mut by_first_sibling: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for cpu in allowed() {
        let file = format!("/sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list");
        let siblings = std::fs::read_to_string(file).ok().and_then(|list| parse_cores(list.trim()).ok());
        let first = siblings.and_then(|siblings| siblings.into_iter().min()).unwrap_or(cpu);
        by_first_sibling.entry(first).or_default().push(cpu);
    }
    by_first_sibling.into_values().collect()
}

/// The cores on which running servers may serve their clients.
pub fn of_servers(pids: &[u32]) -> Vec<usize> {
    pids.iter().flat_map(|&pid| serving_threads(pid)).flatten().collect()
}

/// A warning if a server cannot keep off the drivers' cores.
pub fn sharing(pids: &[u32], drivers: &[usize]) -> Option<String> {
    let core = pids.iter().find_map(|&pid| shared_core(&serving_threads(pid), drivers))?;
    Some(format!(
        "the server and the generator share core {core}, so they delay each other: give each its own core"
    ))
}

/// Prints that warning once, for commands whose results have no place for it.
pub fn warn_of_sharing(pids: &[u32], drivers: &[usize]) {
    static WARNED: Once = Once::new();
    if let Some(warning) = sharing(pids, drivers) {
        WARNED.call_once(|| tell(format_args!("ringbolt-loadgen: warning: {warning}")));
    }
}

/// The scheduler moves a thread away from a driver, as long as another core is left for that thread.
fn shared_core(threads: &[Vec<usize>], drivers: &[usize]) -> Option<usize> {
    let (shared, own): (BTreeSet<usize>, BTreeSet<usize>) =
        threads.iter().flatten().copied().partition(|core| drivers.contains(core));
    shared.first().copied().filter(|_| own.len() < threads.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_core_is_shared_only_if_the_server_cannot_avoid_it() {
        assert_eq!(shared_core(&[vec![0]], &[1]), None);
        assert_eq!(shared_core(&[vec![0], vec![0]], &[1]), None);
        assert_eq!(shared_core(&[vec![0, 1]], &[1]), None);
        assert_eq!(shared_core(&[vec![0], vec![1]], &[1]), Some(1));
        assert_eq!(shared_core(&[vec![0, 1], vec![0, 1]], &[1]), Some(1));
    }
}
