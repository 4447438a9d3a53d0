//! `ringbolt-loadgen tasks`: jobs for workers on chosen shards and nodes, every job accounted for.
//!
//! Each driver has a queue and workers of its own, because only then does it know the fate of every job.

mod agents;
mod plan;
mod queue;
mod report;
mod rig;

pub(crate) use plan::parse_shares;
pub use plan::{Operation, Plan};
pub(crate) use report::write;

use crate::client::{DRILL_PATIENCE, PATIENCE, await_cluster};
use crate::engine::{Leftovers, Outcome, Stage, Tenants, run_drivers};
use crate::judge::judge_load;
use crate::launcher::Tenure;
use crate::observer::Bench;
use crate::progress::Reporter;
use crate::result::RunResult;
use queue::Names;
use report::Report;
use rig::{Rig, Scene};
use ringbolt_driver::tasks::jobs::{Figures, Jobs, Queue};
use ringbolt_driver::tasks::requests::Progress;
use serde_json::json;
use std::time::{Duration, Instant};

/// An error means that the run could not start. Later faults are in the result.
pub(crate) fn measure(plan: &Plan, bench: Bench<'_>, reporter: &mut Reporter) -> Result<RunResult, String> {
    let (Bench { workload, nodes, tenure, .. }, drivers) = (bench, bench.workload.driver_cores.len());
    plan.check_drivers(workload)?;
    let scene = |stage: &Stage<'_>| Scene::new(plan, bench, stage.number);
    let judge = |mut outcome: Outcome, faults| {
        // These drivers sleep, so their CPU time tells how busy they were.
        let cpu_seconds = outcome.generator_cpu_seconds / drivers as f64;
        outcome.recorder.busy_share_max = (1e9 * cpu_seconds / outcome.window.stop as f64).min(1.0);
        judge_load(&plan.name(), bench, outcome, faults)
    };
    let (mut run, mut particulars) = match plan.is_agent_load() {
        true => {
            let progress = Progress::default();
            let drive = |stage: &mut Stage<'_>| agents::drive(&scene(stage), &progress, stage);
            let (outcome, reports) = run_drivers(bench, true, reporter, drive)?;
            let particulars = agents::particulars(plan, &reports, &outcome);
            (judge(outcome, reports.into_iter().flat_map(|report| report.faults).collect()), particulars)
        }
        false => {
            let drive = |stage: &mut Stage<'_>| drive(plan, &scene(stage), stage);
            let (outcome, reports) = run_drivers(bench, true, reporter, drive)?;
            let report = reports.into_iter().reduce(Report::merge).expect("a run has a driver");
            let mut run = judge(outcome, report.faults.clone());
            run.counts.duplicated = report.repeated;
            let particulars = report.particulars(&run);
            (run, particulars)
        }
    };
    let callers = (drivers * plan.places().len()) as u32;
    let workers = if plan.is_agent_load() { callers } else { (drivers * plan.workers.len()) as u32 };
    (run.workload.publishers, run.workload.subscribers) = (callers, workers);
    run.workload.connections = callers + workers;
    run.workload.options = plan.options(tenure == Tenure::Shared, drivers);
    if plan.workload == Operation::Mixed && plan.mix.input_bytes.is_none() {
        "200..65536".clone_into(&mut run.workload.payload);
    }
    let listed = || Vec::from_iter(nodes.iter().map(|node| node.address.to_string())).join(", ");
    particulars.figures["servers"] = json!(plan.servers.clone().unwrap_or_else(listed));
    particulars.figures["builds"] = json!(run.builds);
    run.particulars = Some(particulars);
    Ok(run)
}

fn drive<'p>(plan: &'p Plan, scene: &Scene<'_>, stage: &mut Stage<'_>) -> Result<Report<'p>, String> {
    let (Scene { workload, nodes, .. }, names) = (scene, Names::new(scene));
    stage.seed = plan.seed;
    let opened = Rig::open(scene, plan.worker_places(), stage)?;
    let tenants = names.setup.tenant.clone().map(Tenants::One);
    let mut leftovers = Leftovers::new(nodes, scene.is_shared(), names.streams(plan), tenants);
    // Declared after that, so that no worker is left when the queue is removed.
    let mut rig = opened;
    plan.is_stored().then(|| names.create_streams(scene)).transpose()?;
    let mut load = Jobs::new(&names.setup, workload);
    load.subscribe(&mut rig.client).map_err(|error| format!("cannot subscribe: {error}"))?;
    await_cluster(nodes)?;
    load.begin_pulling(&mut rig.client)?;

    rig.rehearse(workload.warm_up);
    let warmed = load
        .run(&mut rig.client, workload.warm_up)
        .and_then(|()| names.await_settled(scene, load.published, PATIENCE));
    leftovers.has_unanswered_tasks = plan.queue == Queue::Tasks && load.shortfall().is_some();
    let (earlier_jobs, earlier) = (load.published, rig.client.session.meter.recorder.counts);
    load.figures = Figures::new(plan.workers.len());
    load.last_job = workload.count.map_or(u64::MAX, |jobs| earlier_jobs + jobs);
    rig.begin_measuring()?;
    // Jobs that the warm-up has lost count too.
    rig.client.session.meter.recorder.counts.expected += earlier.expected.saturating_sub(earlier.delivered);
    let began = Instant::now();
    let worked = warmed.and_then(|()| load.run(&mut rig.client, workload.duration));
    let silence = load.silence(&mut rig.client.session);
    let seconds = began.elapsed().saturating_sub(silence).as_secs_f64().max(1e-6);
    rig.stage.stop_clock(Some(if workload.is_open_loop() { Duration::ZERO } else { silence }));
    let patience = if rig.client.session.is_troubled { DRILL_PATIENCE } else { PATIENCE };
    let outcome = rig.close(worked).and_then(|()| names.await_settled(scene, load.published, patience));
    leftovers.has_unanswered_tasks = plan.queue == Queue::Tasks && load.shortfall().is_some();

    let (jobs, repeated) = (load.published - earlier_jobs, load.delivered.repeated);
    let stored_results = (plan.has_results() && outcome.is_ok()).then_some(load.published);
    let fault = match outcome {
        Err(fault) => Some(fault),
        Ok(()) if repeated > 0 => Some(format!("{repeated} deliveries repeated a job")),
        Ok(()) if jobs == 0 => Some("no job was due: raise --load, --rate or --duration".to_owned()),
        Ok(()) => None,
    };
    Ok(Report {
        plan,
        knows_shards: !scene.is_shared(),
        group: names.setup.group.clone(),
        jobs,
        seconds,
        repeated,
        repeated_results: load.results.repeated,
        stored_results,
        faults: fault.into_iter().chain(leftovers.remove()).collect(),
        figures: load.figures,
    })
}
