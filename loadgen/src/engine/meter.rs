//! The schedule and the measurement of a load that has its own event loop, as streams and tasks have.
//!
//! Such a load checks its answers by rules of its own, and prepares and warms up as it needs. It then runs
//! under the same supervisor as the drivers of messages and fills the same recorder, so that one judge makes
//! the result of every kind of run.

use super::pacer::Pacer;
use super::recorder::{Recorder, Window};
use super::shared::Shared;
use super::supervisor::{Outcome, supervise, window_of};
use crate::observer::Observer;
use crate::outage::Timeline;
use crate::progress::Reporter;
use crate::workload::{Pacing, Workload};
use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

const SHOW_EVERY_NANOS: u64 = 1_000_000;

/// One phase of a load. Its methods take the times of the load's own clock, in nanoseconds.
pub struct Meter {
    /// When the phase began.
    origin: u64,
    /// Of an open loop.
    pacer: Option<Pacer>,
    /// How late each unanswered request was sent. Answers come almost in order, so they take these in turn.
    lateness: VecDeque<u64>,
    /// When the load last found its window full.
    held_at: u64,
    pub recorder: Recorder,
    /// The time of the answers that the recorder has not settled.
    answered_at: u64,
    shared: Option<Arc<Shared>>,
    shown_at: u64,
}

/// What a load on its own thread gets from [`run_load`].
pub struct Stage<'w> {
    workload: &'w Workload,
    shared: Arc<Shared>,
    /// Set when the server's usage has been read, which must not include the removal of the streams.
    observed: Arc<OnceLock<()>>,
    has_begun: bool,
}

/// Runs `load` on the first driver core. It returns its last meter, or an error if it could not start.
pub(crate) fn run_load<T: Send>(
    workload: &Workload,
    server_pid: Option<u32>,
    reporter: &mut Reporter,
    load: impl FnOnce(&mut Stage<'_>) -> Result<(Meter, T), String> + Send,
) -> Result<(Outcome, T), String> {
    crate::builds::begin_run();
    let (shared, observer) = (Arc::new(Shared::new(1, 0)), Observer::new(workload, server_pid));
    let observed = Arc::new(OnceLock::new());
    let mut stage =
        Stage { workload, shared: Arc::clone(&shared), observed: Arc::clone(&observed), has_begun: false };
    let drive = move || {
        let core = workload.driver_cores[0];
        let result = match core_affinity::set_for_current(core_affinity::CoreId { id: core }) {
            true => load(&mut stage),
            false => Err(format!("cannot run on core {core}: choose another with --driver-cores")),
        };
        drop(stage);
        result
    };
    let (outcome, result) = std::thread::scope(|scope| {
        let driver = scope.spawn(drive);
        shared.prepared.wait();
        if !shared.stop.load(Ordering::Relaxed) {
            reporter.connected();
        }
        // A closed loop is measured until its last answer, and an open one for the time of its schedule.
        let awaits_driver = matches!(workload.pacing, Pacing::Closed { .. });
        let window = window_of(Duration::ZERO, workload.duration);
        let outcome = supervise(workload, &shared, (window, awaits_driver), observer, reporter);
        observed.get_or_init(|| ());
        (outcome, driver.join())
    });
    let (mut meter, value) = result.map_err(|_| "the driver thread panicked")??;
    let mut outcome = Outcome { counts_answers: true, ..outcome? };
    outcome.recorder = Recorder::new(meter.recorder.window());
    outcome.recorder.merge(meter.settled());
    outcome.recorder.end_at(outcome.window.stop.min(meter.recorder.window().stop));
    outcome.recorder.find_outages();
    Ok((outcome, value))
}

impl Stage<'_> {
    /// Starts the measured part at the time that `clock` then tells. The meter is made beforehand, because
    /// its histograms take long enough to delay the first messages.
    pub fn begin(&mut self, mut meter: Meter, clock: impl FnOnce() -> u64) -> Meter {
        if !self.workload.other_nodes.is_empty() {
            meter.recorder.timeline = Timeline::new(meter.window().stop);
        }
        self.has_begun = true;
        self.shared.prepared.wait();
        self.shared.prepared.wait();
        Meter { origin: clock(), shared: Some(Arc::clone(&self.shared)), ..meter }
    }

    /// Gives a load that has failed before its measured part an empty one, so that the run has a result.
    pub fn skip(&mut self) -> Result<Meter, String> {
        crate::interrupts::check().map_err(|_| "interrupted before anything was measured")?;
        let meter = self.begin(Meter::unpaced(), || 0);
        self.end(&meter);
        Ok(meter)
    }

    /// Ends the measured part, unless its time is over already.
    pub fn end(&self, meter: &Meter) {
        self.end_before(meter, Duration::ZERO);
    }

    /// The same, without the last `silence`, in which the load has only waited for lost messages.
    pub fn end_before(&self, meter: &Meter, silence: Duration) {
        self.shared.drivers[0].finish(&meter.recorder, self.now());
        let end = self.now().saturating_sub(silence.as_nanos() as u64).max(1);
        self.shared.ends_at.fetch_min(end, Ordering::Relaxed);
        self.observed.wait();
    }

    fn now(&self) -> u64 {
        self.shared.epoch.get().map_or(0, |(epoch, _)| epoch.elapsed().as_nanos() as u64).max(1)
    }
}

