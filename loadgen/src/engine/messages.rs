//! A run of messages: its connections are dealt out to the drivers, and each drives its own.

use super::drivers::{Stage, run_drivers};
use super::leftovers::Leftovers;
use super::supervisor::Outcome;
use crate::client::{Client, Endpoint, Layout, Life, Place, Waiting, await_cluster};
use crate::launcher::Tenure;
use crate::observer::Bench;
use crate::progress::Reporter;
use crate::remote::Remote;
use crate::workload::{Kind, Workload};
use crate::{interrupts, production};
use ringbolt_driver::messages::{Messages, Scene, durable_streams};
use ringbolt_driver::sequence::Spread;
use ringbolt_ring::Address;
use std::sync::Arc;
use std::time::Duration;

/// The longest wait for one more connection before the run.
const LOGIN_PATIENCE: Duration = Duration::from_secs(60);

/// A connection, with its number among those of its kind.
#[derive(Clone, Copy)]
enum Party {
    Sender(u32),
    Receiver(u32),
}

/// Runs a workload to its end. It is the library's entry point, for a server that runs.
pub fn run(
    workload: &Workload,
    address: &Address,
    server_pid: Option<u32>,
    reporter: &mut Reporter,
) -> Result<Outcome, String> {
    let (nodes, remote) = (&Endpoint::all(workload, address), &Remote::default());
    run_messages(Bench { workload, nodes, remote, pid: server_pid, tenure: Tenure::Shared }, reporter)
}

pub(crate) fn run_messages(bench: Bench<'_>, reporter: &mut Reporter) -> Result<Outcome, String> {
    let (scene, Bench { workload, nodes, .. }) = (Scene::new(bench.workload), bench);
    let mut leftovers = Leftovers::new(nodes, true, durable_streams(workload), None);
    let drive = |stage: &mut Stage<'_>| drive(&scene, nodes, stage);
    let (mut outcome, mut spreads) = run_drivers(bench, false, reporter, drive)?;
    let mut all = spreads.pop().unwrap_or_default();
    for other in spreads {
        let twice: u64 = all.iter_mut().zip(&other).map(|(into, from)| into.merge(from)).sum();
        outcome.recorder.counts.duplicated += twice;
        outcome.recorder.counts.delivered -= twice;
    }
    outcome.faults.extend(leftovers.remove());
    Ok(outcome)
}

/// Returns what the driver's members of a queue group have seen.
fn drive(scene: &Scene<'_>, nodes: &[Endpoint], stage: &mut Stage<'_>) -> Result<Vec<Spread>, String> {
    let (workload, shared) = (scene.workload, Arc::clone(&stage.shared));
    let (drivers, parties) = (shared.drivers.len(), parties(workload, stage.number));
    let places = parties.iter().map(|&party| place(workload, party, nodes.len())).collect();
    let life = if workload.kind == Kind::Churn { Life::Churning } else { Life::Lasting };
    let mut client = Client::new(Layout { nodes: nodes.to_vec(), places, life, drivers })?;
    let mut load = Messages::new(scene, &shared, parties.len());
    let senders = parties.iter().filter(|party| matches!(party, Party::Sender(_))).count();
    for party in parties {
        match party {
            Party::Sender(number) => load.add_sender(number, &mut client.session),
            Party::Receiver(number) => load.add_receiver(number, &mut client.session),
        }
    }
    stage.share = senders as f64 / f64::from(workload.publishers.max(1));
    load.senders.budget =
        workload.count.map_or(u64::MAX, |count| (count as f64 * stage.share).round() as u64);
    client.patience = LOGIN_PATIENCE;
    let ended = measure(&mut load, &mut client, nodes, stage);
    client.hang_up();
    ended.map(|()| load.spreads)
}

fn measure(
    load: &mut Messages<'_>,
    client: &mut Client,
    nodes: &[Endpoint],
    stage: &mut Stage<'_>,
) -> Result<(), String> {
    client.log_in(load)?;
    await_cluster(nodes)?;
    stage.begin(client)?;
    load.senders.epoch_nanos = stage.shared.epoch.wait().1;
    client.session.waiting = Waiting::Spinning;
    client.tolerate_losses(true);
    // A driver that got its core only after the end of a short run still has one turn.
    let left = client.session.meter.recorder.window.stop.saturating_sub(stage.shared.now());
    load.press(client, Duration::from_nanos(left))?;
    stage.stop_clock(interrupts::caught().then_some(Duration::ZERO));
    load.drain(client)?;
    stage.end(client);
    Ok(())
}

/// The connections of a driver. The receiver and the sender of a subject stand side by side, and so go to the
/// same one.
fn parties(workload: &Workload, driver: usize) -> Vec<Party> {
    let receivers = workload.connections() - workload.publishers;
    let pair = |number| {
        [
            (number < receivers).then_some(Party::Receiver(number)),
            (number < workload.publishers).then_some(Party::Sender(number)),
        ]
    };
    let all = (0..receivers.max(workload.publishers)).flat_map(pair).flatten().enumerate();
    all.filter(|(place, _)| place / 2 % workload.driver_cores.len() == driver)
        .map(|(_, party)| party)
        .collect()
}

/// Senders take the nodes in turn. Receivers start one node later, so that messages cross a link.
fn place(workload: &Workload, party: Party, nodes: usize) -> Place {
    match party {
        Party::Sender(number) => Place { node: number as usize % nodes, ..Place::default() },
        Party::Receiver(number) => {
            let path = || production::Path::of(workload.subjects_of_receiver(number)[0]);
            let credentials = workload.transport.production.then(|| path().credentials());
            Place {
                node: (number as usize + 1) % nodes,
                shard: None,
                credentials,
                stalls: workload.is_stalled(number),
            }
        }
    }
}
