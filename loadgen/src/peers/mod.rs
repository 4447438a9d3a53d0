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
use crate::interrupts;
use crate::result::RunResult;
use crate::series::{Turn, Variant, chosen};
use crate::trial::Read;
use crate::words::{say, verdict};
use figures::{Entry, Peers, RowResult, Spread};
use plan::Run;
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
    let (mut of_streams, mut of_messages) = (Vec::new(), Vec::new());
    if plan.streams {
        of_streams = chosen(&plan.rows, STREAM_ROWS, |row| row.name)?;
    } else {
        of_messages = chosen(&plan.rows, ROWS, |row| row.name)?;
    }
    let mut peers = Peers {
        started_unix_millis: std::time::UNIX_EPOCH.elapsed().ok().map(|time| time.as_millis() as u64),
        command_line: std::env::args().collect(),
        rounds: plan.rounds,
        seconds: plan.duration.as_secs_f64(),
        host: crate::host::Fingerprint::gather(),
        builds: Builds::of_command(),
        rows: Vec::new(),
    };
    let of_streams = of_streams.into_iter().map(|row| streams::measure(plan, read_streams, row));
    for result in of_streams.chain(of_messages.into_iter().map(|row| measure(plan, read, row))) {
        let result = result?;
        peers.builds = Builds::of_command();
        say(report::table(&result) + &peers.builds.line("  "));
        peers.rows.push(result);
        // Written after every row: what was measured is kept if a later one cannot run.
        plan.destination.write(|folder| report::write(&peers, folder))?;
        if interrupts::caught() {
            break;
        }
    }
    plan.destination.announce_page();
    let failed = peers.rows.iter().flat_map(|row| &row.entries).any(is_ringbolt_that_failed);
    Ok(verdict(!failed))
}

fn is_ringbolt_that_failed(entry: &Entry) -> bool {
    entry.system.starts_with("ringbolt") && !entry.failed.is_empty()
}

fn measure(plan: &Plan, read: Read, row: &'static Row) -> Result<RowResult, String> {
    let mut trial = read(row.flags).map_err(|error| format!("row {}: {error}", row.name))?;
    trial.workload.warm_up = plan.warm_up;
    trial.workload.duration = plan.duration;
    trial.workload.driver_cores = plan.driver_cores.clone();
    trial.server.cores = plan.server_cores.clone();
    let systems = plan.select(plan.programs.systems(row, &trial.workload.transport), System::label)?;
    let with_system = |system: &System| {
        let mut trial = trial.clone();
        trial.workload.transport = system.transport(&trial.workload.transport);
        (trial.workload.name, trial.server.program) = (system.label(), system.program());
        (trial.workload.dialect, trial.workload.batch) = (system.dialect(), system.batch());
        (system.label(), trial)
    };
    let series = plan.interleave(row.name, plan.rounds, systems.iter().map(with_system).collect(), Turn::Ran);
    let entries = series.variants().iter().map(entry).collect();
    let [name, about, flags] = [row.name, row.about, row.flags].map(str::to_owned);
    Ok(RowResult { name, about, flags, interrupted: interrupts::caught(), entries, notes: Vec::new() })
}

fn entry(Variant { label, runs, failures, .. }: &Variant<Run>) -> Entry {
    let results: Vec<&RunResult> = runs.iter().map(|run| &run.result).collect();
    let failed = results.iter().filter(|run| !run.verdict.pass).map(|run| run.verdict.reasons.join("; "));
    Entry {
        bytes_per_connection: Spread::over(runs, |run| {
            let grown = run.result.usage.server?.resident_bytes as f64 - run.resident_bytes_at_start? as f64;
            Some(grown / f64::from(run.result.workload.connections))
        }),
        ..Entry::of(label, &results, failed.chain(failures.iter().cloned()).collect())
    }
}
