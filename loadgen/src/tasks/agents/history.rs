//! The servers' memory and disk over the time of a run, and whether they have levelled.

use crate::client::Client;
use crate::host::allocated_bytes;
use crate::interrupts;
use crate::tasks::rig::Scene;
use crate::words::say;
use ringbolt_driver::tasks::requests::Progress;
use serde::Serialize;
use serde_json::Value;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

/// The table has so many rows after its first, and a third of the run is a whole number of them.
const ROWS: u32 = 30;
const SAMPLES_PER_ROW_MAX: u32 = 12;
const OVERTIME: Duration = Duration::from_millis(10);
const MIB: f64 = (1 << 20) as f64;
const HEADING: &str = "   seconds       tasks  input MiB  CPU s  resident MiB  disk MiB  stored MiB\n";

/// What a workload has measured, with the names in `tasks.json`. Those of several drivers are added up.
pub type Figures = Vec<(String, f64)>;

type Amount = fn(&Sample) -> u64;
const AMOUNTS: [(&str, Amount); 3] = [
    ("resident", |sample| sample.resident_bytes),
    ("disk", |sample| sample.disk_bytes),
    ("stored", |sample| sample.stored_bytes),
];

/// Of all nodes together.
#[derive(Clone, Copy, Default, Serialize)]
pub struct Sample {
    seconds: f64,
    /// Those that have finished, with their children.
    tasks: u64,
    input_bytes: u64,
    cpu_seconds: f64,
    resident_bytes: u64,
    /// The allocated blocks of the stores.
    disk_bytes: u64,
    /// The messages in the account's streams.
    stored_bytes: u64,
}

#[derive(Default)]
pub struct History {
    pub samples: Vec<Sample>,
}

impl History {
    /// Applies `load` for the run's duration. If the generator has started the servers on this host, another
    /// thread of the first driver takes and prints samples meanwhile.
    pub fn record(
        &mut self,
        servers: &Scene<'_>,
        progress: &Progress,
        mut load: impl FnMut(Duration) -> Result<(), String>,
    ) -> Result<(), String> {
        let ((running, stop), time) = (mpsc::channel(), servers.workload.duration);
        if servers.plan.stores.is_empty() || servers.driver > 0 {
            return load(time);
        }
        std::thread::scope(|scope| {
            let sampler = scope.spawn(move || self.sample(servers, progress, time, &stop));
            let mut outcome = load(time);
            // A sample that is late must not find an idle server.
            while outcome.is_ok() && !sampler.is_finished() && !interrupts::caught() {
                outcome = load(OVERTIME);
            }
            drop(running);
            let sampled = sampler.join().map_err(|_| "the sampler panicked")?;
            outcome.and(sampled)
        })
    }

    /// Call this only after a whole run.
    pub fn figures(&self) -> Figures {
        let [first, .., last] = self.samples[..] else { return Figures::new() };
        let tasks = (last.tasks - first.tasks) as f64;
        let cpu_micros = 1e6 * (last.cpu_seconds - first.cpu_seconds);
        let mut figures = vec![
            ("tasks".to_owned(), tasks),
            ("tasks_per_second".to_owned(), tasks / (last.seconds - first.seconds)),
        ];
        if tasks > 0.0 {
            figures.push(("server_cpu_micros_per_task".to_owned(), cpu_micros / tasks));
        }
        for (name, amount) in AMOUNTS {
            for (third, samples) in ["middle", "last"].into_iter().zip(self.thirds()) {
                let peak = samples.iter().map(amount).max().unwrap_or(0) as f64;
                figures.push((format!("{name}_mean_bytes_in_{third}_third"), mean(samples, amount).round()));
                figures.push((format!("{name}_peak_bytes_in_{third}_third"), peak));
            }
            figures.push((format!("{name}_drift_percent"), 100.0 * self.drift(amount)));
        }
        figures
    }

