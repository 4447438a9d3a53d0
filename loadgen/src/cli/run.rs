//! The flags of one run, and the trial they describe.

use super::given::first_of;
use super::shared::{ProcessArgs, SharedArgs};
use super::streams::StreamsArgs;
use super::tasks::TasksArgs;
use super::transport::{Protocol, dialects};
use crate::dialect::Dialect;
use crate::launcher::{ServerPlan, Storage};
use crate::parse::name_of;
use crate::trial::{Job, Trial};
use crate::workload::{CLIENTS, Kind, Pacing, Sizes, Workload};
use crate::{production, streams, tasks};
use clap::Parser;
use clap::builder::PossibleValue;
use std::time::Duration;

/// Connections, messages per second and payload bytes of each preset.
const PRESETS: [(u32, f64, usize); 3] =
    [(1_000, 10_000.0, 1024), (5_000, 50_000.0, 512), (10_000, 100_000.0, 256)];

fn preset_value((connections, rate, payload): (u32, f64, usize)) -> PossibleValue {
    PossibleValue::new(format!("connections-{connections}"))
        .help(format!("{connections} connections, {rate} msg/s, {payload}-byte payloads"))
}

#[derive(Parser, Clone, Debug)]
#[command(mut_arg("batch", |flag| flag.requires("closed")))]
pub struct RunArgs {
    #[command(flatten)]
    pub shared: SharedArgs,
    /// Protocol to use
    #[arg(long, value_parser = dialects(), default_value = "native", help_heading = "Server")]
    dialect: Protocol,
    /// Connect to the started server over a Unix socket
    #[arg(long, conflicts_with = "address", help_heading = "Server")]
    pub unix: bool,
    /// Use shared memory with the started server or with --address unix:PATH; fails if the server declines
    #[arg(long, conflicts_with = "unix", help_heading = "Server")]
    pub shm: bool,
    /// Use two accounts with permissions, an export and a mapping, and give each message a trace header. A
    /// server at --address needs loadgen/workloads/production.conf
    #[arg(long, conflicts_with_all = ["user", "token", "creds", "lanes"], help_heading = "Server")]
    pub production: bool,
    #[command(flatten)]
    pub workload: Workload,
    #[command(flatten)]
    pub process: ProcessArgs,
    /// Replicas of the stream of stream-publish, in a cluster
    #[arg(long, value_name = "N", requires = "address", help_heading = "Workload")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=5))]
    pub replicas: Option<u8>,
    /// Number of subjects, assigned round-robin [default: one per publisher]
    #[arg(short = 'k', long, value_name = "N", help_heading = "Workload")]
    pub subjects: Option<u32>,
    /// Predefined load; overrides --publishers, --subscribers, --subjects, --rate and --payload
    #[arg(long, value_parser = PRESETS.map(preset_value), help_heading = "Workload")]
    pub preset: Option<String>,

    /// Send a new message whenever an earlier one completes (closed loop)
    #[arg(long, conflicts_with_all = ["rate", "ramp", "arrival", "find_max"], help_heading = "Pacing")]
    pub closed: bool,
    /// Messages in flight per publisher with --closed
    #[arg(long, value_name = "N", default_value_t = 1, requires = "closed", help_heading = "Pacing")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..), conflicts_with_all = ["rate", "ramp"])]
    pub window: u32,
}

/// The trial that flags describe, as one string.
pub fn read(flags: &str) -> Result<Trial, String> {
    parse(&Vec::from_iter(flags.split_whitespace().map(str::to_owned)))?.trial()
}

/// Reads the options of a run. An error leaves out clap's usage text.
pub fn parse(arguments: &[String]) -> Result<RunArgs, String> {
    let words = ["ringbolt-loadgen"].into_iter().chain(arguments.iter().map(String::as_str));
    RunArgs::try_parse_from(words).map_err(|error| {
        error.to_string().trim_start_matches("error: ").split("\n\n").next().unwrap_or_default().to_owned()
    })
}

