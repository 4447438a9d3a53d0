//! What a run shows while it goes on: a bar on a terminal, a plain line a second otherwise.
//!
//! The reporter asks the drivers for the percentiles of an interval by its number, and waits for them. If it
//! only read their latest, a driver that is idle or late would make it repeat one interval and skip the next.

use crate::meter::Shared;
use crate::output::{grouped, time};
use crate::words::tell;
use crate::workload::Workload;
use indicatif::{ProgressBar, ProgressStyle};
use std::io::IsTerminal;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

const ANSWER_TIME_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub struct Reporter {
    quiet: bool,
    bar: Option<ProgressBar>,
    last: (f64, u64, u64),
    intervals: u64,
    /// The run connects, and then starts when this returns.
    pub(crate) on_connected: Option<fn()>,
}

impl Reporter {
    pub fn new(quiet: bool) -> Reporter {
        Reporter { quiet, ..Reporter::default() }
    }

    /// A line about what comes next.
    pub fn say(&self, text: &str) {
        if !self.quiet {
            tell(text);
        }
    }

    pub(crate) fn begin(&mut self, workload: &Workload) {
        (self.last, self.intervals) = ((0.0, 0, 0), 0);
        if self.quiet || !std::io::stderr().is_terminal() {
            return;
        }
        let bar = ProgressBar::new(workload.duration.as_millis() as u64);
        let style = ProgressStyle::with_template("{bar:32} {percent:>3}%  {msg}");
        bar.set_style(style.expect("a constant template"));
        self.bar = Some(bar);
    }

    pub(crate) fn interval(&mut self, shared: &Shared, seconds: f64) {
        if self.quiet {
            return;
        }
        self.intervals += 1;
        shared.drivers.iter().for_each(|driver| driver.asked.store(self.intervals, Ordering::Relaxed));
        let (sent, delivered) = (shared.sum(|driver| &driver.sent), shared.sum(|driver| &driver.delivered));
        let (before, sent_before, delivered_before) =
            std::mem::replace(&mut self.last, (seconds, sent, delivered));
        let span = (seconds - before).max(1e-9);
        let deadline = Instant::now() + ANSWER_TIME_MAX;
        let answers = shared.drivers.iter().map(|driver| driver.percentiles(self.intervals, deadline));
        let (p50, p99) = answers.fold((0, 0), |most, one| (one.0.max(most.0), one.1.max(most.1)));
        // Counts before the measured part belong to no interval of it.
        let first = before == 0.0 && sent_before == 0;
        let rates = if first {
            String::new()
        } else {
            let sent_rate = (sent - sent_before) as f64 / span;
            let delivered_rate = (delivered - delivered_before) as f64 / span;
            format!("{} sent/s  {} delivered/s  ", grouped(sent_rate), grouped(delivered_rate))
        };
        let losses = match shared.sum(|driver| &driver.disconnects) {
            0 => String::new(),
            count => format!("  {count} connections lost so far"),
        };
        let [p50, p99] = [p50, p99].map(|nanos| if nanos == 0 { "-".to_owned() } else { time(nanos) });
        let text = format!("{rates}p50 {p50}  p99 {p99}{losses}");
        match &self.bar {
            Some(bar) => {
                bar.set_position((seconds * 1000.0) as u64);
                bar.set_message(text);
            }
            // The last interval can be a part of a second.
            None if seconds.fract() > 0.0 => tell(format_args!("{seconds:6.2} s  {text}")),
            None => tell(format_args!("{seconds:6.0} s  {text}")),
        }
    }

    pub(crate) fn end(&mut self) {
        if let Some(bar) = self.bar.take() {
            bar.finish_and_clear();
        }
    }
}
