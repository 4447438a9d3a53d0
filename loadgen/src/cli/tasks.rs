//! The flags of `tasks`.

use super::conclusion::measure_and_conclude;
use super::given::first_of;
use super::shared::{SharedArgs, StoreArgs};
use super::task_mix::MixArgs;
use crate::cores;
use crate::launcher::Storage;
use crate::parse::{parse_cores, parse_share, parse_time};
use crate::tasks::{self, AgentLoad, Plan, Queue};
use crate::trial::{Job, Trial};
use crate::workload::{Pacing, Ramp, Sizes};
use clap::{Parser, ValueEnum, value_parser};
use std::process::ExitCode;
use std::time::Duration;

/// The tasks per second of the workload `mixed`.
const MIXED_RATE: f64 = 200.0;
/// The chart of a closed loop of `suspended` has room for so long.
const SUSPENDING_TIME: Duration = Duration::from_secs(200);
/// A run deletes its tenants from a running server one at a time.
const SHARED_TENANTS_MAX: u32 = 10_000;
const WORKERS_MAX: usize = 1000;
/// The slots of one worker.
const WRITERS_MAX: u32 = 4096;
const WRITE_BYTES_MAX: usize = 64 << 10;
/// A worker that holds a job for longer would come close to the queue's time for an acknowledgement.
const HOLD_TIME_MAX: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Workload {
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

#[derive(Clone, Copy, Debug, ValueEnum)]
enum QueueName {
    Memory,
    Durable,
    Pull,
}

#[derive(Parser, Debug)]
#[command(mut_arg("server_flags", |flag| flag.help(
    "Flags for ringbolt-server, as one string; it runs with --wait efficient unless they say otherwise"
)))]
pub struct TasksArgs {
    /// Load to apply
    workload: Workload,
    /// An in-memory or durable ack group, or a pull consumer with batch 1 [default: memory; durable for
    /// results; pull with --nats-server]
    #[arg(long)]
    queue: Option<QueueName>,
    /// Time per job of each worker, on each of --driver-cores [default: 1ms,3x100ms for waiting, otherwise
    /// 8x0s]
    #[arg(long, value_name = "[Nx]TIME,...")]
    workers: Option<String>,
    /// Share of the workers' capacity that arrives, for waiting [default: 0.8]
    #[arg(long, value_name = "SHARE", value_parser = parse_share)]
    load: Option<f64>,
    /// Selects the arrival times, for waiting [default: 0]
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// Unfinished jobs at a time, except for waiting and with --rate; mixed has a --rate of 200
    /// without it [default: 4096]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=65_536))]
    window: Option<u32>,
    /// Jobs that a worker may hold [default: 1 for waiting, otherwise 256]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=65_536))]
    prefetch: Option<u32>,
    /// Like --prefetch, as the option `inflight` of an in-memory group
    #[arg(long, value_name = "N", conflicts_with = "prefetch")]
    #[arg(value_parser = value_parser!(u32).range(1..=65_536))]
    inflight: Option<u32>,
    /// More options of the group, such as 'balance=latency;breaker=off'
    #[arg(long, value_name = "OPTIONS")]
    group_options: Option<String>,
    /// Number of tasks; calls ends early after so many [default: 1000 for output, 1000000 for suspended]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=100_000_000))]
    tasks: Option<u32>,
    /// Chunks in each write, for output [default: 1]
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..=4096))]
    gather: Option<u16>,
    /// Payload size of a job, or of a chunk of output [default: 128; 20 for a chunk; 200 to 65536 for mixed]
    #[arg(long, value_name = "BYTES")]
    #[arg(value_parser = value_parser!(u32).range(16..=1 << 16))]
    payload: Option<u32>,
    /// Warm-up time before the measurement
    #[arg(long, value_name = "TIME", value_parser = parse_time, default_value = "1s")]
    warm_up: Duration,
    /// Measurement time
    #[arg(short, long, value_name = "TIME", value_parser = parse_time, default_value = "10s")]
    duration: Duration,
    /// Leave the tasks of calls and their queue on the server at --address
    #[arg(long, requires = "address")]
    keep: bool,
    #[command(flatten)]
    store: StoreArgs,
    #[command(flatten)]
    mix: MixArgs,
    #[command(flatten)]
    shared: SharedArgs,
    /// Shards of each started node
    #[arg(long, value_name = "N", default_value_t = 1, help_heading = "Server")]
    #[arg(value_parser = value_parser!(u8).range(1..=128), conflicts_with = "nats_server")]
    shards: u8,
    /// Nodes to start; more than one form a cluster
    #[arg(long, value_name = "N", default_value_t = 1, help_heading = "Server")]
    #[arg(value_parser = value_parser!(u8).range(1..=16))]
    nodes: u8,
    /// Replicas of each stream in a cluster
    #[arg(long, value_name = "N", default_value_t = 1, help_heading = "Server")]
    #[arg(value_parser = value_parser!(u8).range(1..=5))]
    replicas: u8,
    /// Cores that the shards of the started nodes take in turn [default: all but the generator's, or all if
    /// a node needs more]
    #[arg(long, value_name = "LIST", help_heading = "Server")]
    server_cores: Option<String>,
    /// Running server, or nodes of one cluster [default: start them]
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', help_heading = "Server")]
    #[arg(conflicts_with_all = ["shards", "nodes", "server_cores", "server_flags", "directory"])]
    #[arg(conflicts_with_all = ["nats_server", "nats_sync_always"])]
    address: Vec<String>,
    /// Report the CPU time of these processes together
    #[arg(long, value_name = "PID,...", value_delimiter = ',', help_heading = "Server")]
    server_pid: Vec<u32>,
}

