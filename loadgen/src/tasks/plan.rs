//! What a run of `tasks` is to do, and where its connections go.

use crate::parse::{name_of, parse_share, parse_time};
use crate::workload::{Pacing, Workload};
use clap::builder::{ArgPredicate, RangedU64ValueParser};
use clap::{Args, ValueEnum, value_parser};
use ringbolt_driver::tasks::jobs::Queue;
use ringbolt_driver::tasks::mixed::Kind;
use std::path::PathBuf;
use std::time::Duration;

const WORKERS_MAX: usize = 1000;
const KINDS: [(&str, Kind); 6] = [
    ("plain", Kind::Plain),
    ("output", Kind::Output),
    ("children", Kind::Children),
    ("signal", Kind::Signal),
    ("timer", Kind::Timer),
    ("lasting", Kind::Lasting),
];
/// The least is that of `ringbolt task setup`: half of it is a step's deadline.
const MAX_AGES: [Duration; 2] = [Duration::from_secs(10), Duration::from_secs(10_000 * 3600)];

type Times = Vec<Duration>;

#[derive(Args, Clone, Debug)]
pub struct Plan {
    /// Load to apply
    pub workload: Operation,
    /// An in-memory or durable ack group, or a pull consumer with batch 1 [default: memory; durable for
    /// results; pull with --nats-server]
    #[arg(long, default_value = "memory", hide_default_value = true)]
    #[arg(default_value_if("nats_server", ArgPredicate::IsPresent, "pull"))]
    #[arg(default_value_if("workload", "results", "durable"))]
    pub queue: Queue,
    /// Time per job of each worker, on each of --driver-cores [default: 1ms,3x100ms for waiting, otherwise
    /// 8x0s]
    #[arg(long, value_name = "[Nx]TIME,...", value_parser = parse_workers, hide_default_value = true)]
    #[arg(default_value = "8x0s", default_value_if("workload", "waiting", "1ms,3x100ms"))]
    pub workers: Times,
    /// Selects the arrival times, for waiting
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub seed: u64,
    /// Jobs that a worker may hold [default: 1 for waiting, otherwise 256]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=65_536))]
    #[arg(default_value_t = 256, default_value_if("workload", "waiting", "1"), hide_default_value = true)]
    pub prefetch: u32,
    /// Like --prefetch, as the option `inflight` of an in-memory group
    #[arg(long, value_name = "N", conflicts_with = "prefetch")]
    #[arg(value_parser = value_parser!(u32).range(1..=65_536))]
    pub inflight: Option<u32>,
    /// More options of the group, such as 'balance=latency;breaker=off'
    #[arg(long, value_name = "OPTIONS")]
    pub group_options: Option<String>,
    /// Number of tasks; calls ends early after so many [default: 1000 for output, 1000000 for suspended]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=100_000_000))]
    pub tasks: Option<u32>,
    /// Chunks in each write, for output
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u16).range(1..=4096))]
    pub gather: u16,
    /// Leave the tasks of calls and their queue on the server at --address
    #[arg(long, requires = "address")]
    pub keep: bool,
    /// Shards of each started node
    #[arg(long, value_name = "N", default_value_t = 1, help_heading = "Server")]
    #[arg(value_parser = RangedU64ValueParser::<usize>::from(1..=128), conflicts_with = "nats_server")]
    pub shards: usize,
    /// Nodes to start; more than one form a cluster
    #[arg(long, value_name = "N", default_value_t = 1, help_heading = "Server")]
    #[arg(value_parser = RangedU64ValueParser::<usize>::from(1..=16))]
    pub nodes: usize,
    /// Replicas of each stream in a cluster
    #[arg(long, value_name = "N", default_value_t = 1, help_heading = "Server")]
    #[arg(value_parser = value_parser!(u8).range(1..=5))]
    pub replicas: u8,
    #[command(flatten)]
    pub mix: Mix,
    /// For so long, the server is watched with and without its suspended tasks.
    #[arg(skip)]
    pub idle: Duration,
    /// The servers that the generator has started on this host, in words.
    #[arg(skip)]
    pub servers: Option<String>,
    /// Where those keep their files, if the load may watch that.
    #[arg(skip)]
    pub stores: Vec<PathBuf>,
}

