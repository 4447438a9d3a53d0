//! The clock of a run, and what is observed beside the load.
//!
//! The threads that make the load must not wait for /proc or for an admin listener, so the calling thread
//! does that. Every kind of run goes through here, which gives all of them the same intervals and facts.

use crate::host::{Activity, ProcessUsage};
use crate::interrupts;
use crate::meter::{ABORTED, Recorder, Shared, Window};
use crate::observer::{Bench, Observed, Observer};
use crate::progress::Reporter;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

const LOOK_FOR_SIGNALS: Duration = Duration::from_millis(50);
/// The metrics are read this long before the measured part, so that their cost is not the messages'.
const SCRAPE_NANOS: u64 = 200_000_000;

/// Everything measured by one run, before it is judged.
#[derive(Debug)]
pub struct Outcome {
    pub recorder: Recorder,
    pub window: Window,
    /// Activity of the machine by interval.
    pub activity: Vec<Activity>,
    pub observed: Observed,
    pub generator_cpu_seconds: f64,
    /// When the measured part began.
    pub started_unix_millis: u64,
    /// A signal ended the measured part.
    pub interrupted: bool,
    /// What the load's own checks and its clean-up have found.
    pub faults: Vec<String>,
    /// It counts answers to requests. The server may have stored a request whose answer is missing.
    pub counts_answers: bool,
}

/// Starts the clock and releases the drivers, then watches until the end. The drivers can end the measured
/// part sooner. With `awaits_drivers`, only they end it.
pub(super) fn supervise(
    bench: Bench<'_>,
    shared: &Shared,
    (window, awaits_drivers): (Window, bool),
    reporter: &mut Reporter,
) -> Result<Outcome, String> {
    let (workload, mut observer) = (bench.workload, Observer::new(bench));
    let unix = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let epoch = Instant::now();
    if !shared.stop.load(Ordering::Relaxed) {
        let _ = shared.epoch.set((epoch, unix.as_nanos() as u64));
    }
    shared.prepared.wait();
    if shared.stop.load(Ordering::Relaxed) {
        return Err(ABORTED.to_owned());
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
        reporter.interval(shared, (at - window.start) as f64 / 1e9);
        let counted = workload.count.is_some_and(|count| shared.sum(|driver| &driver.sent) >= count);
        if shared.stop.load(Ordering::Relaxed) || counted || at < next {
            break;
        }
    }
    while awaits_drivers && shared.ends_at.load(Ordering::Relaxed) == u64::MAX {
        std::thread::sleep(Duration::from_millis(1));
    }
    at = if awaits_drivers { shared.ends_at.load(Ordering::Relaxed) } else { at };
    shared.ends_at.store(at, Ordering::Relaxed);
    let (own_after, observed) = (own(), observer.end());
    reporter.end();
    Ok(Outcome {
        counts_answers: false,
        recorder: Recorder::new(window),
        window: Window { stop: at, ..window },
        activity,
        observed,
        generator_cpu_seconds: own_after.since(&own_before).cpu_seconds,
        started_unix_millis: (unix + Duration::from_nanos(window.start)).as_millis() as u64,
        interrupted,
        faults: Vec::new(),
    })
}
