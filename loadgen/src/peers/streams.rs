//! A row of streams: ringbolt, always synced, beside nats-server by default and always synced.

use super::figures::{Entry, RowResult};
use super::plan::{Plan, Run};
use super::report::ratio;
use super::rows::Figure;
use super::stream_rows::{Aim, StreamRow};
use crate::host::SyncTime;
use crate::interrupts;
use crate::launcher::{Program, Storage};
use crate::series::{Turn, Variant};
use crate::streams::{Bound, Kind};
use crate::trial::{Job, Read};
use std::time::Duration;

/// The generator's API calls give the server short turns for two seconds.
const WARM_UP_MIN: Duration = Duration::from_millis(2200);
const LAZY: &str = "nats-server, default";
const ALWAYS: &str = "nats-server, always";
const BALANCED: &str = "ringbolt, always, balanced";
const SPINNING: &str = "ringbolt, always, latency";

pub fn measure(plan: &Plan, read: Read, row: &StreamRow) -> Result<RowResult, String> {
    let mut trial = read(row.flags)?;
    (trial.workload.warm_up, trial.workload.duration) = (plan.warm_up.max(WARM_UP_MIN), plan.duration);
    trial.workload.driver_cores = vec![plan.driver_cores[0]];
    let directory = plan.directory.clone().unwrap_or_else(std::env::temp_dir);
    let disk = SyncTime::measure(&directory)?;
    (trial.server.cores, trial.server.storage) = (plan.server_cores.clone(), Storage::Below(directory));
    // Such a run is long, and is compared with itself.
    let alone = matches!(&trial.job, Job::Streams(job) if job.kind == Kind::Checkpoints);
    let selected = plan.select(systems(plan, row, alone), |(label, _)| label.to_string())?;
    let with_program = |(label, program): (&str, Program)| {
        let mut trial = trial.clone();
        trial.server.program = program;
        (label.to_owned(), trial)
    };
    let if_passed = |run: Run| match &run.result.verdict {
        verdict if verdict.pass => Turn::Ran(run),
        verdict => Turn::Failed(verdict.reasons.join("; ")),
    };
    let (rounds, trials) = (if alone { 1 } else { plan.rounds }, selected.into_iter().map(with_program));
    let series = plan.interleave(row.name, rounds, trials.collect(), if_passed);
    let entry = |Variant { label, runs, failures, .. }: &Variant<Run>| {
        Entry::of(label, &Vec::from_iter(runs.iter().map(|run| &run.result)), failures.clone())
    };
    let entries: Vec<Entry> = series.variants().iter().map(entry).collect();
    let first = series.variants()[0].runs.first().filter(|_| alone);
    let checkpoints = first.and_then(|run| run.result.particulars.as_ref());
    let mut notes = vec![disk.to_string()];
    notes.extend(checkpoints.map(|seen| seen.text.trim().to_owned()));
    let slowdown = checkpoints.and_then(|seen| seen.figures["checkpoint_slowdown"].as_f64());
    notes.extend(row.aims.iter().map(|&aim| judge(aim, row.figure, &entries, disk.median_micros, slowdown)));
    let [name, about, flags] = [row.name, row.about, row.flags].map(str::to_owned);
    Ok(RowResult { name, about, flags, interrupted: interrupts::caught(), entries, notes })
}

fn systems(plan: &Plan, row: &StreamRow, alone: bool) -> Vec<(&'static str, Program)> {
    let ringbolt =
        |wait| Program::ringbolt(&format!("--streams-sync always --wait {wait} --admin 127.0.0.1:0"));
    let mut systems = Vec::new();
    if let Some(path) = plan.programs.nats_server.as_ref().filter(|_| !alone) {
        let nats = |syncs_always| Program::Nats { path: path.clone(), syncs_always };
        systems.push((LAZY, nats(false)));
        systems
            .extend(row.aims.iter().any(|aim| matches!(aim, Aim::Always(_))).then(|| (ALWAYS, nats(true))));
    }
    systems.push((BALANCED, ringbolt("balanced")));
    if row.aims.iter().any(|aim| matches!(aim, Aim::LazySpinning(_))) {
        systems.push((SPINNING, ringbolt("latency")));
    }
    systems
}

fn judge(aim: Aim, figure: Figure, entries: &[Entry], sync_micros: f64, slowdown: Option<f64>) -> String {
    let of = |label: &str| entries.iter().find(|entry| entry.system == label && entry.failed.is_empty());
    let better = |one, than| ratio(figure, of(than)?, of(one)?);
    let (what, found, bound) = match aim {
        Aim::Lazy(times) => {
            ("speedup over nats-server's default", better(BALANCED, LAZY), Bound::AtLeast(times))
        }
        Aim::LazySpinning(times) => {
            ("speedup with --wait latency", better(SPINNING, LAZY), Bound::AtLeast(times))
        }
        Aim::Always(bound) if figure == Figure::P50 => {
            ("p50 relative to nats-server with sync always", better(ALWAYS, BALANCED), bound)
        }
        Aim::Always(bound) => {
            ("rate relative to nats-server with sync always", better(BALANCED, ALWAYS), bound)
        }
        Aim::Disk => {
            let p50 = of(BALANCED).and_then(|entry| entry.p50_micros).map(|p50| p50.median);
            ("p50 in µs (limit: 1.5 disk syncs + 30 µs)", p50, Bound::AtMost(1.5 * sync_micros + 30.0))
        }
        Aim::Checkpoints(times) => {
            ("p99 during checkpoints relative to outside", slowdown, Bound::AtMost(times))
        }
    };
    format!("{what}: {}", found.map_or("not measured".to_owned(), |found| bound.verdict(found)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::figures::Spread;
    use crate::result::RunResult;

    #[test]
    fn a_rate_must_be_high_and_a_latency_low() {
        let entries = [(LAZY, 100.0), (ALWAYS, 400.0), (BALANCED, 200.0)].map(|(label, figure)| {
            let spread = Spread::over(&[figure], |&figure| Some(figure));
            Entry {
                rate_per_second: spread,
                p50_micros: spread,
                ..Entry::of(label, &[] as &[RunResult], Vec::new())
            }
        });
        for (aim, figure, end) in [
            (Aim::Lazy(1.5), Figure::Rate, "2.00, target ≥ 1.5: met"),
            (Aim::Lazy(1.5), Figure::P50, "0.50, target ≥ 1.5: MISSED"),
            (Aim::Always(Bound::AtLeast(1.0)), Figure::Rate, "0.50, target ≥ 1.0: MISSED"),
            (Aim::Always(Bound::AtMost(0.6)), Figure::P50, "0.50, target ≤ 0.6: met"),
            (Aim::Disk, Figure::P50, "200.00, target ≤ 180.0: MISSED"),
            (Aim::LazySpinning(3.0), Figure::P50, "not measured"),
        ] {
            let verdict = judge(aim, figure, &entries, 100.0, None);
            assert!(verdict.ends_with(end), "{verdict}");
        }
    }
}