impl TasksArgs {
    pub fn run(&self) -> Result<ExitCode, String> {
        let trial = self.trial()?;
        self.store.say_sync_time(&trial)?;
        measure_and_conclude(&trial, &self.shared.output.destination())
    }

    pub fn trial(&self) -> Result<Trial, String> {
        let plan = self.plan()?;
        let addresses = self.address.iter().map(|address| address.trim()).collect();
        let mut servers = self.store.servers(addresses, &self.server_pid)?;
        let (mut node_cores, drivers) = self.cores()?;
        let cores = node_cores.remove(0);
        if self.address.is_empty() {
            (servers.cores, servers.driver_cores) = (Some(cores.as_str()), Some(drivers.clone()));
        }
        if !plan.is_stored() {
            servers.storage = Storage::None;
        }
        // A spinning shard would delay whatever shares its core, and count as CPU time.
        servers.program.prefer("--wait", "efficient");
        let mut trial = self.shared.trial(Job::Tasks(plan.clone()), &plan.name, servers)?;
        trial.server.other_cores = node_cores;
        self.shared.default_pacing(&mut trial, self.default_pacing(&plan, drivers.len()))?;
        let workload = &mut trial.workload;
        let has_chunks = matches!(self.workload, Workload::Output | Workload::Viewing);
        workload.payload = Sizes::Fixed(self.payload.unwrap_or(if has_chunks { 20 } else { 128 }) as usize);
        (workload.warm_up, workload.duration) = (self.warm_up, self.duration);
        workload.count = self.tasks.filter(|_| self.workload == Workload::Calls).map(u64::from);
        if let Pacing::Open { poisson, .. } = &mut workload.pacing {
            let is_random = matches!(self.workload, Workload::Waiting | Workload::Mixed);
            *poisson |= is_random && self.shared.schedule.arrival.is_none();
        }
        if let Some(AgentLoad::Suspended { tasks, .. }) = plan.agents {
            // The second half of the tasks is measured, and their number ends that part.
            workload.count = Some(tasks.div_ceil(2) as u64);
            workload.duration = match workload.pacing {
                Pacing::Open { rate, .. } => Duration::from_secs(((tasks + 20) as f64 / rate.end) as u64 + 1),
                Pacing::Closed { .. } => SUSPENDING_TIME,
            };
        }
        Ok(trial)
    }

