//! The flags of `tasks`.

use super::given::{CONNECTION, Given, first_of};
use super::shared::{SharedArgs, StoreArgs, for_stores};
use super::transport::Protocol;
use crate::cores;
use crate::launcher::{ServerPlan, Storage};
use crate::parse::{parse_cores, parse_share, parse_time};
use crate::tasks::Operation::{Calls, Mixed, Output, Results, Suspended, Viewing, Waiting};
use crate::tasks::{self, Plan};
use crate::trial::{Job, Trial};
use crate::workload::{Pacing, Ramp, Sizes, Workload};
use clap::{Parser, value_parser};
use ringbolt_driver::tasks::{jobs::Queue, suspended};
use std::process::ExitCode;
use std::time::Duration;

/// The tasks per second of the workload `mixed`.
const MIXED_RATE: f64 = 200.0;
/// The chart of a closed loop of `suspended` has room for so long.
const SUSPENDING_TIME: Duration = Duration::from_secs(200);
/// A run deletes its tenants from a running server one at a time.
const SHARED_TENANTS_MAX: usize = 10_000;
const TOO_MANY_TENANTS: &str = "must not exceed 10000 with --address, summed over --driver-cores";
/// The slots of one worker.
const WRITERS_MAX: u32 = 4096;
const WRITE_BYTES_MAX: usize = 64 << 10;
/// A worker that holds a job for longer would come close to the queue's time for an acknowledgement.
const HOLD_TIME_MAX: Duration = Duration::from_secs(20);

#[derive(Parser, Debug)]
#[command(mut_args(for_stores))]
#[command(mut_arg("address", |flag| {
    flag.conflicts_with_all(["shards", "nodes", "server_cores", "directory", "nats_sync_always"])
}))]
#[command(mut_arg("server_cores", |flag| flag.help(
    "Cores that the shards of the started nodes take in turn [default: all but the generator's, or all if a \
     node needs more]"
)))]
#[command(mut_arg("server_flags", |flag| flag.help(
    "Flags for ringbolt-server, as one string; it runs with --wait efficient unless they say otherwise"
)))]
pub struct TasksArgs {
    #[command(flatten)]
    given: Given,
    #[command(flatten)]
    plan: Plan,
    /// Share of the workers' capacity that arrives, for waiting [default: 0.8]
    #[arg(long, value_name = "SHARE", value_parser = parse_share)]
    load: Option<f64>,
    /// Unfinished jobs at a time, except for waiting and with --rate; mixed has a --rate of 200
    /// without it [default: 4096]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=65_536))]
    window: Option<u32>,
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
    #[command(flatten)]
    store: StoreArgs,
    #[command(flatten)]
    shared: SharedArgs,
}

impl TasksArgs {
    pub fn run(&self) -> Result<ExitCode, String> {
        let trial = self.trial()?;
        self.store.say_sync_time(&trial)?;
        self.shared.output.conclude(&trial)
    }