    /// Describes the first amount whose mean has changed by more than this share.
    pub fn drift_above(&self, most: f64) -> Option<String> {
        interrupts::check().ok().filter(|()| !self.samples.is_empty())?;
        let (name, amount) = AMOUNTS.into_iter().find(|&(_, amount)| self.drift(amount).abs() > most)?;
        let percent = 100.0 * self.drift(amount);
        Some(format!("the {name} bytes changed by {percent:+.1} % from the middle third to the last"))
    }

    fn drift(&self, amount: Amount) -> f64 {
        let [middle, last] = self.thirds().map(|samples| mean(samples, amount));
        (last - middle) / middle.max(1.0)
    }

    /// The middle and the last.
    fn thirds(&self) -> [&[Sample]; 2] {
        let third = self.samples.len() / 3;
        [&self.samples[third + 1..=2 * third], &self.samples[2 * third + 1..]]
    }

    /// It ends early when the sender of `stop` is dropped.
    fn sample(
        &mut self,
        servers: &Scene<'_>,
        progress: &Progress,
        time: Duration,
        stop: &Receiver<()>,
    ) -> Result<(), String> {
        // At most one sample per second, unless the rows need more.
        let per_row = (time / ROWS).as_secs().clamp(1, SAMPLES_PER_ROW_MAX.into()) as u32;
        let began = Instant::now();
        say(HEADING);
        for number in 0..=ROWS * per_row {
            let pause = (time / (ROWS * per_row) * number).saturating_sub(began.elapsed());
            if stop.recv_timeout(pause) == Err(RecvTimeoutError::Disconnected) {
                break;
            }
            let sample = Sample::take(began, servers, progress)?;
            if number % per_row == 0 {
                say(sample.row());
            }
            self.samples.push(sample);
        }
        Ok(())
    }
}

impl Sample {
    fn take(began: Instant, servers: &Scene<'_>, progress: &Progress) -> Result<Sample, String> {
        let usage = servers.usage().ok_or("cannot read the server's memory")?;
        let (seconds, tasks) = (began.elapsed().as_secs_f64(), progress.tasks.load(Ordering::Relaxed));
        let input_bytes = progress.input_bytes.load(Ordering::Relaxed);
        let account = Client::connect(&servers.nodes[0])?.api("INFO", &Value::Null)?;
        Ok(Sample {
            seconds,
            tasks,
            input_bytes,
            cpu_seconds: usage.cpu_seconds,
            resident_bytes: usage.resident_bytes,
            disk_bytes: servers.plan.stores.iter().map(|store| allocated_bytes(store)).sum(),
            stored_bytes: account["storage"].as_u64().ok_or("the account's info has no storage")?,
        })
    }

    fn row(&self) -> String {
        let Sample { seconds, tasks, cpu_seconds, .. } = self;
        let [resident, disk, stored] = AMOUNTS.map(|(_, amount)| amount(self) as f64 / MIB);
        let input = self.input_bytes as f64 / MIB;
        format!("{seconds:>10.1}{tasks:>12}{input:>11.1}{cpu_seconds:>7.1}")
            + &format!("{resident:>14.1}{disk:>10.1}{stored:>12.1}\n")
    }
}

fn mean(samples: &[Sample], amount: Amount) -> f64 {
    samples.iter().map(amount).sum::<u64>() as f64 / samples.len() as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(disk_bytes: impl Fn(u64) -> u64) -> History {
        let sample = |number| Sample { disk_bytes: disk_bytes(number), ..Sample::default() };
        History { samples: (0..=30).map(sample).collect() }
    }

    #[test]
    fn steady_growth_is_drift_and_a_start_or_a_sawtooth_is_not() {
        let growth = history(|number| 100 * number).drift_above(0.2).expect("drift");
        assert!(growth.contains("disk bytes changed by +64.5 %"), "{growth}");
        assert_eq!(history(|number| 100 * number.min(10)).drift_above(0.0), None);
        assert_eq!(history(|number| 100 + 100 * (number % 5)).drift_above(0.0), None);
    }
}