#[derive(Args, Clone, Debug)]
pub struct Mix {
    /// Number of capabilities
    #[arg(long, value_name = "N", default_value_t = 100, help_heading = "Mixed")]
    #[arg(value_parser = value_parser!(u32).range(1..=10_000))]
    pub capabilities: u32,
    /// Number of tenants, or 0 for none [default: 1000, or 10 with --address]
    #[arg(long, value_name = "N", default_value_t = 1000, hide_default_value = true, help_heading = "Mixed")]
    // The deletion of each tenant reads all tasks of a running server.
    #[arg(default_value_if("address", ArgPredicate::IsPresent, "10"))]
    pub tenants: u32,
    /// Without this, the sizes vary.
    #[arg(skip)]
    pub input_bytes: Option<usize>,
    /// Shares of the kinds output, children, signal, timer and lasting; the rest is plain
    #[arg(long, value_name = "KIND=SHARE,...")]
    #[arg(default_value = "output=0.1,children=0.05,signal=0.05,timer=0.05", help_heading = "Mixed")]
    pub mix: String,
    #[arg(skip)]
    pub shares: Vec<(f64, Kind)>,
    /// How long tasks and output are kept
    #[arg(long, value_name = "TIME", value_parser = parse_age, default_value = "2m", help_heading = "Mixed")]
    pub max_age: Duration,
    /// Fail if memory or disk changes by more than this share from the run's middle third to its last
    #[arg(long, value_name = "SHARE", value_parser = parse_share, help_heading = "Mixed")]
    pub drift: Option<f64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Operation {
    /// Jobs arrive at random, at a share of the workers' capacity
    Waiting,
    /// The queue always has jobs for its workers
    Saturated,
    /// Like saturated, in a durable group, and a stream stores each job's result
    Results,
    /// Whole tasks: one request submits a task and waits for its result
    Calls,
    /// Running tasks store output, beside plain publishes to a stream
    Output,
    /// The time from a task's write to a live viewer, beside that of one stored publish
    Viewing,
    /// The memory and idle CPU time of suspended tasks
    Suspended,
    /// Tasks of many capabilities, tenants, sizes and kinds, with memory and disk over time
    Mixed,
}

impl Plan {
    /// The workload's name in results.
    pub fn name(&self) -> String {
        format!("task-{}", name_of(self.workload))
    }

    /// Whether long-running tasks replace the jobs and their timed workers.
    pub fn is_agent_load(&self) -> bool {
        use Operation::{Mixed, Output, Suspended, Viewing};
        matches!(self.workload, Output | Viewing | Suspended | Mixed)
    }

    /// Whether workers answer with a result, which a stream stores.
    pub fn has_results(&self) -> bool {
        matches!(self.workload, Operation::Results | Operation::Calls)
    }

    /// Those that write output, or are suspended.
    pub fn tasks(&self) -> usize {
        self.tasks.unwrap_or(if self.workload == Operation::Output { 1000 } else { 1_000_000 }) as usize
    }

    /// What tells two runs of one workload apart, besides their schedule and payload.
    pub(super) fn options(&self, is_shared: bool, drivers: usize) -> String {
        let Plan { queue, prefetch, workers, replicas, .. } = self;
        let more = self.group_options.as_ref().map(|options| format!(", {options}")).unwrap_or_default();
        // A running server has chosen the replicas of its tasks.
        let replicas = if is_shared && *queue == Queue::Tasks {
            "the server's".to_owned()
        } else {
            replicas.to_string()
        };
        let load = match self.workload {
            Operation::Output => format!("{} tasks, gather {}", self.tasks(), self.gather),
            Operation::Viewing => "1 task".to_owned(),
            Operation::Suspended => format!("{} tasks", self.tasks()),
            Operation::Mixed => {
                let Mix { capabilities, tenants, shares, max_age, .. } = &self.mix;
                let share = |(share, kind): &(f64, Kind)| format!("{kind:?}={share}").to_lowercase();
                let shares = Vec::from_iter(shares.iter().map(share)).join(",");
                let age = if is_shared { String::new() } else { format!(", max age {max_age:?}") };
                format!(
                    "{capabilities} capabilities, {tenants} tenants, mix {shares}, prefetch {prefetch}{age}"
                )
            }
            _ => format!("queue {queue:?}, prefetch {prefetch}, workers {workers:?}"),
        };
        let each = if drivers > 1 { format!(", {drivers} drivers") } else { String::new() };
        format!("{load}, {replicas} replicas{more}{each}")
    }

