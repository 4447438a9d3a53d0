//! Examines a server before a run, on a single connection.
//!
//! The run's own connections log in on several cores, so a wrong password would use up the failed logins that
//! the server allows an address. The probe tries it once. It also looks for other clients with a wildcard
//! over the run's subjects, whose effects would pass for faults of the server.

use crate::client::{Client, Endpoint, PATIENCE, SILENT};
use crate::dialect::Dialect;
use crate::workload::{Kind, Workload};
use ringbolt_driver::messages::is_durable;
use serde_json::Value;
use std::time::Duration;

/// How long a refusal from another shard or node may take.
const REFUSAL_TIME_MAX: Duration = Duration::from_secs(2);

/// An error if the server does not admit the run, and a warning if another client can disturb it.
pub(crate) fn find_strangers(workload: &Workload, node: &Endpoint) -> Result<Option<String>, String> {
    if !matches!(workload.dialect, Dialect::Native | Dialect::Nats) {
        return Ok(None);
    }
    let mut probe = Client::probe(node, PATIENCE)?;
    // Subscribers can take messages only from a group, and a durable one has a name that nobody else knows.
    let is_exposed = matches!(workload.kind, Kind::Queue | Kind::Request) && !is_durable(workload);
    let subject = workload.subject(0);
    probe.patience = REFUSAL_TIME_MAX;
    // A server refuses a request that nobody receives. If another error matters, the run meets it too.
    let is_found = is_exposed
        && probe
            .ask(&subject, "", &Value::Null, |_| true)
            .err()
            .is_none_or(|error| error.starts_with(SILENT));
    Ok(is_found.then(|| {
        format!(
            "another client subscribes to {subject}, which can falsify this run: stop it, or use \
             another --prefix"
        )
    }))
}
