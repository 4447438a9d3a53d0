//! One measured run of streams: it creates them, warms up, measures, checks what they hold and removes them.
//!
//! Each driver has a connection and streams of its own, because a stream's checks need a single writer.

use super::checkpoints::Checkpoints;
use super::drill::survive;
use super::plan::{Operation, Plan};
use crate::client::{Client, Endpoint, Load, Waiting, await_cluster};
use crate::engine::{Leftovers, Stage, run_drivers};
use crate::judge::judge_load;
use crate::launcher::Tenure;
use crate::observer::Bench;
use crate::parse::name_of;
use crate::progress::Reporter;
use crate::result::{Particulars, RunResult};
use crate::workload::{Pacing, Workload};
use ringbolt_driver::streams::{
    BatchPublisher, Consumer, Get, Getter, Passes, Publisher, Reader, Resume, Store, Watch, fill,
};
use serde_json::{Value, json};
use std::time::Duration;

/// An open loop stops sending while so many requests are unanswered. Their delay still counts.
const OPEN_WINDOW: u64 = 1 << 16;

pub(crate) fn measure(plan: &Plan, bench: Bench<'_>, reporter: &mut Reporter) -> Result<RunResult, String> {
    let (Bench { workload, nodes, .. }, drivers) = (bench, bench.workload.driver_cores.len());
    let plan = &Plan { streams: plan.streams.max(drivers as u16), ..plan.clone() };
    let (all, is_shared) = (plan.stores(workload), bench.tenure == Tenure::Shared);
    await_cluster(nodes)?;
    let drive = |stage: &mut Stage<'_>| {
        let stores = &all[stage.number * all.len() / drivers..(stage.number + 1) * all.len() / drivers];
        let mut client = Client::connect_to_shard(nodes, plan.shard)?;
        let names = stores.iter().map(|store| store.name.clone()).collect();
        let mut leftovers = Leftovers::new(nodes, is_shared, names, None);
        stores.iter().try_for_each(|store| store.create(&mut client))?;
        if let Some(node) = &plan.leader {
            stores.iter().try_for_each(|store| move_leader(store, &mut client, node))?;
        }
        let share = stores.len() as f64 / all.len() as f64;
        let mut run = Run { plan, workload, nodes, stage, share, client, checkpoints: None };
        let (fault, checkpoints) = (run.workload(stores).err(), run.checkpoints.take());
        drop(run);
        Ok(([fault, leftovers.remove()], checkpoints))
    };
    let (outcome, mut found) = run_drivers(bench, true, reporter, drive)?;
    let checkpoints = found[0].1.take();
    let faults = found.into_iter().flat_map(|(faults, _)| faults).flatten().collect();
    let batch = match (plan.workload, plan.get) {
        (Operation::StreamConsume | Operation::Replay, _) | (Operation::KvGet, Get::Key) => 1,
        (Operation::KvGet, Get::MultiLast) => plan.keys,
        _ => plan.batch,
    };
    let workload = &Workload { batch: batch as u32, ..workload.clone() };
    let mut run = judge_load(&name_of(plan.workload), Bench { workload, ..bench }, outcome, faults);
    (run.workload.connections, run.workload.publishers) = (drivers as u32, drivers as u32);
    run.workload.subscribers = 0;
    if run.usage.server.is_some() && usize::from(plan.replicas) > nodes.len() {
        let warning =
            "the server's CPU time and memory omit replicas: list all nodes in --address or --server-pid";
        run.verdict.warnings.push(warning.to_owned());
    }
    run.workload.options = plan.options();
    if plan.consumes() && !workload.is_open_loop() {
        // Storing the messages stands in for it.
        run.workload.warm_up_seconds = 0.0;
    }
    run.particulars = Some(Particulars {
        text: checkpoints.iter().map(Checkpoints::line).collect(),
        figures: json!({ "checkpoint_slowdown": checkpoints.and_then(|seen| seen.ratio()) }),
        waiting: None,
    });
    Ok(run)
}

struct Run<'r, 'w> {
    plan: &'r Plan,
    workload: &'r Workload,
    nodes: &'r [Endpoint],
    stage: &'r mut Stage<'w>,
    /// Of the whole rate.
    share: f64,
    client: Client,
    checkpoints: Option<Checkpoints>,
}

