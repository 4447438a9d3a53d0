//! Looks for other clients on the subjects of a run, whose effects would pass for faults of the server.

use super::probe::Probe;
use crate::dialect::Dialect;
use crate::workload::{Kind, Workload};
use ringbolt_ring::Address;
use std::error::Error;
use std::time::{Duration, Instant};

/// The connections of a killed run have this long to disappear.
const LEAVE_TIME_MAX: Duration = Duration::from_secs(2);
const LISTEN_TIME: Duration = Duration::from_millis(50);
/// Every run numbers its subjects from zero, so the first ones show an overlap.
const SUBJECTS_MAX: u32 = 16;
const INBOX: u32 = SUBJECTS_MAX + 1;

/// A warning if there are any. Call it before the run connects.
pub(crate) fn find_strangers(workload: &Workload, address: &Address) -> Option<String> {
    if !matches!(workload.dialect, Dialect::Native | Dialect::Nats) {
        return None;
    }
    // If the probe's error matters, the run meets it too and explains it.
    let finding = look(workload, address).ok()??;
    Some(format!("another client {finding}, which can falsify this run: stop it, or use another --prefix"))
}

fn look(workload: &Workload, address: &Address) -> Result<Option<String>, Box<dyn Error>> {
    let mut probe = Probe::connect(workload.dialect, address, &workload.transport)?;
    let subjects: Vec<String> =
        (0..workload.subjects.min(SUBJECTS_MAX)).map(|number| workload.subject(number)).collect();
    // Subscribers can take messages only from a group. A durable group outlives its members, and would
    // keep the probe's request for those of this run.
    if matches!(workload.kind, Kind::Queue | Kind::Request) && !workload.members.group.contains(";durable") {
        let inbox = workload.inbox(u32::MAX);
        probe.subscribe(INBOX, &inbox);
        for subject in &subjects {
            if has_subscriber(&mut probe, subject, &inbox)? {
                return Ok(Some(format!("subscribes to {subject}")));
            }
        }
    }
    (1..).zip(&subjects).for_each(|(number, subject)| probe.subscribe(number, subject));
    probe.flush()?;
    std::thread::sleep(LISTEN_TIME);
    probe.flush()?;
    let used = (1..).zip(&subjects).find(|(number, _)| probe.active.contains(number));
    Ok(used.map(|(_, subject)| format!("publishes to {subject}")))
}

/// A server refuses a request that nobody receives.
fn has_subscriber(probe: &mut Probe, subject: &str, inbox: &str) -> Result<bool, Box<dyn Error>> {
    let deadline = Instant::now() + LEAVE_TIME_MAX;
    loop {
        let is_last = Instant::now() > deadline;
        probe.publish(subject, Some(inbox), &[]);
        if probe.exchange()?.is_some() {
            return Ok(false);
        }
        // The refusal of another shard may come after the confirmation.
        std::thread::sleep(LISTEN_TIME);
        let is_refused = probe.exchange()?.is_some();
        if is_refused || is_last {
            return Ok(!is_refused);
        }
        crate::interrupts::check()?;
    }
}
