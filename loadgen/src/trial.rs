//! One run: which server is driven, with what workload, and what it must hold.

use crate::check::check;
use crate::dialect::Dialect;
use crate::judge::{check_targets, judge};
use crate::parse::parse_cores;
use crate::progress::Reporter;
use crate::result::RunResult;
use crate::server_process::{Door, ServerProcess, find_ringbolt};
use crate::targets::Target;
use crate::transport::Transport;
use crate::workload::Workload;
use crate::{cores, engine, find_max, local_server};
use ringbolt_ring::Address;
use std::time::Duration;

/// Reads a trial from the flags of a run, as one string.
pub type Read = fn(&str) -> Result<Trial, String>;

/// The server if it had to be started, where it listens, and the process that is measured.
pub type Reached = (Option<ServerProcess>, Address, Option<u32>);

#[derive(Clone, Debug)]
pub struct ServerPlan {
    /// Of a server that runs; ringbolt-server is started if there is none.
    pub address: Option<Address>,
    /// The process whose CPU time and memory count; by default the one started or found at the address.
    pub pid: Option<u32>,
    /// Drive the one started over a Unix socket.
    pub unix: bool,
    /// Of the one started.
    pub flags: Vec<String>,
    pub cores: String,
}

impl ServerPlan {
    /// Starts the server, or waits for the one at the address.
    pub fn reach(&self, dialect: Dialect, transport: &Transport) -> Result<Reached, String> {
        if let Some(address) = &self.address {
            let pids = local_server::attach(std::slice::from_ref(address), self.pid.as_slice())?;
            return Ok((None, address.clone(), pids.first().copied()));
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
    /// The user chose no cores for the drivers, so they may move away from a running server.
    pub has_default_cores: bool,
}

impl Trial {
    /// Against the server that is named, or started.
    pub fn measure(&self, reporter: &mut Reporter) -> Result<RunResult, String> {
        check(&self.workload)?;
        let mut trial = self.clone();
        let (_server, address, pid) = trial.reach()?;
        if !self.find_max {
            return trial.measure_at(&address, pid, reporter);
        }
        self.slo.ok_or("--find-max requires a latency limit, such as --slo 1ms")?;
        // A target such as rate>1M would fail the low steps, so targets apply only to the result.
        trial.targets.clear();
        let mut best = find_max::search(&self.workload, reporter, |pacing, reporter| {
            trial.workload.pacing = pacing;
            trial.measure_at(&address, pid, reporter)
        })?;
        check_targets(&mut best, &self.targets);
        Ok(best)
    }

    /// Starts the server, or finds the processes of the running nodes and moves the driver off their cores.
    pub(crate) fn reach(&mut self) -> Result<Reached, String> {
        let Some(address) = self.server.address.clone() else {
            let reached = self.server.reach(self.workload.dialect, &self.workload.transport)?;
            self.workload.admin = reached.0.as_ref().and_then(ServerProcess::admin);
            return Ok(reached);
        };
        let others = self.workload.other_nodes.iter().map(|node| node.address.clone());
        let addresses: Vec<Address> = [address.clone()].into_iter().chain(others).collect();
        let mut pids = local_server::attach(&addresses, &self.pids(self.server.pid))?.into_iter();
        self.server.pid = pids.next();
        for node in &mut self.workload.other_nodes {
            node.pid = pids.next();
        }
        if self.has_default_cores {
            self.workload.driver_cores = self.spare_cores(1);
        }
        Ok((None, address, self.server.pid))
    }

    /// One core for each of `count` drivers, from the last, sparing those of the servers if possible.
    pub(crate) fn spare_cores(&self, count: usize) -> Vec<usize> {
        let taken = match self.server.address {
            Some(_) => cores::of_servers(&self.pids(self.server.pid)),
            None => parse_cores(&self.server.cores).unwrap_or_default(),
        };
        cores::spare(&taken).into_iter().cycle().take(count).collect()
    }

    fn pids(&self, first: Option<u32>) -> Vec<u32> {
        first.into_iter().chain(self.workload.other_nodes.iter().filter_map(|node| node.pid)).collect()
    }

    /// Against a server that runs.
    pub fn measure_at(
        &self,
        address: &Address,
        pid: Option<u32>,
        reporter: &mut Reporter,
    ) -> Result<RunResult, String> {
        check(&self.workload)?;
        let strangers =
            self.server.address.as_ref().and_then(|_| engine::find_strangers(&self.workload, address));
        let sharing = cores::sharing(&self.pids(pid), &self.workload.driver_cores);
        let outcome = engine::run(&self.workload, address, pid, reporter)?;
        let mut run = judge(&self.workload, address, &outcome, &[]);
        run.verdict.warnings.splice(..0, strangers.into_iter().chain(sharing));
        self.check_targets(&mut run);
        Ok(run)
    }

    pub(crate) fn check_targets(&self, run: &mut RunResult) {
        let slo = self.slo.map(|slo| Target::response_p99(slo.as_nanos() as u64));
        let targets: Vec<Target> = slo.into_iter().chain(self.targets.iter().copied()).collect();
        check_targets(run, &targets);
    }
}
