//! `ringbolt-loadgen tasks`: jobs for workers on chosen shards and nodes, every job accounted for.

mod agents;
mod ledger;
mod load;
mod plan;
mod queue;
mod report;

pub use crate::client::shard_of;
pub(crate) use agents::SUSPENDING_MAX;
pub use plan::{AgentLoad, Kind, Mix, Plan, Queue};
pub(crate) use report::write;

use crate::client::{Client, Endpoint, await_cluster};
use crate::engine::{self, Leftovers, Meter, Outcome, Stage, Tenants};
use crate::judge::judge_load;
use crate::progress::Reporter;
use crate::result::RunResult;
use crate::workload::{Pacing, Workload};
use load::{Figures, Jobs};
use queue::{Names, Streams};
use report::Report;
use ringbolt_ring::Address;
use serde_json::json;
use std::time::Duration;

/// An error means that the run could not start. Later faults are in the result.
pub(crate) fn measure(
    plan: &Plan,
    workload: &Workload,
    is_shared: bool,
    address: &Address,
    pid: Option<u32>,
    reporter: &mut Reporter,
) -> Result<RunResult, String> {
    let nodes = Endpoint::all(workload, address)?;
    let (mut run, mut particulars) = match &plan.agents {
        Some(load) => {
            let pids =
                pid.into_iter().chain(workload.other_nodes.iter().filter_map(|node| node.pid)).collect();
            let scene = agents::Scene::new(plan, workload, &nodes, pids, is_shared);
            let load = |stage: &mut Stage<'_>| agents::drive(&scene, load, address, stage);
            let (outcome, (faults, particulars)) = engine::run_load(workload, pid, reporter, load)?;
            (judge(plan, workload, address, outcome, faults), particulars)
        }
        None => {
            let load = |stage: &mut Stage<'_>| drive(plan, workload, (address, &nodes), is_shared, stage);
            let (outcome, (report, left)) = engine::run_load(workload, pid, reporter, load)?;
            let mut run = judge(plan, workload, address, outcome, [report.fault.clone(), left]);
            run.counts.duplicated = report.repeated;
            let particulars = report.particulars(&run);
            (run, particulars)
        }
    };
    run.workload.options = plan.options(is_shared);
    if let Some(AgentLoad::Mixed(Mix { input_bytes: None, .. })) = plan.agents {
        "200..65536".clone_into(&mut run.workload.payload);
    }
    let listed = || Vec::from_iter(nodes.iter().map(|node| node.address.to_string())).join(", ");
    particulars.figures["servers"] = json!(plan.servers.clone().unwrap_or_else(listed));
    particulars.figures["builds"] = json!(run.builds);
    run.particulars = Some(particulars);
    Ok(run)
}

fn judge(
    plan: &Plan,
    workload: &Workload,
    address: &Address,
    mut outcome: Outcome,
    faults: [Option<String>; 2],
) -> RunResult {
    // This driver sleeps, so its CPU time tells how busy it was.
    let cpu_seconds = outcome.generator.1.since(&outcome.generator.0).cpu_seconds;
    outcome.recorder.busy_share_max = (1e9 * cpu_seconds / outcome.window.stop as f64).min(1.0);
    let mut run = judge_load(&plan.name, workload, address, outcome, faults);
    let places = plan.places().len() as u32;
    let workers = if plan.agents.is_some() { places } else { plan.workers.len() as u32 };
    (run.workload.publishers, run.workload.subscribers) = (places, workers);
    run.workload.connections = places + workers;
    run
}

/// Beside the report, it returns why the clean-up has failed.
fn drive<'p>(
    plan: &'p Plan,
    workload: &Workload,
    (address, nodes): (&Address, &[Endpoint]),
    is_shared: bool,
    stage: &mut Stage<'_>,
) -> Result<(Meter, (Report<'p>, Option<String>)), String> {
    let names = Names::new(plan, &workload.prefix, is_shared);
    let places = [plan.worker_places(), plan.places()].concat();
    let opened = plan.connect(nodes, &places)?;
    await_cluster(nodes, "linked")?;
    let tenants = names.tenant.clone().map(Tenants::One);
    let mut leftovers = Leftovers::new(workload, address, is_shared, names.streams(plan), tenants);
    // Declared after that, so that no worker is left when the queue is removed.
    let mut client = opened;
    let streams = plan.is_stored().then(|| Streams::create(plan, &names, nodes, is_shared)).transpose()?;
    let mut load = Jobs::new(plan, workload, &names);
    load.subscribe(&mut client).map_err(|error| format!("cannot subscribe: {error}"))?;
    await_cluster(nodes, "subscribed")?;
    load.begin_pulling(&mut client)?;

    // From a moment when nothing is under way to the next.
    let work = |load: &mut Jobs<'_>, client: &mut Client, time: Duration| {
        load.run(client, time)?;
        let published = load.published;
        load.shortfall().map_or(Ok(()), |(stage, count)| Err(format!("{count} of {published} jobs {stage}")))
    };
    let settle = |jobs: u64| streams.as_ref().map_or(Ok(()), |streams| streams.await_settled(jobs));
    client.session.meter = load.meter(&mut client, workload.warm_up);
    let warmed = work(&mut load, &mut client, workload.warm_up).and_then(|()| settle(load.published));
    leftovers.has_unanswered_tasks = plan.queue == Queue::Tasks && load.shortfall().is_some();
    crate::interrupts::check().map_err(|_| "interrupted before anything was measured")?;
    let earlier_jobs = load.published;
    load.figures = Figures::new(plan.workers.len());
    load.last_job = workload.count.map_or(u64::MAX, |jobs| earlier_jobs + jobs);
    let meter = load.meter(&mut client, workload.duration);
    client.session.meter = stage.begin(meter, || client.session.read_clock());
    client.heed_signals(false);
    load.is_drill = client.begin_drill();
    let began = std::time::Instant::now();
    let worked = warmed.and_then(|()| work(&mut load, &mut client, workload.duration));
    let silence = load.silence(&mut client);
    let seconds = began.elapsed().saturating_sub(silence).as_secs_f64().max(1e-6);
    let is_closed = matches!(workload.pacing, Pacing::Closed { .. });
    stage.end_before(&client.session.meter, if is_closed { silence } else { Duration::ZERO });
    let outcome = match (worked, load.first_wrong_answer.take()) {
        (Err(fault), Some(answer)) => Err(format!("{fault}; {answer}")),
        (Err(fault), None) | (Ok(()), Some(fault)) => Err(fault),
        (Ok(()), None) => settle(load.published),
    };

    let meter = std::mem::replace(&mut client.session.meter, Meter::unpaced());
    drop(client);
    leftovers.has_unanswered_tasks = plan.queue == Queue::Tasks && load.shortfall().is_some();

    let (jobs, repeated) = (load.published - earlier_jobs, load.delivered.repeated);
    let report = Report {
        plan,
        knows_shards: !is_shared,
        group: names.group.clone(),
        jobs,
        seconds,
        lost: load.lost,
        repeated,
        repeated_results: load.results.repeated,
        stored_results: (plan.has_results && outcome.is_ok()).then_some(load.published),
        fault: match outcome {
            Err(fault) => Some(fault),
            Ok(()) if repeated > 0 => Some(format!("{repeated} deliveries repeated a job")),
            Ok(()) if jobs == 0 => Some("no job was due: raise --load, --rate or --duration".to_owned()),
            Ok(()) => None,
        },
        figures: load.figures,
    };
    Ok((meter, (report, leftovers.remove())))
}