    fn default_pacing(&self, plan: &Plan, drivers: usize) -> Pacing {
        let at_random = |rate| Pacing::Open { rate: Ramp::constant(rate), poisson: true };
        match plan.agents {
            Some(AgentLoad::Output { tasks, .. }) => Pacing::Closed { window: tasks as u32 },
            Some(AgentLoad::Viewing) => Pacing::Closed { window: 1 },
            Some(AgentLoad::Suspended { .. }) => Pacing::Closed { window: tasks::SUSPENDING_MAX as u32 },
            Some(AgentLoad::Mixed(_)) if self.window.is_none() => at_random(MIXED_RATE),
            None if self.workload == Workload::Waiting => {
                at_random(self.load.unwrap_or(0.8) * plan.capacity() * drivers as f64)
            }
            _ => Pacing::Closed { window: self.window.unwrap_or(4096) },
        }
    }

    /// Whether the servers are more than the one ringbolt-server that every run can start.
    fn needs_own_servers(&self) -> bool {
        self.nodes > 1 || self.store.nats_server.is_some()
    }

    fn plan(&self) -> Result<Plan, String> {
        let is_open = self.workload == Workload::Waiting;
        let has_results = matches!(self.workload, Workload::Results | Workload::Calls);
        let workers = self.workers.as_deref().unwrap_or(if is_open { "1ms,3x100ms" } else { "8x0s" });
        let agents = self.agent_load()?;
        let is_agent_load = agents.is_some();
        let name = self.workload.to_possible_value().expect("no workload is hidden");
        let plan = Plan {
            name: format!("task-{}", name.get_name()),
            seed: self.seed.unwrap_or(0),
            keeps_tasks: self.keep,
            queue: match self.queue {
                Some(QueueName::Memory) => Queue::Memory,
                Some(QueueName::Durable) => Queue::Durable,
                Some(QueueName::Pull) => Queue::Pull,
                None if self.workload == Workload::Calls || is_agent_load => Queue::Tasks,
                None if self.store.nats_server.is_some() => Queue::Pull,
                None if has_results => Queue::Durable,
                None => Queue::Memory,
            },
            prefetch: self.prefetch.or(self.inflight).unwrap_or(if is_open { 1 } else { 256 }),
            uses_inflight: self.inflight.is_some(),
            group_options: self.group_options.clone(),
            has_results,
            workers: parse_workers(workers).map_err(|error| format!("--workers: {error}"))?,
            nodes: if self.address.is_empty() { self.nodes.into() } else { self.address.len() },
            shards: self.shards.into(),
            replicas: self.replicas,
            agents,
            servers: None,
            stores: Vec::new(),
        };
        if let Some(flag) = self.shared.first_of_connection().filter(|_| self.needs_own_servers()) {
            return Err(format!("--{flag} cannot be combined with --nodes or --nats-server: use --address"));
        }
        self.mistake(&plan, is_agent_load).map_or(Ok(plan), |mistake| Err(mistake.to_owned()))
    }

    fn agent_load(&self) -> Result<Option<AgentLoad>, String> {
        let tasks = |default| self.tasks.unwrap_or(default) as usize;
        let is_mixed = self.workload == Workload::Mixed;
        if let Some(flag) = self.mix.first_given().filter(|_| !is_mixed) {
            return Err(format!("--{flag} requires the workload mixed"));
        }
        let load = match self.workload {
            Workload::Output => {
                AgentLoad::Output { tasks: tasks(1000), gather: self.gather.unwrap_or(1).into() }
            }
            Workload::Viewing => AgentLoad::Viewing,
            Workload::Suspended => AgentLoad::Suspended { tasks: tasks(1_000_000), idle: self.duration },
            Workload::Mixed => AgentLoad::Mixed(self.mix.mix(self.payload, !self.address.is_empty())?),
            _ => return Ok(None),
        };
        let others = [
            ("queue", self.queue.is_some()),
            ("workers", self.workers.is_some()),
            ("window", self.window.is_some() && !is_mixed),
            ("prefetch", self.prefetch.is_some() && !is_mixed),
            ("group-options", self.group_options.is_some()),
            ("nodes", self.nodes > 1 && !is_mixed),
            ("ramp", self.shared.schedule.ramp.is_some() && self.workload == Workload::Suspended),
            ("find-max", self.shared.targets.find_max && self.workload == Workload::Suspended),
        ];
        let elsewhere = self.address.first().map(|_| "address").or(self.shared.first_of_connection());
        if let Some((flag, other)) = self.mix.first_local().zip(elsewhere) {
            return Err(format!("--{flag} needs the run's own plain servers, and so excludes --{other}"));
        }
        if matches!(&load, AgentLoad::Mixed(mix) if mix.tenants > SHARED_TENANTS_MAX)
            && !self.address.is_empty()
        {
            return Err(format!("--tenants must not exceed {SHARED_TENANTS_MAX} with --address"));
        }
        match first_of(others) {
            Some(flag) => Err(format!("--{flag} does not apply to this workload")),
            None => Ok(Some(load)),
        }
    }

