//! The workloads of long-running tasks: stored output, a live viewer, suspended tasks, and a mix of all.
//!
//! Each has one measured part, which gives the result that every run has. Its other phases, such as a plain
//! stream for comparison, give the named figures of `tasks.json`. A drill that has met an outage omits those.

mod history;
mod phases;

use super::plan::{Operation, Plan};
use super::queue::Names;
use super::rig::{Rig, Scene};
use crate::client::Client;
use crate::engine::{Leftovers, Outcome, Stage, Tenants};
use crate::result::Particulars;
use history::{Figures, History};
use ringbolt_driver::tasks::requests::{Progress, Requests};
use ringbolt_protocol::tasks::subjects::{OUTPUT_STREAM, queue_stream};
use serde_json::{Value, json};

/// Of one driver.
pub(super) struct Report {
    /// Of the load and of its clean-up.
    pub faults: Vec<String>,
    figures: Figures,
    /// Only the first driver watches the servers.
    history: History,
}

pub(super) fn drive(scene: &Scene<'_>, progress: &Progress, stage: &mut Stage<'_>) -> Result<Report, String> {
    let (plan, own, mut history) = (scene.plan, scene.own.clone(), History::default());
    let (capabilities, tenants) = match plan.workload {
        // On its own servers, the mixed load lets old tasks expire.
        Operation::Mixed => (
            phases::script(scene).capabilities,
            scene.is_shared().then(|| Tenants::Numbered(own, plan.mix.tenants.max(1))),
        ),
        _ => (vec![own.clone()], scene.tenant().map(|_| Tenants::One(own))),
    };
    let queues = capabilities.iter().map(|capability| queue_stream(capability));
    let plain =
        matches!(plan.workload, Operation::Output | Operation::Viewing).then(|| phases::plain_stream(scene));
    let mut rig = Rig::open(scene, plan.places().collect(), stage)?;
    let setup = Names::new(scene).setup;
    let requests = &Requests::new(&setup, &scene.workload.prefix, progress, &mut rig.client.session);
    requests.output_room.set(output_room(scene) / scene.workload.driver_cores.len() as u64);
    let mut leftovers = tenants.map(|some| {
        Leftovers::new(scene.nodes, scene.is_shared(), queues.chain(plain).collect(), Some(some))
    });
    let outcome = match plan.workload {
        Operation::Output => phases::throughput(&mut rig, requests),
        Operation::Viewing => phases::latency(&mut rig, requests),
        Operation::Suspended => phases::suspended(&mut rig, requests),
        _ => phases::mixed(&mut rig, requests, &mut history),
    };
    let is_troubled = rig.client.session.is_troubled;
    let outcome = rig.close(outcome);
    leftovers
        .iter_mut()
        .for_each(|leftovers| leftovers.has_unanswered_tasks = outcome.is_err() || is_troubled);
    let fault = outcome.clone().err().or_else(|| history.drift_above(plan.mix.drift?));
    let faults = fault.into_iter().chain(leftovers.as_mut().and_then(Leftovers::remove)).collect();
    Ok(Report { faults, figures: outcome.unwrap_or_default(), history })
}

/// A full stream of output drops the oldest of any task, so a run leaves half of its free room to others.
fn output_room(scene: &Scene<'_>) -> u64 {
    let ask = || Client::connect(&scene.nodes[0])?.api(&format!("STREAM.INFO.{OUTPUT_STREAM}"), &Value::Null);
    let free = scene.is_shared().then(ask).and_then(Result::ok).and_then(|info| {
        Some(info["config"]["max_bytes"].as_u64()?.saturating_sub(info["state"]["bytes"].as_u64()?))
    });
    free.map_or(u64::MAX, |bytes| bytes / 2)
}

pub(super) fn particulars(plan: &Plan, reports: &[Report], outcome: &Outcome) -> Particulars {
    let mut sums = Figures::new();
    for (name, value) in reports.iter().flat_map(|report| &report.figures) {
        match sums.iter_mut().find(|(known, _)| known == name) {
            Some((_, sum)) => *sum += value,
            None => sums.push((name.clone(), *value)),
        }
    }
    if plan.workload == Operation::Mixed && !sums.is_empty() {
        sums.extend(phases::latencies(&outcome.recorder.total().response));
    }
    let (mut text, mut figures) = (String::new(), json!({}));
    if !reports[0].history.samples.is_empty() {
        figures["history"] = json!(reports[0].history.samples);
    }
    for (name, value) in sums {
        let decimals = if value.fract() == 0.0 || value.abs() >= 100.0 { 0 } else { 2 };
        text += &format!("  {:<44}{value:>12.decimals$}\n", name.replace('_', " "));
        figures[name] = json!(value);
    }
    Particulars { text, figures, waiting: None }
}