    pub fn trial(&self) -> Result<Trial, String> {
        let mut plan = self.plan();
        self.refuse_options(&plan)?;
        plan.mix.shares = tasks::parse_shares(&plan.mix.mix).map_err(|error| format!("--mix: {error}"))?;
        self.mistake(&plan).map_or(Ok(()), Err)?;
        let (mut node_cores, drivers) = self.cores()?;
        let (operation, tasks, pacing) = (plan.workload, plan.tasks(), self.default_pacing(&plan, drivers));
        let mut server =
            ServerPlan { cores: node_cores.remove(0), other_cores: node_cores, ..self.store.server()? };
        if !plan.is_stored() {
            server.storage = Storage::None;
        }
        // A spinning shard would delay whatever shares its core, and count as CPU time.
        server.program.prefer("--wait", "efficient");
        let has_chunks = matches!(operation, Output | Viewing);
        let own = Workload {
            payload: Sizes::Fixed(self.payload.unwrap_or(if has_chunks { 20 } else { 128 }) as usize),
            pacing,
            warm_up: self.warm_up,
            duration: self.duration,
            count: plan.tasks.filter(|_| operation == Calls).map(u64::from),
            ..Workload::named(plan.name())
        };
        let mut trial =
            self.shared.trial(Job::Tasks(plan), own, Protocol::NATS, &self.store.process, server)?;
        let workload = &mut trial.workload;
        if let Pacing::Open { poisson, .. } = &mut workload.pacing {
            *poisson |= matches!(operation, Waiting | Mixed) && self.shared.arrival.is_none();
        }
        if operation == Suspended {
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
        match plan.workload {
            Output => Pacing::Closed { window: plan.tasks() as u32 },
            Viewing => Pacing::Closed { window: 1 },
            Suspended => Pacing::Closed { window: suspended::WINDOW as u32 },
            Mixed if self.window.is_none() => at_random(MIXED_RATE),
            Waiting => at_random(self.load.unwrap_or(0.8) * plan.capacity() * drivers as f64),
            _ => Pacing::Closed { window: self.window.unwrap_or(4096) },
        }
    }

    /// With what follows from the other flags.
    pub fn plan(&self) -> Plan {
        let mut plan = Plan { idle: self.duration, ..self.plan.clone() };
        if plan.workload == Calls || plan.is_agent_load() {
            plan.queue = Queue::Tasks;
        }
        plan.prefetch = plan.inflight.unwrap_or(plan.prefetch);
        plan.nodes = plan.nodes.max(self.shared.addresses().len());
        plan.mix.input_bytes = self.payload.map(|bytes| bytes as usize);
        plan
    }

    fn refuse_options(&self, plan: &Plan) -> Result<(), String> {
        let Plan { workload, queue, replicas, .. } = *plan;
        let (is_shared, is_nats) = (self.shared.address.is_some(), self.store.nats_server.is_some());
        let (is_cluster, is_simple_agent) = (self.plan.nodes > 1, plan.is_agent_load() && workload != Mixed);
        let elsewhere = self.given.first("address").or(self.given.first(CONNECTION));
        let local =
            format!("needs the run's own plain servers, and so excludes --{}", elsewhere.unwrap_or(""));
        let tenants = plan.mix.tenants as usize * self.store.process.cores()?.1.len();
        self.given.refuse(&[
            ("capabilities tenants mix max-age drift", workload != Mixed, "requires the workload mixed"),
            ("drift max-age", elsewhere.is_some(), &local),
            ("queue workers group-options", plan.is_agent_load(), "does not apply to this workload"),
            ("window prefetch", is_simple_agent, "does not apply to this workload"),
            ("nodes", is_cluster && is_simple_agent, "does not apply to this workload"),
            ("ramp find-max", workload == Suspended, "does not apply to this workload"),
            (
                CONNECTION,
                is_cluster || is_nats,
                "cannot be combined with --nodes or --nats-server: use --address",
            ),
            (
                "tasks",
                !matches!(workload, Calls | Output | Suspended),
                "requires the workload calls, output or suspended",
            ),
            (
                "tasks",
                workload == Output && plan.tasks > Some(WRITERS_MAX),
                "must not exceed 4096 for output",
            ),
            ("gather", workload != Output, "requires the workload output"),
            ("load seed", workload != Waiting, "requires the workload waiting"),
            ("window", workload == Waiting, "does not apply to the workload waiting"),
            ("window load", self.shared.is_open_loop(), "and --rate exclude each other"),
            ("keep", workload != Calls, "requires the workload calls"),
            ("load", self.load == Some(0.0), "must be greater than 0"),
            ("duration", self.duration.is_zero(), "must be greater than 0"),
            (
                "nats-server",
                queue != Queue::Pull || plan.has_results(),
                "has no ack groups: use --queue pull with the workload waiting or saturated",
            ),
            ("queue", workload == Calls, "does not apply to the workload calls"),
            (
                "replicas",
                queue == Queue::Tasks && replicas > 1 && is_shared,
                "of a running server's tasks are chosen with `ringbolt task setup`",
            ),
            (
                "queue",
                workload == Results && queue != Queue::Durable,
                "must be durable in the workload results",
            ),
            ("inflight", queue != Queue::Memory, "requires --queue memory"),
            ("group-options", queue == Queue::Pull, "requires --queue memory or durable"),
            ("replicas", replicas > 1 && !plan.is_stored(), "requires --queue durable or pull"),
            ("directory", !plan.is_stored(), "requires --queue durable or pull"),
            ("replicas", !is_shared && plan.nodes < replicas.into(), "must not exceed the number of --nodes"),
            ("server-pid", !is_shared, "requires --address"),
            ("tenants", is_shared && tenants > SHARED_TENANTS_MAX, TOO_MANY_TENANTS),
        ])
    }

    /// The first value, given or default, that does not fit the others.
    fn mistake(&self, plan: &Plan) -> Option<&'static str> {
        let is_word = |text: &String| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic());
        let worker_places = plan.worker_places();
        first_of([
            (
                "--gather, multiplied by --payload, must not exceed 64 KiB",
                usize::from(plan.gather) * self.payload.unwrap_or(20) as usize > WRITE_BYTES_MAX,
            ),
            (
                "--workers must take time in the workload waiting: use saturated for workers that take none",
                plan.workload == Waiting && plan.capacity() > 1e7,
            ),
            (
                "--workers: a worker's time, multiplied by --prefetch, must not exceed 20s",
                plan.workers.iter().any(|work| work.saturating_mul(plan.prefetch) > HOLD_TIME_MAX),
            ),
            (
                "--workers leaves a shard or node without a worker: add workers, or use fewer of those",
                !plan.is_agent_load() && plan.places().any(|place| !worker_places.contains(&place)),
            ),
            (
                "--group-options takes options without spaces, such as 'balance=latency;breaker=off'",
                !plan.group_options.iter().all(is_word),
            ),
        ])
    }

    /// The cores of each started node, and the number of drivers.
    fn cores(&self) -> Result<(Vec<String>, usize), String> {
        let (drivers, shards) = (self.store.process.cores()?.1, self.plan.shards);
        let server_cores = match &self.store.process.server_cores {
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
        Ok(((0..self.plan.nodes).map(of_node).collect(), drivers.len()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(flags: &str) -> Result<Plan, String> {
        let args = TasksArgs::try_parse_from(format!("tasks {flags}").split(' '))
            .map_err(|error| error.to_string())?;
        args.trial().map(|_| args.plan())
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
            "calls --window 5 --rate 5",
            "calls --user a --nodes 3",
            "suspended --find-max --slo 1ms",
            "mixed --window 5 --rate 5",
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
            let first_named = &error[error.find("--").expect(&error)..];
            assert!(first_named.starts_with(flags.split(' ').nth(1).expect("a flag")), "{flags}: {error}");
        }
    }
}
