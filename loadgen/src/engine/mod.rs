//! The engine: drivers on their cores, the run's clock, and the merging of what they measured.

mod connection;
mod drain;
mod driver;
mod hang_up;
mod interest;
mod leftovers;
mod members;
mod meter;
mod names;
mod pacer;
mod probe;
pub mod recorder;
mod roles;
mod shared;
mod shm;
mod state;
mod strangers;
mod work;

use crate::host::{Activity, ProcessUsage};
use crate::interrupts;
use crate::observer::{Observed, Observer};
use crate::payload::Pattern;
use crate::progress::Reporter;
use crate::sequence::Spread;
use crate::workload::{Pacing, Role, Workload};
use driver::Driver;
pub use driver::TOO_SLOW;
pub(crate) use interest::await_interest;
pub(crate) use meter::{Meter, Stage, run_load};
use names::Names;
pub(crate) use names::own_prefix;
pub(crate) use pacer::Pacer;
use recorder::{Recorder, Window};
use ringbolt_ring::Address;
pub use shared::Progress;
use shared::Shared;
use state::State;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
pub(crate) use strangers::find_strangers;

/// A run's intervals: a second, or more so that there are never more than this many.
const INTERVALS_MAX: u64 = 200;
const LOOK_FOR_SIGNALS: Duration = Duration::from_millis(50);
/// The metrics are read this long before the measured part, so that their cost is not the messages'.
const SCRAPE_NANOS: u64 = 200_000_000;
const SECOND_NANOS: u64 = 1_000_000_000;

/// Everything measured by one run, before it is judged.
#[derive(Debug)]
pub struct Outcome {
    pub recorder: Recorder,
    pub window: Window,
    /// Activity of the machine by interval.
    pub activity: Vec<Activity>,
    pub observed: Observed,
    pub generator: (ProcessUsage, ProcessUsage),
    /// When the measured part began.
    pub started_unix_millis: u64,
    /// A signal ended the measured part.
    pub interrupted: bool,
}

/// Runs a workload to its end.
pub fn run(
    workload: &Workload,
    address: &Address,
    server_pid: Option<u32>,
    reporter: &mut Reporter,
) -> Result<Outcome, String> {
    let workload = Arc::new(workload.clone());
    crate::builds::begin_run();
    let drivers = workload.driver_cores.len();
    let shared = Arc::new(Shared::new(drivers, workload.publishers));
    let names = Arc::new(Names::of(&workload));
    let pattern = Arc::new(Pattern::new(workload.payload.largest()));
    let window = window_of(workload.warm_up, workload.duration);
    let (mut parts, plan) = (vec![Vec::new(); drivers], workload.plan());
    let placement = workload.placement(&plan);
    // Receiver and sender of a subject stand side by side: they go to the same driver.
    for (place, role) in plan.into_iter().zip(placement).enumerate() {
        parts[place / 2 % drivers].push(role);
    }
    let _leftovers = leftovers::Leftovers::of(&workload, address);
    let mut threads = Vec::new();
    for (number, roles) in parts.into_iter().enumerate() {
        let share = senders(&roles) as f64 / f64::from(workload.publishers.max(1));
        let (workload, names) = (Arc::clone(&workload), Arc::clone(&names));
        let (pattern, shared) = (Arc::clone(&pattern), Arc::clone(&shared));
        let thread = std::thread::Builder::new().name(format!("driver-{number}"));
        let address = address.clone();
        let body = move || drive(number, share, workload, address, names, pattern, shared, roles, window);
        threads.push(thread.spawn(body).map_err(|error| format!("cannot start a thread: {error}"))?);
    }
    shared.prepared.wait();
    let is_ready = workload.other_nodes.is_empty() || shared.stop.load(Ordering::Relaxed);
    let connected = if is_ready { Ok(()) } else { interest::await_propagation(&workload, address) };
    shared.stop.fetch_or(connected.is_err(), Ordering::Relaxed);
    if !shared.stop.load(Ordering::Relaxed) {
        reporter.connected();
    }
    let observer = Observer::new(&workload, server_pid);
    let outcome = supervise(&workload, &shared, (window, false), observer, reporter);
    let recorder = connected.and(join(threads, window))?;
    let mut outcome = outcome?;
    outcome.recorder = recorder;
    outcome.recorder.end_at(outcome.window.stop);
    outcome.recorder.find_outages();
    Ok(outcome)
}

#[allow(clippy::too_many_arguments, reason = "a thread's whole inheritance, once")]
fn drive(
    number: usize,
    share: f64,
    workload: Arc<Workload>,
    address: Address,
    names: Arc<Names>,
    pattern: Arc<Pattern>,
    shared: Arc<Shared>,
    roles: Vec<(Role, Option<usize>)>,
    window: Window,
) -> Result<State, String> {
    let core = workload.driver_cores[number];
    let pinned = core_affinity::set_for_current(core_affinity::CoreId { id: core });
    let pacer = match workload.pacing {
        Pacing::Open { rate, poisson } => Some(Pacer::new(rate, share, poisson, number as u64 * 7919 + 17)),
        Pacing::Closed { .. } => None,
    };
    let budget = workload.count.map_or(u64::MAX, |count| (count as f64 * share).round() as u64);
    let state = State::new(workload, names, pattern, Arc::clone(&shared), roles, window);
    let driver = if pinned {
        Driver::new(number, address, state, pacer, budget).map_err(|error| format!("I/O error: {error}"))
    } else {
        Err(format!("cannot run on core {core}: choose an available core with --driver-cores"))
    };
    match driver {
        Ok(driver) => driver.run(),
        Err(error) => {
            shared.stop.store(true, Ordering::Relaxed);
            shared.prepared.wait();
            shared.prepared.wait();
            Err(error)
        }
    }
}

