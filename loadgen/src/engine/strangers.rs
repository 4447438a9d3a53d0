//! Examines a server before a run, on a single connection.
//!
//! The run's own connections log in many at a time, so a wrong password would use up the failed logins that
//! the server allows an address. The probe tries it once. It also looks for other clients with a wildcard
//! over the run's subjects, whose effects would pass for faults of the server.

use super::names::Names;
use crate::client::Probe;
use crate::dialect::Dialect;
use crate::workload::{Kind, Workload};
use ringbolt_ring::Address;
use std::error::Error;
use std::time::{Duration, Instant};

/// How long a refusal from another shard or node may take.
const REFUSAL_TIME_MAX: Duration = Duration::from_secs(2);

/// An error if the server does not admit the run, and a warning if another client can disturb it.
pub(crate) fn find_strangers(workload: &Workload, address: &Address) -> Result<Option<String>, String> {
    if !matches!(workload.dialect, Dialect::Native | Dialect::Nats) {
        return Ok(None);
    }
    let mut probe = Probe::connect(workload.dialect, address, &workload.transport)?;
    // Subscribers can take messages only from a group, and a durable one has a name that nobody else knows.
    let is_exposed = matches!(workload.kind, Kind::Queue | Kind::Request) && !Names::is_durable(workload);
    // If the probe's error matters, the run meets it too and explains it.
    let is_found = is_exposed && has_subscriber(&mut probe, workload).unwrap_or(false);
    Ok(is_found.then(|| {
        let subject = workload.subject(0);
        format!(
            "another client subscribes to {subject}, which can falsify this run: stop it, or use \
             another --prefix"
        )
    }))
}

/// A server refuses a request that nobody receives.
fn has_subscriber(probe: &mut Probe, workload: &Workload) -> Result<bool, Box<dyn Error>> {
    let (inbox, began) = (workload.inbox(u32::MAX), Instant::now());
    probe.subscribe(1, &inbox);
    probe.publish(&workload.subject(0), Some(&inbox), &[]);
    while probe.exchange()?.is_none() {
        if began.elapsed() > REFUSAL_TIME_MAX {
            return Ok(true);
        }
        crate::interrupts::check()?;
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(false)
}
