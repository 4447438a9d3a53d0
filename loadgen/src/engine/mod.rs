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
pub mod recorder;
mod roles;
mod shared;
mod shm;
mod state;
mod strangers;
mod supervisor;
mod work;

use crate::observer::Observer;
use crate::payload::Pattern;
use crate::progress::Reporter;
use crate::sequence::Spread;
use crate::workload::{Pacing, Role, Workload};
use driver::Driver;
pub use driver::TOO_SLOW;
pub(crate) use interest::await_interest;
pub(crate) use leftovers::{Leftovers, Tenants};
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
pub(crate) use strangers::find_strangers;
pub use supervisor::Outcome;
use supervisor::{supervise, window_of};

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
    let mut leftovers = Leftovers::new(&workload, address, true, Names::durable_streams(&workload), None);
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
    outcome.faults.extend(leftovers.remove());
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