fn window_of(warm_up: Duration, duration: Duration) -> Window {
    let start = warm_up.as_nanos() as u64;
    let length = (duration.as_nanos() as u64).max(1);
    let interval = SECOND_NANOS.max(length.div_ceil(INTERVALS_MAX).next_multiple_of(SECOND_NANOS));
    Window { start, stop: start + length, interval }
}

/// Starts the clock and releases the drivers, then watches until the end. A driver can end the measured part
/// sooner. With `awaits_driver`, only the driver ends it.
fn supervise(
    workload: &Workload,
    shared: &Shared,
    (window, awaits_driver): (Window, bool),
    mut observer: Observer<'_>,
    reporter: &mut Reporter,
) -> Result<Outcome, String> {
    let unix = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let epoch = Instant::now();
    if !shared.stop.load(Ordering::Relaxed) {
        let _ = shared.epoch.set((epoch, unix.as_nanos() as u64));
    }
    shared.prepared.wait();
    if shared.stop.load(Ordering::Relaxed) {
        return Err("the run was aborted".to_owned());
    }
    // Returns when it is: sooner if a signal came, or a driver has ended the measured part.
    let until = |nanos: u64| -> u64 {
        loop {
            let now = epoch.elapsed().as_nanos() as u64;
            let ends_at = shared.ends_at.load(Ordering::Relaxed);
            if now >= nanos.min(ends_at) || interrupts::caught() {
                return now.min(nanos).min(ends_at);
            }
            std::thread::sleep(Duration::from_nanos(nanos - now).min(LOOK_FOR_SIGNALS));
        }
    };
    let own = || ProcessUsage::read(std::process::id()).unwrap_or_default();
    reporter.begin(workload);
    until(window.start.saturating_sub(SCRAPE_NANOS));
    observer.prepare();
    if until(window.start) < window.start {
        shared.stop.store(true, Ordering::Relaxed);
        return Err("interrupted before anything was measured".to_owned());
    }
    observer.begin();
    let own_before = own();
    let mut before = Activity::now();
    let mut activity = Vec::new();
    let mut at = window.start;
    let mut interrupted = false;
    while at < window.stop {
        let next = (at + window.interval).min(window.stop);
        at = until(next).max(at + 1);
        interrupted = at < next && interrupts::caught();
        let after = Activity::now();
        activity.push(after.since(&before));
        before = after;
        reporter.interval(&shared.drivers, (at - window.start) as f64 / 1e9);
        let sent: u64 = shared.drivers.iter().map(|driver| driver.sent.load(Ordering::Relaxed)).sum();
        let counted = workload.count.is_some_and(|count| sent >= count);
        if shared.stop.load(Ordering::Relaxed) || counted || at < next {
            break;
        }
    }
    while awaits_driver && shared.ends_at.load(Ordering::Relaxed) == u64::MAX {
        std::thread::sleep(Duration::from_millis(1));
    }
    at = if awaits_driver { shared.ends_at.load(Ordering::Relaxed) } else { at };
    shared.ends_at.store(at, Ordering::Relaxed);
    let (own_after, observed) = (own(), observer.end());
    reporter.end();
    Ok(Outcome {
        recorder: Recorder::new(Window { start: 0, stop: 1, interval: 1 }),
        window: Window { stop: at, ..window },
        activity,
        observed,
        generator: (own_before, own_after),
        started_unix_millis: (unix + Duration::from_nanos(window.start)).as_millis() as u64,
        interrupted,
    })
}

fn join(threads: Vec<JoinHandle<Result<State, String>>>, window: Window) -> Result<Recorder, String> {
    let mut merged = Recorder::new(window);
    let mut spreads: Vec<Spread> = Vec::new();
    let mut failure = None;
    for thread in threads {
        match thread.join().map_err(|_| "a driver thread panicked".to_owned()).flatten() {
            Ok(state) => {
                merged.merge(&state.recorder);
                spreads.resize(spreads.len().max(state.spreads.len()), Spread::default());
                for (into, from) in spreads.iter_mut().zip(&state.spreads) {
                    let twice = into.merge(from);
                    merged.faults.duplicated += twice;
                    merged.delivered -= twice;
                }
            }
            // The first reason is the cause; the others only followed.
            Err(error) if error.starts_with("another driver") => {
                failure.get_or_insert(error);
            }
            Err(error) => failure = Some(error),
        }
    }
    match failure {
        Some(failure) => Err(failure),
        None => Ok(merged),
    }
}

fn senders(roles: &[(Role, Option<usize>)]) -> usize {
    let receives = |role: &&Role| matches!(role, Role::Subscriber { .. } | Role::Responder { .. });
    roles.len() - roles.iter().map(|(role, _)| role).filter(receives).count()
}