    /// Each driver needs a share of the load.
    pub(super) fn check_drivers(&self, workload: &Workload) -> Result<(), String> {
        let window = if let Pacing::Closed { window } = workload.pacing { window.into() } else { u64::MAX };
        let most = match self.workload {
            // The one has a single task, and the other measures the whole server between its phases.
            Operation::Viewing | Operation::Suspended => 1,
            Operation::Output => self.tasks() as u64,
            _ => window.min(workload.count.unwrap_or(u64::MAX)),
        };
        match workload.driver_cores.len() as u64 {
            drivers if drivers <= most => Ok(()),
            drivers => Err(format!("--driver-cores: this load can be shared by {most}, not by {drivers}")),
        }
    }

    /// Jobs per second if no worker ever waited.
    pub fn capacity(&self) -> f64 {
        self.workers.iter().map(|work| 1.0 / work.as_secs_f64()).sum()
    }

    pub fn is_stored(&self) -> bool {
        self.queue != Queue::Memory
    }

    /// Every shard of every node, counted node by node. Each has a publisher.
    pub fn places(&self) -> std::ops::Range<usize> {
        0..self.nodes * self.shards
    }

    pub fn worker_places(&self) -> Vec<usize> {
        spread(&self.workers, self.places().len())
    }
}

/// The index of each worker's place. Equal workers take all places in turn. Otherwise the fastest have the
/// first place to themselves, so that the jobs of every other place must travel to reach them.
fn spread(workers: &[Duration], places: usize) -> Vec<usize> {
    let (fastest, slowest) = (workers.iter().min(), workers.iter().max());
    if places == 1 || fastest == slowest {
        return (0..places).cycle().take(workers.len()).collect();
    }
    let mut others = (1..places).cycle();
    workers.iter().filter_map(|work| if Some(work) == fastest { Some(0) } else { others.next() }).collect()
}

/// `1ms,3x100ms`.
fn parse_workers(text: &str) -> Result<Times, String> {
    let mut workers = Vec::new();
    for part in text.split(',') {
        let (count, time) = part.split_once('x').unwrap_or(("1", part));
        let count = count.parse().ok().filter(|count| (1..=WORKERS_MAX - workers.len()).contains(count));
        let count = count.ok_or_else(|| {
            format!("'{part}' has no valid count: write 3x100ms, with at most {WORKERS_MAX} workers in all")
        })?;
        workers.extend(std::iter::repeat_n(parse_time(time)?, count));
    }
    Ok(workers)
}

fn parse_age(text: &str) -> Result<Duration, String> {
    let age = Some(parse_time(text)?).filter(|age| (MAX_AGES[0]..=MAX_AGES[1]).contains(age));
    age.ok_or_else(|| "it must be from 10s to 10000h".to_owned())
}

pub fn parse_shares(text: &str) -> Result<Vec<(f64, Kind)>, String> {
    let mut shares: Vec<(f64, Kind)> = Vec::new();
    for part in text.split(',') {
        let (name, share) = part.split_once('=').unwrap_or_default();
        let Some((_, kind)) = KINDS.into_iter().find(|&(known, _)| known == name) else {
            let names = KINDS.map(|(name, _)| name).join(", ");
            return Err(format!("'{part}' is not KIND=SHARE with one of {names}"));
        };
        if shares.iter().any(|&(_, earlier)| earlier == kind) {
            return Err(format!("{name} is named twice"));
        }
        shares.push((parse_share(share)?, kind));
    }
    // Rounding must not refuse shares that add up to 1.
    if shares.iter().map(|(share, _)| share).sum::<f64>() > 1.0 + 1e-9 {
        return Err(format!("the shares in '{text}' add up to more than 1"));
    }
    Ok(shares)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fastest_workers_are_apart_and_equal_ones_take_turns() {
        let unequal = [100, 1, 100, 50].map(Duration::from_millis);
        assert_eq!(spread(&unequal, 1), [0, 0, 0, 0]);
        assert_eq!(spread(&unequal, 2), [1, 0, 1, 1]);
        assert_eq!(spread(&unequal, 3), [1, 0, 2, 1]);
        assert_eq!(spread(&[Duration::ZERO; 5], 2), [0, 1, 0, 1, 0]);
    }
}
