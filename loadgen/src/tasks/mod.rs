//! `ringbolt-loadgen tasks`: jobs for workers on chosen shards and nodes, every job accounted for.

mod agents;
mod connections;
mod ledger;
mod load;
mod plan;
mod queue;
mod report;
mod servers;

pub use crate::shards::shard_of;
pub use plan::{AgentLoad, Arrivals, Kind, Mix, Plan, Queue};
pub(crate) use report::Report;

use crate::host::{ProcessUsage, SyncTime};
use crate::interrupts;
use crate::words::say;
use connections::Connections;
use load::{Figures, Load};
use queue::{Names, Streams};
use servers::Servers;
use std::num::NonZeroU64;
use std::process::ExitCode;
use std::time::{Duration, Instant};

pub fn run(plan: &Plan) -> Result<ExitCode, String> {
    if plan.is_stored() && plan.addresses.is_empty() {
        say(format_args!("{}\n", SyncTime::measure(&plan.site.directory)?));
    }
    if let Some(load) = &plan.agent_load {
        return agents::run(plan, load, &Servers::of(plan)?);
    }
    let report = run_quietly(plan)?;
    say(&report);
    say(report.fault.as_ref().map_or("PASS\n".to_owned(), |fault| format!("FAIL: {fault}\n")));
    if let Some(directory) = &plan.out {
        report
            .write(directory)
            .map_err(|error| format!("cannot write to {}: {error}", directory.display()))?;
        say(format_args!("written to {}\n", directory.display()));
    }
    Ok(if report.fault.is_none() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Measures a plan without an agent load. Prints and writes nothing.
pub(crate) fn run_quietly(plan: &Plan) -> Result<Report<'_>, String> {
    let servers = Servers::of(plan)?;
    let report = plan.site.drive(|| measure(plan, &servers))?;
    interrupts::check()?;
    Ok(report)
}

/// An error means that the run could not start. Later faults are in the report.
fn measure<'p>(plan: &'p Plan, servers: &Servers) -> Result<Report<'p>, String> {
    // By default the kernel may end a sleep 50 µs late. If it refuses this, the send delay shows it.
    let _ = rustix::thread::set_current_timer_slack(NonZeroU64::new(1));
    let (names, addresses) = (Names::new(plan), &servers.addresses);
    servers.await_cluster(&format!("{}.linked", names.own))?;
    let streams = plan.is_stored().then(|| Streams::create(plan, &names, addresses)).transpose()?;
    let places = [plan.worker_places(), plan.places()].concat();
    let connections = Connections::open(addresses, plan.shards, &places)?;
    let mut run = Run { load: Load::new(plan, &names), connections, streams };
    run.load.subscribe(&mut run.connections).map_err(|error| format!("cannot subscribe: {error}"))?;
    servers.await_cluster(&format!("{}.subscribed", names.own))?;
    run.load.begin_pulling(&mut run.connections)?;

    // If the warm-up fails, the report is about the warm-up.
    let mut phase = run.measure(plan.warm_up, servers);
    if phase.outcome.is_ok() {
        run.load.figures = Figures::new(plan.workers.len());
        run.load.last_job = plan.jobs_max.map_or(u64::MAX, |jobs| run.load.published + jobs);
        phase = run.measure(plan.duration, servers);
    }
    let Phase { outcome, jobs, seconds, server, driver } = phase;

    let Run { load, connections, streams } = run;
    drop(connections);
    let repeated = load.delivered.repeated;
    let stored_results = (plan.has_results && outcome.is_ok()).then_some(load.published);
    let fault = match outcome {
        Err(fault) => Some(fault),
        Ok(()) if repeated > 0 => Some(format!("{repeated} deliveries repeated a job")),
        Ok(()) if jobs == 0 => Some("no job was due: raise --load or --duration".to_owned()),
        Ok(()) => None,
    };
    if let Some(streams) = streams.filter(|_| fault.is_none() && !plan.addresses.is_empty()) {
        streams.delete()?;
    }
    Ok(Report {
        plan,
        servers: servers.description.clone(),
        group: names.group.clone(),
        jobs,
        seconds,
        lost: load.lost,
        repeated,
        repeated_results: load.results.repeated,
        stored_results,
        server,
        driver,
        fault,
        figures: load.figures,
    })
}

struct Run<'p> {
    load: Load<'p>,
    connections: Connections,
    streams: Option<Streams<'p>>,
}

struct Phase {
    outcome: Result<(), String>,
    jobs: u64,
    seconds: f64,
    server: Option<ProcessUsage>,
    driver: Option<ProcessUsage>,
}

impl Run<'_> {
    fn measure(&mut self, time: Duration, servers: &Servers) -> Phase {
        let usage = || [servers.usage(), ProcessUsage::read(std::process::id()).ok()];
        let (earlier_jobs, before, began) = (self.load.published, usage(), Instant::now());
        let outcome = self.work(time);
        let (seconds, after) = (began.elapsed().as_secs_f64(), usage());
        let [server, driver] = [0, 1].map(|index| Some(after[index]?.since(&before[index]?)));
        Phase { outcome, jobs: self.load.published - earlier_jobs, seconds, server, driver }
    }

    /// From a moment when nothing is under way to the next.
    fn work(&mut self, time: Duration) -> Result<(), String> {
        self.load.run(&mut self.connections, time)?;
        let published = self.load.published;
        if let Some((stage, count)) = self.load.shortfall() {
            return Err(format!("{count} of {published} jobs {stage}"));
        }
        self.streams.as_ref().map_or(Ok(()), |streams| streams.await_settled(published))
    }
}
