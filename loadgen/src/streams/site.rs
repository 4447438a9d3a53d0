//! Where `streams-scale` and `streams-capacity` measure: a server that they restart, and a core to drive it.

use crate::client::{Client, Endpoint, Waiting};
use crate::cores;
use crate::dialect::Dialect;
use crate::host::ProcessUsage;
use crate::launcher::{ServerPlan, ServerProcess};
use crate::transport::Transport;
use crate::words::{say, verdict};
use crate::workload::PREFIX;
use hdrhistogram::Histogram;
use ringbolt_driver::streams::Store;
use std::process::ExitCode;
use std::time::{Duration, Instant};

pub struct Site {
    pub server: ServerPlan,
    pub driver_core: usize,
    pub payload_bytes: usize,
    /// Of each measurement.
    pub duration: Duration,
}

impl Site {
    /// See [`crate::launcher::Launch::wrapper`].
    pub(super) fn start(&self, wrapper: Vec<String>) -> Result<ServerProcess, String> {
        let mut launch = self.server.launches(Dialect::Nats, &Transport::default())?.remove(0);
        launch.wrapper = wrapper;
        let server = ServerProcess::start(&launch)?;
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
        let pinned = || cores::pin(self.driver_core).and_then(|()| work(&mut Client::connect(&node)?));
        std::thread::scope(|scope| scope.spawn(pinned).join()).map_err(|_| "the driver panicked")?
    }

    /// Stops the server, with `kill -9` if it `crashes`. Starts it again, and returns the seconds until it
    /// tells of the whole store.
    pub(super) fn restart(
        &self,
        server: &mut ServerProcess,
        crashes: bool,
        store: &Store,
        last: u64,
    ) -> Result<f64, String> {
        if crashes {
            server.kill();
        } else if !server.stop() {
            return Err("the server did not shut down cleanly".to_owned());
        }
        let began = Instant::now();
        server.restart()?;
        self.drive(server, |client| store.expect_last(client, last).map(|()| began.elapsed().as_secs_f64()))
    }
}

pub(super) fn usage(pid: u32) -> Result<ProcessUsage, String> {
    ProcessUsage::read(pid).map_err(|error| format!("the server's process: {error}"))
}

/// Prints the last line of a test.
pub(super) fn conclude(outcome: Result<(), String>) -> ExitCode {
    say(outcome
        .as_ref()
        .map_or_else(|fault| format!("FAIL: {}\n", fault.trim_end()), |()| "PASS\n".to_owned()));
    verdict(outcome.is_ok())
}

/// Measures a closed loop that is no run of its own. Returns its messages per second, and their latencies.
pub(super) fn timed(
    client: &mut Client,
    work: impl FnOnce(&mut Client) -> Result<(), String>,
) -> Result<(f64, Histogram<u64>), String> {
    let began = Instant::now();
    let (worked, meter) = client.aside(Waiting::Yielding, work);
    let (seconds, recorder) = (began.elapsed().as_secs_f64(), meter.into_recorder());
    worked.map(|()| (recorder.counts.delivered as f64 / seconds, recorder.total().response))
}

impl From<&ServerProcess> for Endpoint {
    /// For a NATS server that the generator has started without TLS.
    fn from(server: &ServerProcess) -> Endpoint {
        let (address, transport) = (server.address().clone(), Transport::default());
        Endpoint { address, dialect: Dialect::Nats, transport, prefix: PREFIX.to_owned() }
    }
}