impl Drop for Stage<'_> {
    /// Releases the supervisor, also after an error or a panic.
    fn drop(&mut self) {
        if !self.has_begun {
            self.shared.stop.store(true, Ordering::Relaxed);
            self.shared.prepared.wait();
            self.shared.prepared.wait();
        }
        self.shared.ends_at.fetch_min(self.now(), Ordering::Relaxed);
    }
}

impl Meter {
    /// For a phase that begins at `now`. Each request of an open loop carries `batch` messages.
    pub fn new(pacing: Pacing, batch: u64, seed: u64, now: u64, time: Duration) -> Meter {
        let pacer = match pacing {
            // The pacer ignores the lowest bit of its seed.
            Pacing::Open { rate, poisson } => {
                let seed = seed.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
                Some(Pacer::new(rate, 1.0 / batch as f64, poisson, seed))
            }
            Pacing::Closed { .. } => None,
        };
        let recorder = Recorder::new(window_of(Duration::ZERO, time));
        Meter {
            origin: now,
            pacer,
            lateness: VecDeque::new(),
            held_at: 0,
            recorder,
            answered_at: 0,
            shared: None,
            shown_at: 0,
        }
    }

    /// A closed loop that is no part of a result.
    pub fn unpaced() -> Meter {
        Meter::new(Pacing::Closed { window: 1 }, 1, 0, 0, Duration::from_secs(1))
    }

    /// When the schedule of an open loop has its next step, unless it is over.
    pub fn next_due(&self) -> Option<u64> {
        let next = self.pacer.as_ref()?.next();
        self.window().contains(next).then_some(self.origin + next)
    }

    /// If a request may be sent, counts its messages and returns when it was due. A closed loop always may.
    #[inline]
    pub fn take_due(&mut self, now: u64, messages: u64) -> Option<u64> {
        let due = match self.pacer {
            None => now,
            Some(_) => self.take_scheduled(now)?,
        };
        self.expect(now, messages);
        self.recorder.timeline.count(self.within(due), messages as i64);
        Some(due)
    }

    /// The load may not send, because too much is unanswered. That delay is the server's.
    #[inline]
    pub fn hold(&mut self, now: u64) {
        self.held_at = now;
    }

    /// Counts messages that the server has to deliver or to acknowledge.
    #[inline]
    pub fn expect(&mut self, now: u64, messages: u64) {
        let at = self.within(now);
        (0..messages).for_each(|_| self.recorder.sent(at, 1));
    }

    /// Counts an answer, with the latency of its request if that has a due time.
    #[inline]
    pub fn answered(&mut self, due: Option<u64>, now: u64, messages: u64, bytes_each: usize) {
        let at = if self.pacer.is_some() { now - self.origin } else { self.within(now) };
        self.recorder.received(at, messages, messages * bytes_each as u64);
        let Some(due) = due else { return };
        let (intended, latency) = (self.within(due), now.saturating_sub(due));
        self.recorder.timeline.count(intended, -(messages as i64));
        if intended + latency != self.answered_at {
            self.recorder.settle(std::mem::replace(&mut self.answered_at, intended + latency));
        }
        let lateness = self.lateness.pop_front().unwrap_or(0).min(latency);
        self.recorder.latency(intended, lateness, self.answered_at);
    }

    /// Counts the answer to a request whose latency is not the server's, such as that of a timer.
    pub fn answered_untimed(&mut self, now: u64, bytes: usize) {
        self.lateness.pop_front();
        self.answered(None, now, 1, bytes);
    }

    /// A connection has been useless `since` then. Returns the outage, for [`Meter::recover`].
    pub fn lose(&mut self, node: &str, since: u64, now: u64) -> usize {
        self.recorder.timeline.lose(node, since.saturating_sub(self.origin), now - self.origin)
    }

    pub fn recover(&mut self, outage: usize, now: u64) {
        self.lateness.clear();
        self.hold(now);
        self.recorder.timeline.recover(outage, now - self.origin);
    }

    /// Takes one turn of a loop that spins. See [`Recorder::turn`].
    #[inline]
    pub fn turn(&mut self, now: u64, nanos: u64, worked: bool) {
        self.recorder.turn(now.saturating_sub(self.origin), nanos, worked);
        self.show_progress(now);
    }

    /// Call this in every turn, also in an idle one.
    #[inline]
    pub fn show_progress(&mut self, now: u64) {
        if now >= self.shown_at + SHOW_EVERY_NANOS {
            self.shown_at = now;
            self.shared.iter().for_each(|shared| shared.drivers[0].tell(&self.recorder));
        }
    }

    /// The recorder, with every latency in its histograms.
    pub fn settled(&mut self) -> &Recorder {
        self.recorder.settle(self.answered_at);
        &self.recorder
    }

    fn take_scheduled(&mut self, now: u64) -> Option<u64> {
        loop {
            let due = self.next_due().filter(|&due| due <= now)?;
            if self.pacer.as_mut()?.advance() {
                self.lateness.push_back(now - due.max(self.held_at));
                return Some(due);
            }
        }
    }

    /// A time since the phase began. What a load does after its planned end counts as the last moment.
    #[inline]
    fn within(&self, now: u64) -> u64 {
        now.saturating_sub(self.origin).min(self.window().stop - 1)
    }

    #[inline]
    fn window(&self) -> Window {
        self.recorder.window()
    }
}
