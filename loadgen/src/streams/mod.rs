//! `ringbolt-loadgen streams`: workloads of the JetStream API, every acknowledgement and message checked.

mod batches;
mod bound;
pub mod capacity;
mod cgroup;
mod checkpoints;
mod client;
mod consume;
mod crash;
mod get;
mod measure;
mod plan;
mod publish;
pub mod scale;
mod server;
mod store;

pub use bound::Bound;
pub(crate) use client::{Client, PATIENCE, token, unexpected};
pub use measure::{Measured, measure};
pub use plan::{Batching, Consumer, Crashes, Get, Kind, Plan};
pub(crate) use server::nats_command;
pub use server::{Program, Site};

use crate::host::SyncTime;
use crate::words::say;
use std::process::ExitCode;

pub fn run(plan: &Plan) -> Result<ExitCode, String> {
    say(format_args!("{}\n", SyncTime::measure(&plan.site.directory)?));
    let outcome = match plan.crashes {
        Some(crashes) => crash::run(plan, crashes, plan.site.start()?),
        None => measure(plan)?.map(say),
    };
    crate::interrupts::check()?;
    say(outcome.as_ref().map_or_else(|fault| format!("FAIL: {fault}\n"), |()| "PASS\n".to_owned()));
    Ok(if outcome.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
