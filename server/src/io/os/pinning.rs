//! Adaptive pinning. A pinned shard cannot move away from another process on its core, which adds
//! milliseconds to tail latency. A monitor thread releases the pin of a shard that keeps waiting for its core
//! and restores it when the host is calm. Each shard applies the decision at its next tick. A released shard
//! stays on its NUMA node, where its memory is.
//!
//! io_uring applies a new affinity only to the workers that it starts later, and a busy worker never ends. So
//! the monitor moves the running ones, which it finds by their names.

use super::affinity;
use super::numa::Node;
use crate::config::Resources;
use ringbolt_ring::Ring;
use rustix::thread::{Pid, gettid};
use rustix::time::{ClockId, clock_gettime};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

const PERIOD: Duration = Duration::from_millis(250);
const PERIODS_TO_RELEASE: u32 = 2;
const PERIODS_TO_PIN: u32 = 20;
/// A shard is waiting if its run-queue time exceeds this share of its CPU time.
const WAIT_SHARE: f64 = 0.1;
/// A core is contended if other threads use this share of it, and other processes this many CPUs in all.
/// The second condition excludes the server's own disk workers and wake-up latency on an idle host.
const CORE_SHARE: f64 = 0.1;
const OTHER_CPUS: f64 = 0.25;
/// `USER_HZ`, the unit of `/proc/stat`.
const TICKS_PER_SECOND: f64 = 100.0;

/// What a shard and the monitor share.
#[derive(Debug, Default)]
struct Shared {
    core: usize,
    thread_id: AtomicI32,
    is_released: AtomicBool,
    /// The decision that the shard has applied.
    has_released: AtomicBool,
}

impl Shared {
    fn cores(&self, is_released: bool) -> &[usize] {
        if is_released { &Node::of_core(self.core).cores } else { std::slice::from_ref(&self.core) }
    }
}

/// A shard's pin to its core.
#[derive(Clone, Debug)]
pub struct Pin {
    shared: Arc<Shared>,
}

impl Pin {
    pub fn new(core: usize) -> Pin {
        Pin { shared: Arc::new(Shared { core, ..Shared::default() }) }
    }

    pub fn core(&self) -> usize {
        self.shared.core
    }

    /// Gives the calling thread, which is already pinned, the heap of its node and makes it known to the
    /// monitor.
    pub fn attach(&self) {
        self.shared.thread_id.store(gettid().as_raw_pid(), Ordering::Relaxed);
        Node::of_core(self.core()).enter();
    }

    /// Applies the monitor's latest decision to the calling thread and its disk workers.
    pub fn follow_monitor(&self, ring: &mut Ring) {
        let is_released = self.shared.is_released.load(Ordering::Relaxed);
        if is_released == self.shared.has_released.load(Ordering::Relaxed) {
            return;
        }
        let (core, cores) = (self.core(), self.shared.cores(is_released));
        let moved = affinity::set(cores).and_then(|()| ring.set_worker_affinity(cores));
        self.shared.has_released.store(is_released, Ordering::Release);
        match moved {
            Ok(()) if is_released => {
                tracing::info!(core, "shard unpinned: its core is shared (--cores keeps shards pinned)");
            }
            Ok(()) => tracing::info!(core, "shard pinned again: the host is calm"),
            Err(error) => tracing::warn!(core, "cannot change the CPU affinity of a shard: {error}"),
        }
    }
}

/// Starts the monitor thread, which ends with the process. Without scheduler statistics, shards stay pinned.
pub fn start_monitor(pins: Vec<Pin>) -> io::Result<()> {
    let monitor = move || {
        let (mut states, mut previous) = (vec![PinState::default(); pins.len()], None::<Sample>);
        let mut workers_released = vec![false; pins.len()];
        loop {
            thread::sleep(PERIOD);
            move_workers(&pins, &mut workers_released);
            let Some(sample) = Sample::read(&pins) else { continue };
            for (shard, (pin, state)) in pins.iter().zip(&mut states).enumerate() {
                if let Some(load) =
                    previous.as_ref().and_then(|before| sample.since(before, shard, pin.core()))
                {
                    pin.shared.is_released.store(state.observe(load), Ordering::Relaxed);
                }
            }
            previous = Some(sample);
        }
    };
    thread::Builder::new().name("pinning".to_owned()).spawn(monitor).map(drop)
}

/// Moves io_uring's workers after their shards. `are_released` tells, by shard, where they are now.
fn move_workers(pins: &[Pin], are_released: &mut [bool]) {
    let mut cores_by_name = BTreeMap::new();
    for (Pin { shared }, is_released) in pins.iter().zip(are_released) {
        if shared.has_released.load(Ordering::Acquire) != *is_released {
            *is_released = !*is_released;
            let name = format!("iou-wrk-{}\n", shared.thread_id.load(Ordering::Relaxed));
            cores_by_name.insert(name, shared.cores(*is_released));
        }
    }
    if cores_by_name.is_empty() {
        return;
    }
    for thread in fs::read_dir("/proc/self/task").into_iter().flatten().flatten() {
        let name = fs::read_to_string(thread.path().join("comm")).unwrap_or_default();
        let id = thread.file_name().to_str().and_then(|id| Pid::from_raw(id.parse().ok()?));
        if let Some((id, cores)) = id.zip(cores_by_name.get(&name)) {
            let _may_have_ended = affinity::set_for(Some(id), cores);
        }
    }
}

