//! Starts or finds the server of a trial, on this host or behind `--server-via`.

use crate::cores;
use crate::host::Order;
use crate::launcher::{self, Launch, Program, Reached, ServerProcess, Tenure};
use crate::parse::parse_cores;
use crate::trial::{Job, Trial};
use crate::words::tell;
use crate::workload::Node;
use ringbolt_ring::Address;

impl Trial {
    /// Starts the servers, or finds the processes of the running nodes and moves the driver off their cores.
    pub(crate) fn reach(&mut self) -> Result<Reached, String> {
        match self.server.address.clone() {
            Some(address) => self.attach(address),
            None => self.start(),
        }
    }

    fn attach(&mut self, address: Address) -> Result<Reached, String> {
        let others = self.workload.other_nodes.iter().map(|node| node.address.clone());
        let addresses: Vec<Address> = [address.clone()].into_iter().chain(others).collect();
        let given = self.workload.pids(self.server.pid);
        let pids = match self.remote.link()? {
            Some(link) => {
                let addresses = addresses.iter().map(Address::to_string).collect();
                let pids: Vec<u32> = link.ask(&Order::Attach { addresses, pids: given })?;
                if pids.is_empty() {
                    tell(
                        "ringbolt-loadgen: warning: the host behind --server-via does not show a server for \
                          each --address: check the prefix, or name the process with --server-pid",
                    );
                }
                pids
            }
            None => launcher::attach(&addresses, &given)?,
        };
        let mut pids = self.measure_processes(&address, pids)?.into_iter();
        self.server.pid = pids.next();
        for node in &mut self.workload.other_nodes {
            node.pid = pids.next();
        }
        if self.has_default_cores {
            self.workload.driver_cores = self.spare_cores(1);
        }
        Ok(Reached { started: Vec::new(), address, pid: self.server.pid, tenure: Tenure::Shared })
    }

    fn start(&mut self) -> Result<Reached, String> {
        if self.remote.via.is_some() {
            self.server.require_login(self.workload.dialect, &mut self.workload.transport);
        }
        let launches = self.server.launches(self.workload.dialect, &self.workload.transport)?;
        let started: Vec<ServerProcess> =
            launches.into_iter().map(|launch| self.start_node(launch)).collect::<Result<_, _>>()?;
        let (first, transport) = (&started[0], &self.workload.transport);
        let node = |server: &ServerProcess| Node {
            address: server.address().clone(),
            transport: transport.clone(),
            pid: Some(server.pid()),
        };
        self.workload.other_nodes = started[1..].iter().map(node).collect();
        self.workload.admin = first.admin();
        if self.starts_server_here()
            && let Job::Tasks(plan) = &mut self.job
        {
            plan.servers = Some(self.server.describe());
            // A load that watches its servers asks for more than the documented user may.
            if transport.is_plain() && transport.credentials.is_none() {
                plan.stores = started.iter().filter_map(|server| Some(server.store()?.to_owned())).collect();
            }
        }
        let (address, pids) =
            (first.address().clone(), self.workload.pids(self.server.pid.or(Some(first.pid()))));
        let pid = self.measure_processes(&address, pids)?.first().copied();
        Ok(Reached { started, address, pid, tenure: Tenure::Series })
    }

    fn start_node(&self, mut launch: Launch) -> Result<ServerProcess, String> {
        let remote = &self.remote;
        let Some(link) = remote.link()? else { return ServerProcess::start(&launch) };
        launch.ip = match remote.via.as_ref().and_then(|via| via.ip) {
            Some(ip) => ip,
            // A command line says itself where its server listens.
            None if matches!(self.server.program, Program::Command { .. }) => launch.ip,
            None => link.server_ip()?,
        };
        ServerProcess::start_through(link, launch)
    }

    /// Makes these the processes that a run measures. Returns them if they belong to this host.
    fn measure_processes(&mut self, address: &Address, pids: Vec<u32>) -> Result<Vec<u32>, String> {
        let remote = &mut self.remote;
        (remote.address, remote.pids) = (Some(address.clone()), pids.clone());
        Ok(if remote.link()?.is_none_or(|link| link.shares_processes()) { pids } else { Vec::new() })
    }

    /// The cores that the server serves from, on its own host. A running server must have been reached.
    pub(crate) fn server_cores(&self) -> Result<Vec<usize>, String> {
        let remote = &self.remote;
        match (&self.server.address, remote.link()?) {
            (None, _) => parse_cores(&self.server.cores),
            (_, Some(link)) => link.ask(&Order::Cores(remote.pids.clone())),
            (_, None) => Ok(cores::of_servers(&remote.pids)),
        }
    }

    /// One core for each of `count` drivers, from the last, sparing those of the servers if possible.
    pub(crate) fn spare_cores(&self, count: usize) -> Vec<usize> {
        let taken = match self.server.address {
            Some(_) => cores::of_servers(&self.workload.pids(self.server.pid)),
            None => parse_cores(&self.server.cores).unwrap_or_default(),
        };
        cores::spare(&taken).into_iter().cycle().take(count).collect()
    }
}