impl RunArgs {
    pub fn trial(&self) -> Result<Trial, String> {
        let (nodes, kind) = (self.shared.addresses().len().max(1), self.workload.kind);
        if ![0, nodes].contains(&self.shared.server_pid.len()) {
            return Err("--server-pid must list one process per --address".to_owned());
        }
        let job = match kind {
            Kind::StreamPublish => {
                let (subjects, replicas) = (self.subjects.unwrap_or(1).into(), self.replicas.unwrap_or(1));
                let plan = StreamsArgs::parse_from(["streams", "stream-publish"]).plan;
                Job::Streams(streams::Plan { subjects, replicas, ..plan })
            }
            _ if self.replicas.is_some() => {
                return Err("--replicas requires --workload stream-publish".to_owned());
            }
            Kind::TaskCalls => {
                let plan = TasksArgs::parse_from(["tasks", "calls"]).plan();
                Job::Tasks(tasks::Plan { nodes, workers: vec![Duration::ZERO; nodes.max(8)], ..plan })
            }
            _ => Job::Messages,
        };
        let server = ServerPlan { unix: self.unix || self.shm, ..self.process.server()? };
        let mut trial = if matches!(job, Job::Messages) {
            self.shared.trial(job, self.messages(), self.dialect, &self.process, server)?
        } else if let Some(flag) = self.option_of_messages() {
            return Err(format!("{flag} does not apply to --workload {}", name_of(kind)));
        } else {
            let Workload { warm_up, duration, count, payload, .. } = self.workload.clone();
            let own = Workload { warm_up, duration, count, payload, ..Workload::named(name_of(kind)) };
            let server = ServerPlan { storage: Storage::Temporary, ..server };
            let protocol = Protocol { dialect: Dialect::Nats, ..self.dialect };
            self.shared.trial(job, own, protocol, &self.process, server)?
        };
        let workload = &mut trial.workload;
        if self.closed {
            workload.pacing = Pacing::Closed { window: self.window };
        } else if let Some((_, rate, _)) = self.preset() {
            workload.pacing = self.shared.open_loop_at(rate);
        }
        (workload.transport.shm, workload.transport.production) = (self.shm, self.production);
        if self.production {
            workload.transport.credentials = Some(production::Path::Direct.credentials());
        }
        Ok(trial)
    }

    fn preset(&self) -> Option<(u32, f64, usize)> {
        let name = self.preset.as_ref()?;
        PRESETS.into_iter().find(|&preset| preset_value(preset).matches(name, false))
    }

    /// The first given option that only messages have. Streams and tasks use one thread, and NATS.
    fn option_of_messages(&self) -> Option<&'static str> {
        let (own, is_stream) = (&self.workload, self.workload.kind == Kind::StreamPublish);
        let plain = Workload::named(String::new());
        first_of([
            ("--publishers", own.publishers != CLIENTS),
            ("--subscribers", own.subscribers != CLIENTS),
            ("--stalled", own.stalled > 0),
            ("--subjects", self.subjects.is_some() && !is_stream || self.subjects == Some(0)),
            ("--wildcard-share", own.wildcard_share > 0.0),
            ("--payload with several sizes", !matches!(own.payload, Sizes::Fixed(_))),
            ("--preset", self.preset.is_some()),
            ("--batch", own.batch > 1),
            ("--count", own.count.is_some() && is_stream),
            ("--unix or --shm", self.unix || self.shm),
            ("--production", self.production),
            ("--dialect", !matches!(self.dialect.dialect, Dialect::Native | Dialect::Nats)),
            ("an option of lanes or groups", !own.lanes.is_empty() || own.members != plain.members),
        ])
    }

    /// The workload of messages, with what its preset and its kind decide.
    fn messages(&self) -> Workload {
        let mut workload = self.workload.clone();
        workload.name = self.preset.clone().unwrap_or(name_of(workload.kind));
        workload.subjects = self.subjects.unwrap_or(workload.publishers);
        if let Some((connections, _, payload)) = self.preset() {
            [workload.publishers, workload.subscribers, workload.subjects] = [connections / 2; 3];
            workload.payload = Sizes::Fixed(payload);
        }
        if workload.kind == Kind::FanOut {
            (workload.publishers, workload.subjects) = (1, 1);
        }
        workload
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::Ramp;

    #[test]
    fn a_preset_sets_the_load() {
        let workload = read("--preset connections-5000").expect("valid").workload;
        assert_eq!(workload.name, "connections-5000");
        assert_eq!(workload.connections(), 5_000);
        assert_eq!(workload.payload, Sizes::Fixed(512));
        assert_eq!(workload.pacing, Pacing::Open { rate: Ramp::constant(50_000.0), poisson: false });
    }
}