/// The kernel's cumulative counters, in seconds.
struct Sample {
    at: Instant,
    process_cpu: f64,
    /// By allowed core.
    idle: BTreeMap<usize, f64>,
    /// By shard: CPU time and run-queue time.
    shards: Vec<(f64, f64)>,
}

impl Sample {
    fn read(pins: &[Pin]) -> Option<Sample> {
        let times = |pin: &Pin| {
            let thread_id = pin.shared.thread_id.load(Ordering::Relaxed);
            let text = fs::read_to_string(format!("/proc/self/task/{thread_id}/schedstat")).ok()?;
            let mut seconds = text.split(' ').map_while(|nanos| Some(nanos.parse::<f64>().ok()? / 1e9));
            seconds.next().zip(seconds.next())
        };
        let shards = pins.iter().map(times).collect::<Option<_>>()?;
        let stat = fs::read_to_string("/proc/stat").ok()?;
        let is_allowed = |(core, _): &(usize, f64)| Resources::of_host().cores.contains(core);
        let cpu = clock_gettime(ClockId::ProcessCPUTime);
        Some(Sample {
            at: Instant::now(),
            process_cpu: cpu.tv_sec as f64 + cpu.tv_nsec as f64 / 1e9,
            idle: stat.lines().filter_map(idle_seconds).filter(is_allowed).collect(),
            shards,
        })
    }

    fn since(&self, before: &Sample, shard: usize, core: usize) -> Option<Load> {
        let seconds = (self.at - before.at).as_secs_f64();
        let busy = |core: &usize| Some(1.0 - (self.idle.get(core)? - before.idle.get(core)?) / seconds);
        Some(Load {
            running: (self.shards[shard].0 - before.shards[shard].0) / seconds,
            waiting: (self.shards[shard].1 - before.shards[shard].1) / seconds,
            core_busy: busy(&core)?,
            other_processes: self.idle.keys().filter_map(busy).sum::<f64>()
                - (self.process_cpu - before.process_cpu) / seconds,
        })
    }
}

/// The core of a `cpuN` line of `/proc/stat`, and its idle, iowait and steal time.
fn idle_seconds(line: &str) -> Option<(usize, f64)> {
    let (core, times) = line.strip_prefix("cpu")?.split_once(' ')?;
    let ticks: Vec<f64> = times.split(' ').map_while(|ticks| ticks.parse().ok()).collect();
    Some((core.parse().ok()?, (ticks.get(3)? + ticks.get(4)? + ticks.get(7)?) / TICKS_PER_SECOND))
}

/// One period as one shard saw it, in CPUs.
#[derive(Clone, Copy)]
struct Load {
    running: f64,
    waiting: f64,
    core_busy: f64,
    other_processes: f64,
}

#[derive(Clone, Default)]
struct PinState {
    is_released: bool,
    /// Consecutive periods in favour of a change.
    streak: u32,
}

impl PinState {
    /// Returns whether the pin should be released.
    fn observe(&mut self, load: Load) -> bool {
        // A released shard may have run on any core.
        let own_share = if self.is_released { 0.0 } else { load.running };
        let is_contended = load.core_busy - own_share > CORE_SHARE && load.other_processes > OTHER_CPUS;
        let (favours_change, periods) = match self.is_released {
            true => (!is_contended, PERIODS_TO_PIN),
            false => (is_contended && load.waiting > WAIT_SHARE * load.running, PERIODS_TO_RELEASE),
        };
        self.streak = if favours_change { self.streak + 1 } else { 0 };
        if self.streak >= periods {
            *self = PinState { is_released: !self.is_released, streak: 0 };
        }
        self.is_released
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARED: Load = Load { running: 0.2, waiting: 0.3, core_busy: 1.0, other_processes: 1.0 };
    const CALM: Load = Load { running: 0.2, waiting: 0.0, core_busy: 0.2, other_processes: 0.0 };

    fn is_released_after(phases: &[(Load, usize)]) -> bool {
        let mut state = PinState::default();
        let loads = phases.iter().flat_map(|&(load, periods)| std::iter::repeat_n(load, periods));
        loads.fold(false, |_, load| state.observe(load))
    }

    #[test]
    fn only_lasting_contention_from_other_processes_releases_a_pin() {
        assert!(is_released_after(&[(SHARED, 2)]));
        assert!(!is_released_after(&[(SHARED, 1), (CALM, 1), (SHARED, 1)]));
        assert!(!is_released_after(&[(Load { other_processes: 0.0, ..SHARED }, 10)]), "own workers");
        assert!(!is_released_after(&[(Load { core_busy: 0.2, ..SHARED }, 10)]), "load on other cores");
        assert!(!is_released_after(&[(Load { waiting: 0.0, ..SHARED }, 10)]), "no waiting");
    }

    #[test]
    fn a_pin_returns_when_the_host_is_calm_and_not_because_the_release_helped() {
        assert!(is_released_after(&[(SHARED, 2), (Load { waiting: 0.0, ..SHARED }, 100)]));
        assert!(is_released_after(&[(SHARED, 2), (CALM, 19)]));
        assert!(!is_released_after(&[(SHARED, 2), (CALM, 20)]));
    }

    #[test]
    fn idle_time_is_read_per_core() {
        assert_eq!(idle_seconds("cpu3 1 2 3 100 200 6 7 400 0 0"), Some((3, 7.0)));
        assert_eq!(idle_seconds("cpu  1 2 3 100 200 6 7 400 0 0"), None);
    }
}
