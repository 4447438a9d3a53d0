//! `ringbolt-loadgen peers`: the same workloads against several servers, pinned alike, interleaved.

mod figures;
mod plan;
mod report;
mod rows;
mod stream_rows;
mod streams;
mod systems;

pub use plan::Plan;
pub use rows::ROWS;
pub use stream_rows::STREAM_ROWS;
pub use systems::Programs;

use crate::builds::Builds;
use crate::host::ProcessUsage;
use crate::interrupts;
use crate::progress::Reporter;
use crate::result::RunResult;
use crate::trial::{Read, Trial};
use crate::words::say;
use figures::{Entry, Peers, RowResult, Spread};
use rows::Row;
use std::io::Write;
use std::process::ExitCode;
use systems::System;

pub fn run(plan: &Plan, read: Read, read_streams: Read) -> Result<ExitCode, String> {
    let rows: Vec<[&str; 3]> = if plan.streams {
        STREAM_ROWS.iter().map(|row| [row.name, row.about, row.flags]).collect()
    } else {
        ROWS.iter().map(|row| [row.name, row.about, row.flags]).collect()
    };
    if plan.list {
        rows.iter()
            .for_each(|[name, about, flags]| say(format_args!("{name:<12} {about}\n{:12} {flags}\n", "")));
        return Ok(ExitCode::SUCCESS);
    }
    if let Some(folder) = &plan.again {
        let named = |error: std::io::Error| format!("{}: {error}", folder.display());
        let peers = report::load(folder).map_err(named)?;
        report::write(&peers, folder).map_err(named)?;
        let tables: String =
            peers.rows.iter().map(|row| report::table(row) + &peers.builds.line("  ")).collect();
        // Whoever reads may have read enough.
        let _ = std::io::stdout().write_all(tables.as_bytes());
        return Ok(ExitCode::SUCCESS);
    }
    let chosen = chosen(&plan.rows, &rows.iter().map(|row| row[0]).collect::<Vec<_>>())?;
    let mut peers = Peers {
        started_unix_millis: std::time::UNIX_EPOCH.elapsed().ok().map(|time| time.as_millis() as u64),
        command_line: std::env::args().collect(),
        rounds: plan.rounds,
        seconds: plan.duration.as_secs_f64(),
        host: crate::host::Fingerprint::gather(),
        builds: Builds::of_command(),
        rows: Vec::new(),
    };
    for place in chosen {
        let result = if plan.streams {
            streams::measure(plan, read_streams, &STREAM_ROWS[place])?
        } else {
            measure(plan, read, &ROWS[place])?
        };
        peers.builds = Builds::of_command();
        say(report::table(&result) + &peers.builds.line("  "));
        peers.rows.push(result);
        // Written after every row: what was measured is kept if a later one cannot run.
        if let Some(folder) = &plan.out {
            report::write(&peers, folder)
                .map_err(|error| format!("cannot write to {}: {error}", folder.display()))?;
        }
        if interrupts::caught() {
            break;
        }
    }
    if let Some(folder) = &plan.out {
        say(format_args!("\nwritten to {}\n", folder.join("index.html").display()));
    }
    let failed = peers.rows.iter().flat_map(|row| &row.entries).any(is_ringbolt_that_failed);
    Ok(if failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

fn is_ringbolt_that_failed(entry: &Entry) -> bool {
    entry.system.starts_with("ringbolt") && !entry.failed.is_empty()
}

/// Their places among the known ones.
fn chosen(names: &[String], known: &[&str]) -> Result<Vec<usize>, String> {
    if names.is_empty() {
        return Ok((0..known.len()).collect());
    }
    let find = |name: &String| {
        known
            .iter()
            .position(|row| row == name)
            .ok_or_else(|| format!("unknown row '{name}': choose from {}", known.join(", ")))
    };
    names.iter().map(find).collect()
}

fn measure(plan: &Plan, read: Read, row: &'static Row) -> Result<RowResult, String> {
    let mut trial = read(row.flags).map_err(|error| format!("row {}: {error}", row.name))?;
    trial.workload.warm_up = plan.warm_up;
    trial.workload.duration = plan.duration;
    trial.workload.driver_cores = plan.driver_cores.clone();
    trial.server.cores = plan.server_cores.clone();
    let systems = plan.select(plan.programs.systems(row, &trial.workload.transport), System::label)?;
    let labels: Vec<String> = systems.iter().map(System::label).collect();
    let results = plan.interleave(row.name, plan.rounds, &labels, |place| once(&trial, &systems[place]));
    let mut entries = Vec::new();
    for (system, (runs, broken)) in systems.iter().zip(results) {
        let mut entry = entry(system, &runs);
        entry.failed.extend(broken);
        entries.push(entry);
    }
    let [name, about, flags] = [row.name, row.about, row.flags].map(str::to_owned);
    Ok(RowResult { name, about, flags, interrupted: interrupts::caught(), entries, notes: Vec::new() })
}

struct Run {
    result: RunResult,
    resident_bytes_at_start: Option<u64>,
}

fn once(trial: &Trial, system: &System) -> Result<Run, String> {
    let mut trial = trial.clone();
    trial.workload.transport = system.transport(&trial.workload.transport);
    (trial.workload.name, trial.server.program) = (system.label(), system.program());
    (trial.workload.dialect, trial.workload.batch) = (system.dialect(), system.batch());
    let server = trial.reach()?;
    crate::cores::warn_of_sharing(server.pid().as_slice(), &trial.workload.driver_cores);
    let at_start = server.pid().and_then(|pid| ProcessUsage::read(pid).ok());
    let resident_bytes_at_start = at_start.map(|usage| usage.resident_bytes);
    let result = trial.measure_at(&server, &mut Reporter::new(true))?;
    Ok(Run { result, resident_bytes_at_start })
}

fn entry(system: &System, runs: &[Run]) -> Entry {
    let results: Vec<&RunResult> = runs.iter().map(|run| &run.result).collect();
    let failed = results.iter().filter(|run| !run.verdict.pass).map(|run| run.verdict.reasons.join("; "));
    Entry {
        bytes_per_connection: Spread::over(runs, |run| {
            let grown = run.result.usage.server?.resident_bytes as f64 - run.resident_bytes_at_start? as f64;
            Some(grown / f64::from(run.result.workload.connections))
        }),
        ..Entry::of(&system.label(), &results, failed.collect())
    }
}
