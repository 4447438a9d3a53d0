//! One run: which server is driven, with what workload, and what it must hold.

use crate::check::check;
use crate::dialect::Dialect;
use crate::judge::{check_targets, judge};
use crate::progress::Reporter;
use crate::result::RunResult;
use crate::server_process::{Door, ServerProcess, find_ringbolt};
use crate::targets::Target;
use crate::transport::Transport;
use crate::workload::Workload;
use crate::{engine, find_max};
use ringbolt_ring::Address;
use std::time::Duration;

/// Reads a trial from the flags of a run, as one string.
pub type Read = fn(&str) -> Result<Trial, String>;

#[derive(Clone, Debug)]
pub struct ServerPlan {
    /// Of a server that runs; ringbolt-server is started if there is none.
    pub address: Option<Address>,
    /// The process whose CPU time and memory count; the one started if there is none.
    pub pid: Option<u32>,
    /// Drive the one started over a Unix socket.
    pub unix: bool,
    /// Of the one started.
    pub flags: Vec<String>,
    pub cores: String,
}

impl ServerPlan {
    /// The server if it had to be started, where it listens, and the process that is measured.
    pub fn reach(
        &self,
        dialect: Dialect,
        transport: &Transport,
    ) -> Result<(Option<ServerProcess>, Address, Option<u32>), String> {
        if let Some(address) = &self.address {
            return Ok((None, address.clone(), self.pid));
        }
        let door = Door::of(dialect, self.unix)?;
        let server = ServerProcess::ringbolt(&find_ringbolt()?, &self.cores, &self.flags, door, transport)?;
        let (address, pid) = (server.address.clone(), self.pid.or(Some(server.pid())));
        Ok((Some(server), address, pid))
    }
}

#[derive(Clone, Debug)]
pub struct Trial {
    pub server: ServerPlan,
    pub workload: Workload,
    pub targets: Vec<Target>,
    /// The response P99 to hold.
    pub slo: Option<Duration>,
    /// Look for the highest rate that holds it.
    pub find_max: bool,
}

impl Trial {
    /// Against the server that is named, or started.
    pub fn measure(&self, reporter: &mut Reporter) -> Result<RunResult, String> {
        check(&self.workload)?;
        let (_server, address, pid) = self.server.reach(self.workload.dialect, &self.workload.transport)?;
        if self.find_max {
            let slo = self.slo.ok_or("--find-max requires a latency limit, such as --slo 1ms")?;
            return find_max::search(&self.workload, &address, slo.as_nanos() as u64, pid, reporter);
        }
        self.measure_at(&address, pid, reporter)
    }

    /// Against a server that runs.
    pub fn measure_at(
        &self,
        address: &Address,
        pid: Option<u32>,
        reporter: &mut Reporter,
    ) -> Result<RunResult, String> {
        check(&self.workload)?;
        let outcome = engine::run(&self.workload, address, pid, reporter)?;
        let mut run = judge(&self.workload, address, &outcome, &[]);
        self.check_targets(&mut run);
        Ok(run)
    }

    pub(crate) fn check_targets(&self, run: &mut RunResult) {
        let slo = self.slo.map(|slo| Target::response_p99(slo.as_nanos() as u64));
        let targets: Vec<Target> = slo.into_iter().chain(self.targets.iter().copied()).collect();
        check_targets(run, &targets);
    }
}
