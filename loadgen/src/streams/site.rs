//! Where `streams-scale` and `streams-capacity` measure: a server that they restart, and a core to drive it.

use super::store::Store;
use crate::client::{Client, Endpoint};
use crate::cores;
use crate::dialect::Dialect;
use crate::host::{ProcessUsage, SyncTime};
use crate::launcher::{Launch, ServerPlan, ServerProcess};
use crate::transport::Transport;
use crate::words::say;
use std::time::Instant;

pub struct Site {
    server: ServerPlan,
    driver_core: usize,
}

impl Site {
    pub fn new(mut server: ServerPlan, driver_core: usize) -> Site {
        // The figures include what the metrics cost, and a crash test counts the checkpoints.
        server.program.prefer("--admin", "127.0.0.1:0");
        Site { server, driver_core }
    }

    pub(super) fn say_sync_time(&self) -> Result<(), String> {
        if let Some(directory) = self.server.storage.parent() {
            say(format_args!("{}\n", SyncTime::measure(&directory)?));
        }
        Ok(())
    }

    pub(super) fn start(&self) -> Result<ServerProcess, String> {
        self.start_in(Vec::new())
    }

    /// See [`Launch::wrapped_in`].
    pub(super) fn start_in(&self, wrapper: Vec<String>) -> Result<ServerProcess, String> {
        let launch: Launch = self.server.launch(Dialect::Nats, &Transport::default())?;
        let server = ServerProcess::start(&launch.wrapped_in(wrapper))?;
        cores::warn_of_sharing(&[server.pid()], &[self.driver_core]);
        Ok(server)
    }

    /// With a new connection on the driver's core, and on a thread of its own: servers would inherit the
    /// pinning of this one.
    pub(super) fn drive<T: Send>(
        &self,
        server: &ServerProcess,
        work: impl FnOnce(&mut Client) -> Result<T, String> + Send,
    ) -> Result<T, String> {
        let node = Endpoint::from(server);
        let pinned = || {
            if !core_affinity::set_for_current(core_affinity::CoreId { id: self.driver_core }) {
                return Err(format!("cannot pin to core {}", self.driver_core));
            }
            work(&mut Client::connect(&node)?)
        };
        std::thread::scope(|scope| scope.spawn(pinned).join()).map_err(|_| "the driver panicked")?
    }

    /// Starts the server again, and returns the seconds until it tells of the whole store.
    pub(super) fn restart(
        &self,
        server: &mut ServerProcess,
        store: &Store,
        last: u64,
    ) -> Result<f64, String> {
        let began = Instant::now();
        server.restart()?;
        self.drive(server, |client| store.expect_last(client, last).map(|()| began.elapsed().as_secs_f64()))
    }
}

pub(super) fn usage(pid: u32) -> Result<ProcessUsage, String> {
    ProcessUsage::read(pid).map_err(|error| format!("the server's process: {error}"))
}
