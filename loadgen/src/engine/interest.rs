//! Waits until every node of a cluster knows the subscriptions of all others.
//!
//! A server confirms a subscription before its peers have heard of it, and messages sent in between would
//! count as lost. Interest travels in order, so a later subscription that works proves the earlier ones.

use crate::client::Probe;
use crate::dialect::Dialect;
use crate::transport::Transport;
use crate::workload::Workload;
use ringbolt_ring::Address;
use std::time::{Duration, Instant};

const TIME_MAX: Duration = Duration::from_secs(10);

pub(super) fn await_propagation(workload: &Workload, first: &Address) -> Result<(), String> {
    await_interest(workload.dialect, &workload.prefix, workload.nodes(first))
}

/// The probes use subjects below `prefix`.
pub(crate) fn await_interest<'n>(
    dialect: Dialect,
    prefix: &str,
    nodes: impl Iterator<Item = (&'n Address, &'n Transport)>,
) -> Result<(), String> {
    let mut probes = Vec::new();
    for (address, transport) in nodes {
        probes.push((address, Probe::connect(dialect, address, transport)?));
    }
    let started = Instant::now();
    // A new link sends the existing interest in any order, so only the second round is sure to follow it.
    for round in 1..=2 {
        let subject = format!("{prefix}.probe.{}.{round}", std::process::id());
        for (_, probe) in &mut probes {
            probe.subscribe(round, &subject);
        }
        loop {
            for (number, (address, probe)) in probes.iter_mut().enumerate() {
                probe.publish(&subject, None, &number.to_le_bytes());
                probe.flush().map_err(|error| format!("{address}: {error}"))?;
            }
            let missing = probes.iter().find_map(|(to, probe)| {
                let is_heard = |from: usize| probe.heard.contains(&(round, from.to_le_bytes().to_vec()));
                let from = (0..probes.len()).find(|&from| !is_heard(from))?;
                Some((probes[from].0, to))
            });
            let Some((from, to)) = missing else { break };
            if started.elapsed() > TIME_MAX {
                return Err(format!("messages from {from} do not reach {to}: are both in one cluster?"));
            }
            crate::interrupts::check()?;
            std::thread::sleep(Duration::from_millis(5));
        }
    }
    Ok(())
}
