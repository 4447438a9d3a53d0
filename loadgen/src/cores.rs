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

/// The allowed cores that are not taken, from the last. The other threads of a taken physical core are used
/// only if no core is free, and if all are taken, they must be shared.
pub fn spare(taken: &[usize]) -> Vec<usize> {
    spare_among(&allowed(), taken, siblings)
}

fn spare_among(allowed: &[usize], taken: &[usize], siblings: fn(usize) -> Vec<usize>) -> Vec<usize> {
    let near: Vec<usize> = taken.iter().flat_map(|&cpu| siblings(cpu)).collect();
    let without =
        |avoided: &[usize]| allowed.iter().rev().copied().filter(|cpu| !avoided.contains(cpu)).collect();
    [&near, taken, &[]]
        .into_iter()
        .map(without)
        .find(|free: &Vec<usize>| !free.is_empty())
        .unwrap_or_default()
}

/// Keeps the calling thread on one core.
pub fn pin(id: usize) -> Result<(), String> {
    core_affinity::set_for_current(core_affinity::CoreId { id })
        .then_some(())
        .ok_or(format!("cannot run on core {id}"))
}

/// The hardware threads of a CPU's physical core, including that CPU.
fn siblings(cpu: usize) -> Vec<usize> {
    let file = format!("/sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list");
    let list = std::fs::read_to_string(file).ok().and_then(|list| parse_cores(list.trim()).ok());
    list.unwrap_or_else(|| vec![cpu])
}

/// The cores of a server that is to be started and those of the drivers. Defaults avoid what is given.
pub fn divide(server: Option<&str>, drivers: Option<Vec<usize>>) -> (String, Vec<usize>) {
    divide_by(spare, server, drivers)
}

fn divide_by(
    spare: fn(&[usize]) -> Vec<usize>,
    server: Option<&str>,
    drivers: Option<Vec<usize>>,
) -> (String, Vec<usize>) {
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
        let first = siblings(cpu).into_iter().min().unwrap_or(cpu);
        by_first_sibling.entry(first).or_default().push(cpu);
    }
    by_first_sibling.into_values().collect()
}

/// The cores on which running servers may serve their clients.
pub fn of_servers(pids: &[u32]) -> Vec<usize> {
    pids.iter().flat_map(|&pid| serving_threads(pid)).flatten().collect()
}

/// A warning if a server cannot keep off the drivers' cores, or off the other threads of those.
pub fn sharing(pids: &[u32], drivers: &[usize]) -> Option<String> {
    let among = |cores: &[usize]| pids.iter().find_map(|&pid| shared_core(&serving_threads(pid), cores));
    if let Some(core) = among(drivers) {
        return Some(format!(
            "the server and the generator share core {core}, so they delay each other: give each its own core"
        ));
    }
    let core = among(&Vec::from_iter(drivers.iter().flat_map(|&cpu| siblings(cpu))))?;
    let driver = drivers.iter().find(|&&cpu| siblings(cpu).contains(&core))?;
    Some(format!(
        "the server's CPU {core} and the generator's CPU {driver} are threads of one physical core, so they \
         slow each other: give each its own core"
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
    fn the_sibling_thread_of_a_taken_core_is_used_last() {
        let siblings = |cpu| vec![cpu % 2, cpu % 2 + 2];
        assert_eq!(spare_among(&[0, 1, 2, 3], &[1], siblings), [2, 0]);
        assert_eq!(spare_among(&[0, 1, 2, 3], &[0, 1], siblings), [3, 2]);
        assert_eq!(spare_among(&[0, 1], &[0, 1], siblings), [1, 0]);
    }

    #[test]
    fn the_default_cores_are_not_threads_of_one_physical_core() {
        let spare = |taken: &[usize]| spare_among(&[0, 1, 2, 3], taken, |cpu| vec![cpu % 3, 3 - cpu % 3]);
        assert_eq!(divide_by(spare, None, None), ("1".to_owned(), vec![3]));
        assert_eq!(divide_by(spare, Some("0"), None), ("0".to_owned(), vec![2]));
    }

    #[test]
    fn a_core_is_shared_only_if_the_server_cannot_avoid_it() {
        assert_eq!(shared_core(&[vec![0]], &[1]), None);
        assert_eq!(shared_core(&[vec![0], vec![0]], &[1]), None);
        assert_eq!(shared_core(&[vec![0, 1]], &[1]), None);
        assert_eq!(shared_core(&[vec![0], vec![1]], &[1]), Some(1));
        assert_eq!(shared_core(&[vec![0, 1], vec![0, 1]], &[1]), Some(1));
    }
}
