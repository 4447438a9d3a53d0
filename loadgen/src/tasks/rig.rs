//! One driver's part in a run of tasks: its names, its connections and its phases.

use super::plan::Plan;
use crate::client::{Client, Endpoint, Layout, Life, Place, Shard, await_cluster};
use crate::engine::Stage;
use crate::host::ProcessUsage;
use crate::interrupts;
use crate::launcher::Tenure;
use crate::meter::Meter;
use crate::observer::Bench;
use crate::workload::{Pacing, Workload};
use std::time::Duration;

/// What stays the same during a driver's run.
pub struct Scene<'p> {
    pub plan: &'p Plan,
    /// With the driver's own prefix, and its share of the window and of the count.
    pub workload: Workload,
    pub driver: usize,
    pub nodes: &'p [Endpoint],
    tenure: Tenure,
    /// Unique to the driver and the run. All names of streams, groups and tasks contain it.
    pub own: String,
    /// Of the servers, if they run on this host.
    pids: Vec<u32>,
}

/// The connections of a driver: the workers come first, and a caller on each shard follows.
///
/// Its measured part is a failover drill if the run has several nodes. The other phases end at any fault.
pub struct Rig<'p, 's> {
    pub scene: &'p Scene<'p>,
    pub client: Client,
    pub stage: &'p mut Stage<'s>,
}

impl<'p> Scene<'p> {
    pub fn new(plan: &'p Plan, bench: Bench<'p>, driver: usize) -> Scene<'p> {
        let Bench { workload: whole, nodes, pid, tenure, .. } = bench;
        let mut workload = whole.clone();
        if whole.driver_cores.len() > 1 {
            workload.prefix = format!("{}.{driver}", whole.prefix);
        }
        workload.count = whole.count.map(|count| whole.share_of(count, driver));
        if let Pacing::Closed { window } = &mut workload.pacing {
            *window = whole.share_of((*window).into(), driver) as u32;
        }
        let pids = whole.pids(pid);
        Scene { plan, own: workload.prefix.replace('.', "-"), workload, driver, nodes, tenure, pids }
    }

    pub fn is_shared(&self) -> bool {
        self.tenure == Tenure::Shared
    }

    /// That of the tasks if they are deleted after the run, since one request deletes all of a tenant.
    pub fn tenant(&self) -> Option<&str> {
        (self.tenure != Tenure::OneRun && !self.plan.keep).then_some(&self.own)
    }

    /// Of all nodes together, if their processes are known.
    pub fn usage(&self) -> Option<ProcessUsage> {
        let each: Option<Vec<_>> = self.pids.iter().map(|&pid| ProcessUsage::read(pid).ok()).collect();
        each?.into_iter().reduce(ProcessUsage::plus)
    }
}

impl<'p, 's> Rig<'p, 's> {
    pub fn open(scene: &'p Scene<'p>, workers: Vec<usize>, stage: &'p mut Stage<'s>) -> Result<Self, String> {
        let (count, drivers) = (scene.plan.shards, scene.workload.driver_cores.len());
        let shard = |place: usize| (count > 1).then_some(Shard { index: place % count, count });
        let place = |place: usize| Place { node: place / count, shard: shard(place), ..Place::default() };
        let places = workers.into_iter().chain(scene.plan.places()).map(place).collect();
        let client =
            Client::open(Layout { nodes: scene.nodes.to_vec(), places, life: Life::Lasting, drivers })?;
        await_cluster(scene.nodes).map(|()| Rig { scene, client, stage })
    }

    /// Starts the schedule of a phase that is not measured.
    pub fn rehearse(&mut self, time: Duration) {
        self.stage.rehearse(&mut self.client, time);
    }

    pub fn begin_measuring(&mut self) -> Result<(), String> {
        self.client.tolerate_losses(Endpoint::differ(self.scene.nodes));
        self.stage.begin(&mut self.client)
    }

    /// Returns whether further phases can be trusted, which they cannot after a signal or an outage.
    pub fn end_phase(&mut self) -> bool {
        if self.client.session.meter.recorder.counts.disconnects > 0 {
            // The outage explains it.
            self.client.session.leader_change = None;
        }
        self.stage.end(&mut self.client);
        self.client.tolerate_losses(false);
        (self.client.session.meter, self.client.heeds_signals) = (Meter::unpaced(), true);
        !interrupts::caught() && !self.client.session.is_troubled
    }

    /// Ends the connections. A wrong answer that a drill has passed over is a fault too.
    pub fn close<T>(mut self, outcome: Result<T, String>) -> Result<T, String> {
        self.end_phase();
        match (outcome, self.client.session.wrong_answer.or(self.client.session.leader_change)) {
            (Err(fault), Some(answer)) => Err(format!("{fault}; {answer}")),
            (Ok(_), Some(answer)) => Err(answer),
            (outcome, None) => outcome,
        }
    }
}