    fn mistake(&self, plan: &Plan, is_agent_load: bool) -> Option<&'static str> {
        let (is_open, queue) = (self.workload == Workload::Waiting, plan.queue);
        let is_calls = self.workload == Workload::Calls;
        let is_word = |text: &String| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic());
        let worker_places = plan.worker_places();
        let is_output = self.workload == Workload::Output;
        let mistakes = [
            (
                !is_output && !is_calls && self.workload != Workload::Suspended && self.tasks.is_some(),
                "--tasks requires the workload calls, output or suspended",
            ),
            (is_output && self.tasks > Some(WRITERS_MAX), "--tasks must not exceed 4096 for output"),
            (!is_output && self.gather.is_some(), "--gather requires the workload output"),
            (
                usize::from(self.gather.unwrap_or(1)) * self.payload.unwrap_or(20) as usize > WRITE_BYTES_MAX,
                "--gather, multiplied by --payload, must not exceed 64 KiB",
            ),
            (!is_open && self.load.is_some(), "--load requires the workload waiting"),
            (!is_open && self.seed.is_some(), "--seed requires the workload waiting"),
            (is_open && self.window.is_some(), "--window does not apply to the workload waiting"),
            (self.shared.is_open_loop() && self.window.is_some(), "--rate and --window exclude each other"),
            (self.shared.is_open_loop() && self.load.is_some(), "--rate and --load exclude each other"),
            (self.keep && !is_calls, "--keep requires the workload calls"),
            (self.load == Some(0.0), "--load must be greater than 0"),
            (self.duration.is_zero(), "--duration must be greater than 0"),
            (
                is_open && plan.capacity() > 1e7,
                "--workers must take time in the workload waiting: use saturated for workers that take none",
            ),
            (
                plan.workers.iter().any(|work| work.saturating_mul(plan.prefetch) > HOLD_TIME_MAX),
                "--workers: a worker's time, multiplied by --prefetch, must not exceed 20s",
            ),
            (
                !is_agent_load && plan.places().iter().any(|place| !worker_places.contains(place)),
                "--workers leaves a shard or node without a worker: add workers, or use fewer of those",
            ),
            (
                self.store.nats_server.is_some() && (queue != Queue::Pull || plan.has_results),
                "--nats-server has no ack groups: use --queue pull with the workload waiting or saturated",
            ),
            (is_calls && self.queue.is_some(), "--queue does not apply to the workload calls"),
            (
                queue == Queue::Tasks && self.replicas > 1 && !self.address.is_empty(),
                "--replicas of a running server's tasks are chosen with `ringbolt task setup`",
            ),
            (
                self.workload == Workload::Results && queue != Queue::Durable,
                "--queue must be durable in the workload results",
            ),
            (plan.uses_inflight && queue != Queue::Memory, "--inflight requires --queue memory"),
            (
                self.group_options.is_some() && queue == Queue::Pull,
                "--group-options requires --queue memory or durable",
            ),
            (
                !self.group_options.iter().all(is_word),
                "--group-options takes options without spaces, such as 'balance=latency;breaker=off'",
            ),
            (self.replicas > 1 && !plan.is_stored(), "--replicas requires --queue durable or pull"),
            (
                self.store.directory.is_some() && !plan.is_stored(),
                "--directory requires --queue durable or pull",
            ),
            (
                self.address.is_empty() && self.replicas > self.nodes,
                "--replicas must not exceed the number of --nodes",
            ),
            (self.address.is_empty() && !self.server_pid.is_empty(), "--server-pid requires --address"),
        ];
        mistakes.into_iter().find_map(|(is_made, mistake)| is_made.then_some(mistake))
    }

    /// The cores of each started node, and those of the drivers.
    fn cores(&self) -> Result<(Vec<String>, Vec<usize>), String> {
        let (_, drivers) = cores::divide(self.server_cores.as_deref(), self.store.driver_cores()?);
        let shards = usize::from(self.shards);
        let server_cores = match &self.server_cores {
            Some(list) => parse_cores(list)?,
            None => {
                let apart =
                    Vec::from_iter(cores::allowed().into_iter().filter(|core| !drivers.contains(core)));
                if apart.len() >= shards { apart } else { cores::allowed() }
            }
        };
        if server_cores.len() < shards {
            return Err(format!("--shards {shards} needs as many server cores, not {}", server_cores.len()));
        }
        let mut in_turn = server_cores.iter().map(usize::to_string).cycle();
        let of_node = |_| Vec::from_iter(in_turn.by_ref().take(shards)).join(",");
        Ok(((0..self.nodes).map(of_node).collect(), drivers))
    }
}