impl Run<'_, '_> {
    fn workload(&mut self, stores: &[Store]) -> Result<(), String> {
        let Plan { workload: operation, consumer, get, messages, batch, .. } = *self.plan;
        let (store, stored) = (&stores[0], self.plan.bucket_keys().unwrap_or(messages));
        let window = match self.workload.pacing {
            Pacing::Closed { window } => window.into(),
            Pacing::Open { .. } => OPEN_WINDOW.max(batch),
        };
        if self.plan.consumes() && self.workload.is_open_loop() {
            return self.follow(store, consumer, window);
        }
        if self.plan.consumes() || matches!(operation, Operation::KvGet | Operation::KvWatch) {
            fill(&mut self.client, store, stored)?;
        }
        match operation {
            Operation::StreamPublish | Operation::KvPut => self.publish(stores, window),
            Operation::BatchAtomic | Operation::BatchFast => {
                let (session, is_atomic) = (&mut self.client.session, operation == Operation::BatchAtomic);
                let mut publisher = BatchPublisher::new(session, store, is_atomic, window, batch);
                self.steady(&mut publisher, batch)?;
                publisher.close(&mut self.client)
            }
            Operation::KvGet => {
                let mut getter = Getter::new(store, get, stored, window, batch);
                let count = getter.count;
                self.steady(&mut getter, count)
            }
            Operation::StreamConsume | Operation::Replay => {
                let (mut passes, nodes) =
                    (Passes { store, consumer, stored, batch, reader: None }, self.nodes);
                let work = |client: &mut Client, passes: &mut Passes<'_>, time| passes.run(client, time);
                self.measured(|client, time| survive(client, &mut passes, nodes, time, work))
            }
            Operation::KvWatch => {
                let mut reader = Reader::create(&mut self.client, store, Consumer::Ordered, 1..=stored, 0)?;
                self.client.finish(&mut reader)?;
                let publisher = Publisher::new([(store, stored)], window, batch);
                self.steady(&mut Watch { reader, publisher, window: window.min(stored) }, batch)
            }
        }
    }

    /// Publishes on schedule to a stream that a consumer reads meanwhile.
    fn follow(&mut self, store: &Store, consumer: Consumer, window: u64) -> Result<(), String> {
        let stored = 0;
        let reader = Reader::create(&mut self.client, store, consumer, 1..=stored, self.plan.batch)?;
        let mut watch = Watch { reader, publisher: Publisher::new([(store, stored)], window, 1), window };
        self.steady(&mut watch, 1)?;
        store.expect_last(&mut self.client, watch.publisher.writers[0].acknowledged)
    }

    fn publish(&mut self, stores: &[Store], window: u64) -> Result<(), String> {
        let batch = self.plan.batch;
        let mut publisher = Publisher::new(stores.iter().map(|store| (store, 0)), window, batch);
        if self.plan.checkpoints {
            let admin = self.workload.admin.ok_or("the server has no metrics endpoint")?;
            self.client.run(&mut publisher, self.workload.warm_up)?;
            let measure =
                |client: &mut Client, time| Checkpoints::measure(client, &mut publisher, admin, time);
            self.checkpoints = Some(self.measured(measure)?);
        } else {
            self.steady(&mut publisher, batch)?;
        }
        let client = &mut self.client;
        publisher.writers.iter().try_for_each(|writer| writer.store.expect_last(client, writer.acknowledged))
    }

    /// Each request of the load has `batch` messages.
    fn steady<'s>(&mut self, load: &mut (impl Load + Resume<'s>), batch: u64) -> Result<(), String> {
        let (warm_up, nodes) = (self.workload.warm_up, self.nodes);
        self.stage.share = self.share / batch as f64;
        self.stage.rehearse(&mut self.client, warm_up);
        self.client.run(load, warm_up)?;
        self.measured(|client, time| {
            survive(client, load, nodes, time, |client, load, left| client.run(load, left))
        })
    }

    fn measured<T>(
        &mut self,
        work: impl FnOnce(&mut Client, Duration) -> Result<T, String>,
    ) -> Result<T, String> {
        self.stage.begin(&mut self.client)?;
        self.client.session.waiting = Waiting::Yielding;
        let result = work(&mut self.client, self.workload.duration);
        self.client.session.waiting = Waiting::Sleeping;
        self.stage.end(&mut self.client);
        result
    }
}

fn move_leader(store: &Store, client: &mut Client, node: &str) -> Result<(), String> {
    let mut step_down = Ok(Value::Null);
    for _ in 0..20 {
        let info = client.api(&format!("STREAM.INFO.{}", store.name), &Value::Null)?;
        match info["cluster"]["leader"].as_str() {
            Some(leader) if leader == node => return Ok(()),
            Some(_) => {
                let request = json!({ "placement": { "preferred": node } });
                step_down = client.api(&format!("STREAM.LEADER.STEPDOWN.{}", store.name), &request);
            }
            None => {}
        }
        std::thread::sleep(Duration::from_millis(250));
    }
    step_down.and(Err(format!("--leader: {node} did not become the leader of {}", store.name)))
}
