//! The workloads of long-running tasks: stored output, a live viewer, and suspended tasks.

mod output;
mod rig;
mod suspended;

use super::plan::{AgentLoad, Plan};
use super::servers::Servers;
use crate::builds::Builds;
use crate::interrupts;
use crate::words::say;
use rig::Rig;
use serde_json::{Map, Value};
use std::process::ExitCode;

pub fn run(plan: &Plan, load: AgentLoad, servers: &Servers) -> Result<ExitCode, String> {
    let outcome = plan.site.drive(|| {
        let mut rig = Rig::open(plan, servers)?;
        Ok(match load {
            AgentLoad::Output { tasks, gather } => output::throughput(&mut rig, tasks, gather),
            AgentLoad::Viewing => output::latency(&mut rig),
            AgentLoad::Suspended { tasks } => suspended::measure(&mut rig, tasks),
        })
    })?;
    interrupts::check()?;
    say(format_args!("{}\n", servers.description));
    let mut json = Map::new();
    json.insert("servers".to_owned(), servers.description.as_str().into());
    json.insert("builds".to_owned(), serde_json::json!(Builds::of_command()));
    json.insert("fault".to_owned(), outcome.as_ref().err().cloned().into());
    for (name, value) in outcome.iter().flatten() {
        let decimals = if value.fract() == 0.0 || value.abs() >= 100.0 { 0 } else { 2 };
        say(format_args!("  {:<44}{value:>12.decimals$}\n", name.replace('_', " ")));
        json.insert(name.clone(), (*value).into());
    }
    say(outcome.as_ref().map_or_else(|fault| format!("FAIL: {fault}\n"), |_| "PASS\n".to_owned()));
    if let Some(directory) = &plan.out {
        std::fs::create_dir_all(directory)
            .and_then(|()| std::fs::write(directory.join("tasks.json"), format!("{:#}\n", Value::from(json))))
            .map_err(|error| format!("cannot write to {}: {error}", directory.display()))?;
        say(format_args!("written to {}\n", directory.display()));
    }
    Ok(if outcome.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
