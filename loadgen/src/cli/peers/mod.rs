//! `ringbolt-loadgen peers`: the same workloads against several servers, pinned alike, interleaved.

mod figures;
mod report;
mod rows;
mod systems;

use super::run::read;
use super::streams::read_streams;
use crate::builds::Builds;
use crate::files::read_file;
use crate::host::{Fingerprint, ProcessUsage, SyncTime};
use crate::launcher::Storage;
use crate::output::{Destination, about};
use crate::parse::{parse_cores, parse_time};
use crate::progress::Reporter;
use crate::result::RunResult;
use crate::series::{Series, Turn, chosen};
use crate::trial::Trial;
use crate::words::{say, verdict};
use crate::{cores, interrupts};
use figures::{Entry, Peers, RowResult};
use rows::{Aim, ROWS, Row, STREAM_ROWS};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use systems::{ProgramArgs, judge};

/// The generator's API calls give the server short turns for two seconds.
const STREAMS_WARM_UP_MIN: Duration = Duration::from_millis(2200);

#[derive(clap::Args, Debug)]
pub struct PeersArgs {
    #[command(flatten)]
    programs: ProgramArgs,
    /// Run the stream workloads instead; changes the default to 3 rounds
    #[arg(long, conflicts_with_all = ["redis_server", "mosquitto"])]
    streams: bool,
    /// Directory for stream storage [default: the temporary directory]
    #[arg(long, value_name = "DIR", requires = "streams")]
    directory: Option<PathBuf>,
    /// Workloads to run [default: all]
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    rows: Vec<String>,
    /// Run only the systems whose name starts with this, such as 'ringbolt, NATS'; may be repeated
    #[arg(long, value_name = "NAME", conflicts_with_all = ["again", "list"])]
    system: Vec<String>,
    /// List the workloads and exit
    #[arg(long)]
    list: bool,
    /// Runs per workload and system
    #[arg(long, value_name = "N", default_value_t = 5, default_value_if("streams", "true", "3"))]
    rounds: u32,
    /// Warm-up time of each run
    #[arg(long, value_name = "TIME", value_parser = parse_time, default_value = "500ms")]
    warm_up: Duration,
    /// Measurement time of each run
    #[arg(short, long, value_name = "TIME", value_parser = parse_time, default_value = "3s")]
    duration: Duration,
    /// Cores for the servers [default: the first free core]
    #[arg(long, value_name = "LIST")]
    server_cores: Option<String>,
    /// Cores for the generator [default: the last free core]
    #[arg(long, value_name = "LIST")]
    driver_cores: Option<String>,
    /// Print the results saved in DIR and regenerate their HTML report
    #[arg(long, value_name = "DIR", conflicts_with_all = ["rows", "out"])]
    again: Option<PathBuf>,
    /// Write peers.json and index.html to this directory
    #[arg(short, long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Do not print progress
    #[arg(short, long)]
    quiet: bool,
}

impl PeersArgs {
    pub fn run(&self) -> Result<ExitCode, String> {
        let rows = if self.streams { STREAM_ROWS } else { ROWS };
        if self.list {
            for Row { name, about, flags, .. } in rows {
                say(format_args!("{name:<12} {about}\n{:12} {flags}\n", ""));
            }
            return Ok(ExitCode::SUCCESS);
        }
        let destination = Destination { out: self.again.clone().or(self.out.clone()), quiet: self.quiet };
        let show = |row: &RowResult, builds: &Builds| say(report::of_row(row).text() + &builds.line("  "));
        if let Some(folder) = &self.again {
            let parse = |bytes: &[u8]| serde_json::from_slice(bytes).map_err(|error| error.to_string());
            let peers: Peers = read_file(&folder.join("peers.json"), parse)?;
            peers.rows.iter().for_each(|row| show(row, &peers.builds));
            return destination.write(|folder| report::write(&peers, folder)).map(|()| ExitCode::SUCCESS);
        }
        destination.create()?;
        let mut peers = Peers {
            started_unix_millis: about::now_unix_millis(),
            command_line: std::env::args().collect(),
            rounds: self.rounds,
            seconds: self.duration.as_secs_f64(),
            host: Fingerprint::gather(),
            builds: Builds::default(),
            rows: Vec::new(),
        };
        for row in chosen(&self.rows, rows, |row| row.name)?.into_iter().take_while(|_| !interrupts::caught())
        {
            let result = self.measure(row, &mut destination.reporter())?;
            peers.builds = Builds::of_command();
            show(&result, &peers.builds);
            peers.rows.push(result);
            // Written after every row: what was measured is kept if a later one cannot run.
            destination.write(|folder| report::write(&peers, folder))?;
        }
        destination.announce("index.html");
        let mut entries = peers.rows.iter().flat_map(|row| &row.entries);
        Ok(verdict(!entries.any(|entry| entry.system.starts_with("ringbolt") && !entry.failed.is_empty())))
    }

