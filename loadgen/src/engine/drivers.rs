//! Runs a workload on a pinned thread for each of its cores, and merges what those have measured.

use super::supervisor::{Outcome, supervise};
use crate::client::Client;
use crate::interrupts;
use crate::meter::{ABORTED, Meter, Recorder, Shared, Window};
use crate::observer::Bench;
use crate::outage::Timeline;
use crate::progress::Reporter;
use crate::workload::Workload;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// One driver's part in a run: its share of the schedule, and the start and end of the measured part.
///
/// A workload prepares, warms up and checks as it needs. Between [`Stage::begin`] and [`Stage::end`], its
/// client fills a recorder under the one supervisor, so that one judge makes the result of every kind of run.
pub struct Stage<'w> {
    pub number: usize,
    /// Its requests per operation of the whole rate. By default the drivers have equal shares.
    pub share: f64,
    /// Selects the times of random arrivals.
    pub seed: u64,
    pub(super) shared: Arc<Shared>,
    workload: &'w Workload,
    window: Window,
    has_begun: bool,
    has_stopped: bool,
    recorder: Option<Recorder>,
}

/// Calls `drive` on each core. With `counts_answers`, the workload warms up before its [`Stage::begin`], and
/// a closed loop is measured until its last answer. An error means that the run has no result.
pub(crate) fn run_drivers<T: Send>(
    bench @ Bench { workload, .. }: Bench<'_>,
    counts_answers: bool,
    reporter: &mut Reporter,
    drive: impl Fn(&mut Stage<'_>) -> Result<T, String> + Sync,
) -> Result<(Outcome, Vec<T>), String> {
    crate::dialect::greetings::begin_run();
    let (shared, drive) = (Arc::new(Shared::new(workload.driver_cores.len())), &drive);
    let window =
        Window::of(if counts_answers { Duration::ZERO } else { workload.warm_up }, workload.duration);
    let awaits_drivers = counts_answers && !workload.is_open_loop();
    let (outcome, ended) = std::thread::scope(|scope| {
        let start = |number| {
            let stage = Stage {
                number,
                share: 1.0 / shared.drivers.len() as f64,
                seed: 1,
                shared: Arc::clone(&shared),
                workload,
                window,
                has_begun: false,
                has_stopped: false,
                recorder: None,
            };
            let thread = std::thread::Builder::new().name(format!("driver-{number}"));
            thread.spawn_scoped(scope, move || stage.play(drive)).expect("cannot start a thread")
        };
        let threads = Vec::from_iter((0..workload.driver_cores.len()).map(start));
        shared.prepared.wait();
        if !shared.stop.load(Ordering::Relaxed) {
            reporter.on_connected.inspect(|wait| wait());
        }
        let outcome = supervise(bench, &shared, (window, awaits_drivers), reporter);
        shared.observed.get_or_init(|| ());
        let ended =
            threads.into_iter().map(|thread| thread.join().map_err(|_| "a driver thread panicked")?);
        (outcome, ended.collect::<Vec<Result<_, String>>>())
    });
    // The other errors have only followed the cause.
    if let Some(cause) = ended.iter().filter_map(|one| one.as_ref().err()).find(|error| *error != ABORTED) {
        return Err(cause.clone());
    }
    let (mut outcome, mut values) = (Outcome { counts_answers, ..outcome? }, Vec::new());
    for one in ended {
        let (recorder, value) = one?;
        outcome.recorder.merge(&recorder);
        values.push(value);
    }
    outcome.recorder.end_at(outcome.window.stop);
    Ok((outcome, values))
}

impl<'w> Stage<'w> {
    fn play<T>(
        mut self,
        drive: impl Fn(&mut Stage<'_>) -> Result<T, String>,
    ) -> Result<(Recorder, T), String> {
        let pinned = crate::cores::pin(self.workload.driver_cores[self.number]);
        pinned.map_err(|error| format!("{error}: choose an available core with --driver-cores"))?;
        // By default the kernel may end a sleep 50 µs late. If it refuses this, the send delay shows it.
        let _ = rustix::thread::set_current_timer_slack(NonZeroU64::new(1));
        let value = drive(&mut self)?;
        // A load that has failed before its measured part gets an empty one, so that the run has a result.
        if !self.has_begun {
            let meter = self.start()?;
            self.close(meter);
        }
        Ok((self.recorder.take().ok_or(ABORTED)?, value))
    }

    /// Starts the schedule of a phase that is not measured.
    pub fn rehearse(&self, client: &mut Client, time: Duration) {
        client.session.meter = self.meter(Window::of(Duration::ZERO, time));
        client.session.meter.origin = client.session.read_clock();
    }

    /// Waits for the other drivers, and starts the measured part. From now on a signal only ends the load, so
    /// that the run keeps its result.
    pub fn begin(&mut self, client: &mut Client) -> Result<(), String> {
        client.session.meter = self.start()?;
        client.session.meter.origin = client.session.time_of(self.shared.epoch.wait().0);
        client.heeds_signals = false;
        Ok(())
    }

    /// This driver's load has ended that long ago, or with `None` leaves the end to the supervisor. The last
    /// driver ends the measured part, unless its time is over already. The meter goes on taking answers.
    pub fn stop_clock(&mut self, ago: Option<Duration>) {
        if std::mem::replace(&mut self.has_stopped, true) {
            return;
        }
        let end = ago.map_or(u64::MAX, |ago| self.shared.now().saturating_sub(ago.as_nanos() as u64).max(1));
        self.shared.last_end.fetch_max(end, Ordering::SeqCst);
        if self.shared.loading.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.shared.ends_at.fetch_min(self.shared.last_end.load(Ordering::SeqCst), Ordering::Relaxed);
        }
    }

    /// Takes the client's meter, if it is that of the measured part.
    pub fn end(&mut self, client: &mut Client) {
        if client.session.meter.progress.is_some() {
            self.close(std::mem::replace(&mut client.session.meter, Meter::unpaced()));
        }
    }

    fn meter(&self, window: Window) -> Meter {
        let seed = self.seed.wrapping_add(7919 * self.number as u64);
        Meter::new(self.workload.pacing, self.share, seed, window)
    }

    /// The meter is made first, because its histograms take long enough to delay the first messages.
    fn start(&mut self) -> Result<Meter, String> {
        interrupts::check().map_err(|_| "interrupted before anything was measured")?;
        let mut meter = self.meter(self.window);
        meter.progress = Some((Arc::clone(&self.shared), self.number));
        if !self.workload.other_nodes.is_empty() {
            meter.recorder.timeline = Timeline::new(self.window.stop);
        }
        self.meet();
        self.shared.epoch.get().map(|_| meter).ok_or_else(|| ABORTED.to_owned())
    }

    fn meet(&mut self) {
        if !std::mem::replace(&mut self.has_begun, true) {
            self.shared.prepared.wait();
            self.shared.prepared.wait();
        }
    }

    fn close(&mut self, meter: Meter) {
        let (recorder, progress) = (meter.into_recorder(), &self.shared.drivers[self.number]);
        progress.tell(&recorder);
        progress.finish(&recorder, self.shared.now());
        self.recorder = Some(recorder);
        self.stop_clock(Some(Duration::ZERO));
        self.shared.observed.wait();
    }
}

impl Drop for Stage<'_> {
    /// Releases the other threads after an error or a panic.
    fn drop(&mut self) {
        if self.shared.observed.get().is_none() {
            self.shared.stop.store(true, Ordering::Relaxed);
            self.meet();
            self.shared.ends_at.fetch_min(self.shared.now().max(1), Ordering::Relaxed);
        }
        self.stop_clock(None);
    }
}
