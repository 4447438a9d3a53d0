//! Synchronous publishes during ringbolt's checkpoints and outside them, told apart by its metrics.

use crate::client::Client;
use crate::histogram::{new_histogram, quantile};
use crate::remote::Remote;
use hdrhistogram::Histogram;
use ringbolt_driver::streams::Publisher;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// Between two readings of the metrics, which are at most this old.
const SLICE: Duration = Duration::from_millis(10);
/// A run goes on until it has seen so many and they support a P99, but for no longer than this.
const CHECKPOINTS_MIN: u64 = 3;
const OVERTIME_MAX: Duration = Duration::from_secs(30);

pub struct Checkpoints {
    count: u64,
    during: Histogram<u64>,
    outside: Histogram<u64>,
    /// The latencies of the last slice, if it seemed quiet: the next reading may yet be about it.
    doubtful: Vec<u64>,
}

/// Checkpoints so far, and whether one is under way.
type Reading = (u64, bool);

impl Checkpoints {
    /// The metrics are read between two publishes, so that none waits for that.
    pub fn measure(
        client: &mut Client,
        publisher: &mut Publisher<'_>,
        admin: SocketAddr,
        time: Duration,
    ) -> Result<Checkpoints, String> {
        let (mut seen, began, mut before) = (Checkpoints::new(), Instant::now(), read(admin)?);
        let enough = |seen: &Checkpoints| seen.count >= CHECKPOINTS_MIN && seen.ratio().is_some();
        let time_for = |seen: &Checkpoints| if enough(seen) { time } else { time + OVERTIME_MAX };
        while began.elapsed() < time_for(&seen) && !crate::interrupts::caught() {
            let (mut slice, slice_began) = (Vec::new(), Instant::now());
            while slice_began.elapsed() < SLICE {
                client.run(publisher, Duration::ZERO)?;
                slice.push(client.session.latest);
            }
            let after = read(admin)?;
            seen.add(before, slice, after);
            before = after;
        }
        Ok(seen)
    }

    fn new() -> Checkpoints {
        Checkpoints { count: 0, during: new_histogram(), outside: new_histogram(), doubtful: Vec::new() }
    }

    fn add(&mut self, before: Reading, slice: Vec<u64>, after: Reading) {
        self.count += after.0.saturating_sub(before.0);
        if before.1 || before != after {
            self.doubtful.drain(..).chain(slice).for_each(|nanos| self.during.saturating_record(nanos));
        } else {
            let quiet = std::mem::replace(&mut self.doubtful, slice);
            quiet.into_iter().for_each(|nanos| self.outside.saturating_record(nanos));
        }
    }

    pub fn line(&self) -> String {
        let [during, outside] = [&self.during, &self.outside].map(crate::output::summary);
        format!("  during {} checkpoints: {during}; outside: {outside}\n", self.count)
    }

    /// P99 during them, by P99 outside.
    pub fn ratio(&self) -> Option<f64> {
        Some(quantile(&self.during, 0.99)? as f64 / quantile(&self.outside, 0.99)? as f64)
    }
}

pub fn read(admin: SocketAddr) -> Result<Reading, String> {
    let metrics = Remote::default().metrics(admin)?;
    let checkpoints = metrics.sum("ringbolt_stream_checkpoints_total")?;
    Ok((checkpoints as u64, metrics.sum("ringbolt_stream_checkpointing")? > 0.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_publish_that_may_have_met_a_checkpoint_is_never_outside() {
        // One that the gauge shows, and one that is too short for that.
        let totals = [0, 0, 0, 0, 0, 1, 1, 1, 2, 2, 2];
        let reading = |place: usize| (totals[place], matches!(place, 3 | 4));
        let mut seen = Checkpoints::new();
        (1..totals.len()).for_each(|place| seen.add(reading(place - 1), vec![place as u64], reading(place)));
        let outside: Vec<u64> = seen.outside.iter_recorded().map(|each| each.value_iterated_to()).collect();
        assert_eq!((seen.count, seen.during.len(), outside), (2, 6, vec![1, 6, 9]));
    }
}