    /// Runs each system once a round, on a new server.
    fn measure(&self, row: &Row, reporter: &mut Reporter) -> Result<RowResult, String> {
        let directory = self.directory.clone().unwrap_or_else(std::env::temp_dir);
        let disk = self.streams.then(|| SyncTime::measure(&directory)).transpose()?;
        let systems = self.systems(row)?;
        // Such a run is long, and is compared with itself.
        let is_alone = matches!(row.aims, [Aim::Checkpoints(_)]);
        let mut series = Series::of(&systems).in_rounds(if is_alone { 1 } else { self.rounds });
        reporter.say(&format!("row {}", row.name));
        // A system that cannot do the row does not end the others' runs. A signal does, and the row says so.
        let _ = series
            .run(reporter, |place, _| Ok(once(systems[place].clone()).map_or_else(Turn::Failed, Turn::Ran)));
        let entries = series.variants().iter().map(|one| Entry::of(&one.label, &one.runs, &one.failures));
        let (entries, mut notes) = (Vec::from_iter(entries), Vec::new());
        if let Some(disk) = disk {
            let checkpoints =
                series.into_runs().pop().filter(|_| is_alone).and_then(|(run, _)| run.particulars);
            let slowdown = checkpoints.as_ref().and_then(|seen| seen.figures["checkpoint_slowdown"].as_f64());
            notes.extend(
                [disk.to_string()].into_iter().chain(checkpoints.map(|seen| seen.text.trim().to_owned())),
            );
            notes.extend(
                row.aims
                    .iter()
                    .filter_map(|&aim| judge(aim, row.figure, &entries, disk.median_micros, slowdown)),
            );
        }
        let [name, about, flags] = [row.name, row.about, row.flags].map(str::to_owned);
        Ok(RowResult { name, about, flags, interrupted: interrupts::caught(), entries, notes })
    }

    /// Those of a row's systems that `--system` names.
    fn systems(&self, row: &Row) -> Result<Vec<Trial>, String> {
        let mut trial = if self.streams { read_streams(row.flags) } else { read(row.flags) }?;
        let drivers = self.driver_cores.as_deref().map(parse_cores).transpose()?;
        (trial.server.cores, trial.workload.driver_cores) =
            cores::divide(self.server_cores.as_deref(), drivers);
        (trial.workload.warm_up, trial.workload.duration) = (self.warm_up, self.duration);
        let mut all = if self.streams {
            trial.workload.warm_up = self.warm_up.max(STREAMS_WARM_UP_MIN);
            trial.workload.driver_cores.truncate(1);
            trial.server.storage = Storage::at(self.directory.clone());
            self.programs.of_streams(row, &trial)
        } else {
            self.programs.of_messages(row, &trial)
        };
        let is_named = |system: &Trial, name: &String| system.workload.name.starts_with(name);
        if let Some(name) = self.system.iter().find(|name| !all.iter().any(|system| is_named(system, name))) {
            let labels = Vec::from_iter(all.iter().map(|system| &system.workload.name));
            return Err(format!("--system {name:?} is not in this row: choose from {labels:?}"));
        }
        all.retain(|system| self.system.is_empty() || self.system.iter().any(|name| is_named(system, name)));
        Ok(all)
    }
}

/// The run, and the resident bytes of its server before it.
fn once(mut trial: Trial) -> Result<(RunResult, Option<u64>), String> {
    let server = trial.reach()?;
    cores::warn_of_sharing(server.pid.as_slice(), &trial.workload.driver_cores);
    let at_start = server.pid.and_then(|pid| Some(ProcessUsage::read(pid).ok()?.resident_bytes));
    Ok((trial.measure_at(&server, &mut Reporter::new(true))?, at_start))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Alone {
        #[command(flatten)]
        peers: PeersArgs,
    }

    #[test]
    fn every_row_is_a_workload_for_nats_server_and_ringbolt() {
        for (flags, rows) in [(&[][..], ROWS), (&["--streams"], STREAM_ROWS)] {
            let peers = Alone::parse_from([&["peers", "--nats-server=nats"], flags].concat()).peers;
            for row in rows {
                let systems = peers.systems(row).expect(row.name);
                let has = |name| systems.iter().any(|system| system.workload.name.starts_with(name));
                assert!(
                    has("ringbolt") && has("nats-server") != row.name.starts_with("checkpoints"),
                    "{row:?}"
                );
            }
        }
    }
}