/// `1ms,3x100ms`.
fn parse_workers(text: &str) -> Result<Vec<Duration>, String> {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(flags: &str) -> Result<Plan, String> {
        let args = TasksArgs::try_parse_from(format!("tasks {flags}").split(' ')).expect(flags);
        args.trial().and_then(|_| args.plan())
    }

    #[test]
    fn the_default_workers_are_one_fast_and_three_slow() {
        let plan = plan("waiting").expect("valid");
        assert_eq!(plan.workers, [1, 100, 100, 100].map(Duration::from_millis));
        assert_eq!((plan.capacity().round(), plan.prefetch), (1030.0, 1));
    }

    #[test]
    fn a_flag_that_does_not_fit_is_named() {
        for flags in [
            "saturated --load 0.5",
            "results --seed 1",
            "waiting --window 5",
            "waiting --load 0",
            "waiting --workers 1ms,0s",
            "waiting --workers 0x1ms",
            "waiting --workers 600x1ms,600x2ms",
            "waiting --workers 1m",
            "waiting --workers 2x1ms --nodes 3",
            "waiting --shards 2 --server-cores 0",
            "results --queue memory",
            "results --inflight 1",
            "results --nats-server x",
            "results --replicas 3",
            "viewing --tasks 2",
            "viewing --nodes 3",
            "output --tasks 5000",
            "output --gather 4096",
            "suspended --gather 2",
            "calls --queue durable",
            "calls --tenants 5",
            "calls --rate 5 --window 5",
            "calls --user a --nodes 3",
            "suspended --find-max --slo 1ms",
            "mixed --rate 5 --window 5",
            "mixed --mix output=0.6,timer=0.6",
            "mixed --mix output=0.1,output=0.1",
            "mixed --mix colour=0.1",
            "mixed --max-age 1s",
            "mixed --tasks 5",
            "mixed --drift 0.1 --address 127.0.0.1:1",
            "mixed --tenants 20000 --address 127.0.0.1:1",
            "mixed --nats-server x",
            "calls --nats-server x",
            "calls --replicas 3 --address 127.0.0.1:1",
            "waiting --replicas 3 --nodes 3",
            "waiting --group-options max=1 --queue pull",
            "waiting --server-pid 1",
        ] {
            let error = plan(flags).expect_err(flags);
            assert!(error.starts_with(flags.split(' ').nth(1).expect("a flag")), "{flags}: {error}");
        }
    }
}
