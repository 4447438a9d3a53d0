//! Starts or finds the server of a trial, on this host or behind `--server-via`.

use crate::host::Order;
use crate::parse::parse_cores;
use crate::server_plan::Reached;
use crate::server_process::{Door, Launch, ServerProcess};
use crate::trial::Trial;
use crate::words::tell;
use crate::{cores, local_server};
use ringbolt_ring::Address;
use std::net::SocketAddr;

impl Trial {
    /// Starts the server, or finds the processes of the running nodes and moves the driver off their cores.
    pub(crate) fn reach(&mut self) -> Result<Reached, String> {
        let Some(address) = self.server.address.clone() else {
            return self
                .start(&self.server.flags.clone(), Door::of(self.workload.dialect, self.server.unix)?);
        };
        let others = self.workload.other_nodes.iter().map(|node| node.address.clone());
        let addresses: Vec<Address> = [address.clone()].into_iter().chain(others).collect();
        let given = self.pids(self.server.pid);
        let pids = match self.workload.remote.link()? {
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
            None => local_server::attach(&addresses, &given)?,
        };
        let mut pids = self.measure_processes(&address, pids)?.into_iter();
        self.server.pid = pids.next();
        for node in &mut self.workload.other_nodes {
            node.pid = pids.next();
        }
        if self.has_default_cores {
            self.workload.driver_cores = self.spare_cores(1);
        }
        Ok((None, address, self.server.pid))
    }

    /// Starts ringbolt-server with these flags, on the server's host.
    pub(crate) fn start(&mut self, flags: &[String], door: Door) -> Result<Reached, String> {
        let (remote, transport) = (&self.workload.remote, &self.workload.transport);
        let server = match remote.link()? {
            Some(link) => {
                let ip = remote.via.as_ref().and_then(|via| via.ip).map_or_else(|| link.server_ip(), Ok)?;
                let launch = Launch { ip, ..self.server.launch(flags, door, transport)? };
                ServerProcess::through(link, &launch)?
            }
            None => self.server.start(flags, door, transport)?,
        };
        self.adopt(server)
    }

    /// Starts any server by its command line, on the server's host.
    pub(crate) fn start_command(
        &mut self,
        words: Vec<String>,
        address: SocketAddr,
    ) -> Result<Reached, String> {
        let cores = self.server.cores.clone();
        let server = match self.workload.remote.link()? {
            Some(link) => ServerProcess::through(link, &Order::Command { words, cores, address })?,
            None => ServerProcess::command(&words, &cores, address)?,
        };
        self.adopt(server)
    }

    fn adopt(&mut self, server: ServerProcess) -> Result<Reached, String> {
        self.workload.admin = server.admin();
        let address = server.address.clone();
        let pids = self.measure_processes(&address, vec![self.server.pid.unwrap_or(server.pid())])?;
        Ok((Some(server), address, pids.first().copied()))
    }

    /// Makes these the processes that a run measures. Returns them if they belong to this host.
    fn measure_processes(&mut self, address: &Address, pids: Vec<u32>) -> Result<Vec<u32>, String> {
        let remote = &mut self.workload.remote;
        (remote.address, remote.pids) = (Some(address.clone()), pids.clone());
        Ok(if remote.link()?.is_none_or(|link| link.shares_processes()) { pids } else { Vec::new() })
    }

    /// The cores that the server serves from, on its own host. A running server must have been reached.
    pub(crate) fn server_cores(&self) -> Result<Vec<usize>, String> {
        let remote = &self.workload.remote;
        match (&self.server.address, remote.link()?) {
            (None, _) => parse_cores(&self.server.cores),
            (_, Some(link)) => link.ask(&Order::Cores(remote.pids.clone())),
            (_, None) => Ok(cores::of_servers(&remote.pids)),
        }
    }

    /// One core for each of `count` drivers, from the last, sparing those of the servers if possible.
    pub(crate) fn spare_cores(&self, count: usize) -> Vec<usize> {
        let taken = match self.server.address {
            Some(_) => cores::of_servers(&self.pids(self.server.pid)),
            None => parse_cores(&self.server.cores).unwrap_or_default(),
        };
        cores::spare(&taken).into_iter().cycle().take(count).collect()
    }

    pub(crate) fn pids(&self, first: Option<u32>) -> Vec<u32> {
        first.into_iter().chain(self.workload.other_nodes.iter().filter_map(|node| node.pid)).collect()
    }
}
