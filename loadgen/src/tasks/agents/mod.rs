//! The workloads of long-running tasks: stored output, a live viewer, suspended tasks, and a mix of all.
//!
//! Each has one measured part, which gives the result that every run has. Its other phases, such as a plain
//! stream for comparison, give the named figures of `tasks.json`.

mod history;
mod mixed;
mod output;
mod rig;
mod suspended;

pub(super) use rig::Scene;
pub(crate) use suspended::WINDOW as SUSPENDING_MAX;

use super::plan::AgentLoad;
use crate::engine::{Leftovers, Meter, Stage, Tenants};
use crate::result::Particulars;
use history::History;
use rig::Rig;
use ringbolt_protocol::tasks::subjects::group_of;
use ringbolt_ring::Address;
use serde_json::json;

/// The faults of the load and of its clean-up, and its figures.
type Report = ([Option<String>; 2], Particulars);

pub(super) fn drive(
    scene: &Scene<'_>,
    load: &AgentLoad,
    address: &Address,
    stage: &mut Stage<'_>,
) -> Result<(Meter, Report), String> {
    let (own, mut history) = (scene.own.clone(), History::default());
    let (capabilities, tenants) = match load {
        AgentLoad::Mixed(mix) => {
            (mixed::capabilities(scene, mix), Tenants::Numbered(own, mix.tenants.max(1)))
        }
        _ => (vec![own.clone()], Tenants::One(own)),
    };
    let queues = capabilities.iter().map(|capability| format!("GROUP_{}", group_of(capability)));
    let plain = matches!(load, AgentLoad::Output { .. } | AgentLoad::Viewing).then(|| scene.plain_stream());
    let mut rig = Rig::open(scene, stage)?;
    let mut leftovers = scene
        .is_shared
        .then(|| Leftovers::new(scene.workload, address, true, queues.chain(plain).collect(), Some(tenants)));
    let outcome = match *load {
        AgentLoad::Output { tasks, gather } => output::throughput(&mut rig, tasks, gather),
        AgentLoad::Viewing => output::latency(&mut rig),
        AgentLoad::Suspended { tasks, idle } => suspended::measure(&mut rig, tasks, idle),
        AgentLoad::Mixed(ref mix) => mixed::measure(&mut rig, mix, &mut history),
    };
    leftovers.iter_mut().for_each(|leftovers| leftovers.has_unanswered_tasks = outcome.is_err());
    let meter = rig.close()?;
    let fault = match (&outcome, load) {
        (Err(fault), _) => Some(fault.clone()),
        (Ok(_), AgentLoad::Mixed(mix)) => mix.drift_max.and_then(|most| history.drift_above(most)),
        (Ok(_), _) => None,
    };
    let (mut text, mut figures) = (String::new(), json!({}));
    if !history.samples.is_empty() {
        figures["history"] = json!(history.samples);
    }
    for (name, value) in outcome.iter().flatten() {
        let decimals = if value.fract() == 0.0 || value.abs() >= 100.0 { 0 } else { 2 };
        text += &format!("  {:<44}{value:>12.decimals$}\n", name.replace('_', " "));
        figures[name] = json!(value);
    }
    let left = leftovers.as_mut().and_then(Leftovers::remove);
    Ok((meter, ([fault, left], Particulars { text, figures, waiting: None })))
}
