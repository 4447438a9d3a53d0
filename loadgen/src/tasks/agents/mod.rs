//! The workloads of long-running tasks: stored output, a live viewer, suspended tasks, and a mix of all.

mod history;
mod mixed;
mod output;
mod rig;
mod suspended;

use super::plan::{AgentLoad, Plan};
use super::servers::Servers;
use crate::builds::Builds;
use crate::interrupts;
use crate::streams::Site;
use crate::words::say;
use crate::workload::Workload;
use history::History;
use rig::Rig;
use serde_json::{Map, Value};
use std::path::Path;
use std::process::ExitCode;

pub fn run(
    plan: &Plan,
    workload: &Workload,
    load: &AgentLoad,
    site: &Site,
    out: Option<&Path>,
) -> Result<ExitCode, String> {
    let servers = &Servers::start(plan, site)?;
    let mut history = History::default();
    let outcome = site.drive(|| {
        let mut rig = Rig::open(plan, workload, servers)?;
        Ok(match *load {
            AgentLoad::Output { tasks, gather } => output::throughput(&mut rig, tasks, gather),
            AgentLoad::Viewing => output::latency(&mut rig),
            AgentLoad::Suspended { tasks } => suspended::measure(&mut rig, tasks),
            AgentLoad::Mixed(ref mix) => mixed::measure(&mut rig, mix, &mut history),
        })
    })?;
    interrupts::check()?;
    let fault = match (&outcome, load) {
        (Err(fault), _) => Some(fault.clone()),
        (Ok(_), AgentLoad::Mixed(mix)) => mix.drift_max.and_then(|most| history.drift_above(most)),
        (Ok(_), _) => None,
    };
    say(format_args!("{}\n", servers.description));
    let mut json = Map::new();
    json.insert("servers".to_owned(), servers.description.as_str().into());
    json.insert("builds".to_owned(), serde_json::json!(Builds::of_command()));
    json.insert("fault".to_owned(), fault.clone().into());
    if !history.samples.is_empty() {
        json.insert("history".to_owned(), serde_json::json!(history.samples));
    }
    for (name, value) in outcome.iter().flatten() {
        let decimals = if value.fract() == 0.0 || value.abs() >= 100.0 { 0 } else { 2 };
        say(format_args!("  {:<44}{value:>12.decimals$}\n", name.replace('_', " ")));
        json.insert(name.clone(), (*value).into());
    }
    say(fault.as_ref().map_or("PASS\n".to_owned(), |fault| format!("FAIL: {fault}\n")));
    if let Some(directory) = out {
        std::fs::create_dir_all(directory)
            .and_then(|()| std::fs::write(directory.join("tasks.json"), format!("{:#}\n", Value::from(json))))
            .map_err(|error| format!("cannot write to {}: {error}", directory.display()))?;
        say(format_args!("written to {}\n", directory.display()));
    }
    Ok(if fault.is_none() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
