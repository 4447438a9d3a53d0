//! One measured run: from a moment when nothing is under way to the next.

use super::batches::BatchPublisher;
use super::checkpoints::Checkpoints;
use super::client::{Client, Load};
use super::consume::{Reader, Watch};
use super::get::Getter;
use super::plan::{Consumer, Kind, Plan};
use super::publish::{Publisher, fill};
use super::store::{Keys, Store};
use crate::host::ProcessUsage;
use crate::output::{grouped, summary};
use hdrhistogram::Histogram;
use serde_json::Value;
use std::fmt;
use std::net::SocketAddr;
use std::time::Instant;

pub struct Measured {
    pub messages: u64,
    pub seconds: f64,
    pub latency: Histogram<u64>,
    /// CPU time in those seconds, and memory at their end.
    pub server: Option<ProcessUsage>,
    pub driver_busy_share: f64,
    pub checkpoints: Option<Checkpoints>,
}

/// The outer error: it could not be run. The inner one: it failed.
pub fn measure(plan: &Plan) -> Result<Result<Measured, String>, String> {
    let server;
    let (address, pids, admin) = match plan.address {
        Some(address) => (address, plan.pids.clone(), None),
        None => {
            server = plan.site.start()?;
            (server.address(), vec![server.process.pid()], server.process.admin())
        }
    };
    let keys = plan.keys.map_or(Keys::None, Keys::Cycle);
    let batching = if let Kind::Batches(batching) = plan.kind { Some(batching) } else { None };
    let stores: Vec<Store> = (0..plan.streams)
        .map(|place| {
            Store::new(place, keys, plan.payload_bytes)
                .with_replicas(plan.replicas)
                .with_batching(batching)
                .with_subjects(plan.subjects)
                .with_ids(plan.has_ids)
        })
        .collect();
    plan.site.drive(|| {
        let mut client = Client::connect_to_shard(address, plan.shard)?;
        stores.iter().try_for_each(|store| store.create(&mut client))?;
        if let Some(node) = &plan.leader {
            stores.iter().try_for_each(|store| store.move_leader(&mut client, node))?;
        }
        let measured = Run { plan, client: &mut client, pids: &pids, admin }.workload(&stores);
        if plan.address.is_some() && measured.is_ok() {
            for store in &stores {
                client.api(&format!("STREAM.DELETE.{}", store.name), &Value::Null)?;
            }
        }
        Ok(measured)
    })
}

struct Run<'r> {
    plan: &'r Plan,
    client: &'r mut Client,
    pids: &'r [u32],
    admin: Option<SocketAddr>,
}

impl Run<'_> {
    fn workload(&mut self, stores: &[Store]) -> Result<Measured, String> {
        let Plan { kind, keys, messages, window, batch, .. } = *self.plan;
        let (store, stored) = (&stores[0], keys.unwrap_or(messages));
        if !matches!(kind, Kind::Publish | Kind::Checkpoints | Kind::Batches(_)) {
            fill(self.client, store, stored)?;
        }
        match kind {
            Kind::Publish | Kind::Checkpoints => self.publish(stores),
            Kind::Batches(batching) => {
                let mut publisher =
                    BatchPublisher::new(&mut self.client.session, store, batching, window, batch);
                let measured = self.steady(&mut publisher)?;
                publisher.close(self.client).map(|()| measured)
            }
            Kind::Get(get) => self.steady(&mut Getter::new(store, get, stored, window, batch)),
            Kind::Consume(consumer) => self.consume(store, consumer, stored),
            Kind::Watch => {
                let mut reader = Reader::create(self.client, store, Consumer::Ordered, 1..=stored, 0)?;
                self.client.finish(&mut reader)?;
                self.steady(&mut Watch {
                    reader,
                    publisher: Publisher::new([(store, stored)], window, batch),
                    window,
                })
            }
        }
    }

    /// Reads the whole stream until the time is over, with a new consumer for each pass.
    fn consume(&mut self, store: &Store, consumer: Consumer, stored: u64) -> Result<Measured, String> {
        let mut pass = || {
            let mut reader = Reader::create(self.client, store, consumer, 1..=stored, self.plan.batch)?;
            let (measured, ()) = timed(self.client, self.pids, |client| client.finish(&mut reader))?;
            reader.close(self.client).map(|()| measured)
        };
        let began = Instant::now();
        let mut total = pass()?;
        while began.elapsed() < self.plan.duration {
            total.append(&pass()?);
        }
        Ok(total)
    }

    fn publish(&mut self, stores: &[Store]) -> Result<Measured, String> {
        let plan = self.plan;
        let mut publisher = Publisher::new(stores.iter().map(|store| (store, 0)), plan.window, plan.batch);
        let measured = if plan.kind == Kind::Checkpoints {
            let admin = self.admin.ok_or("the server has no metrics endpoint")?;
            self.client.run(&mut publisher, plan.warm_up)?;
            let (measured, seen) = timed(self.client, self.pids, |client| {
                Checkpoints::measure(client, &mut publisher, admin, plan.duration)
            })?;
            Measured { checkpoints: Some(seen), ..measured }
        } else {
            self.steady(&mut publisher)?
        };
        for writer in &publisher.writers {
            writer.store.expect_last(self.client, writer.acknowledged)?;
        }
        Ok(measured)
    }

    fn steady(&mut self, load: &mut impl Load) -> Result<Measured, String> {
        self.client.run(load, self.plan.warm_up)?;
        Ok(timed(self.client, self.pids, |client| client.run(load, self.plan.duration))?.0)
    }
}

pub fn timed<T>(
    client: &mut Client,
    pids: &[u32],
    work: impl FnOnce(&mut Client) -> Result<T, String>,
) -> Result<(Measured, T), String> {
    let usage = || ProcessUsage::sum(pids);
    client.session.latency.reset();
    (client.session.messages, client.idle_nanos, client.spins) = (0, 0, true);
    let (before, began) = (usage(), Instant::now());
    let result = work(client)?;
    let seconds = began.elapsed().as_secs_f64();
    client.spins = false;
    let measured = Measured {
        messages: client.session.messages,
        seconds,
        server: before.zip(usage()).map(|(before, after)| after.since(&before)),
        latency: client.session.latency.clone(),
        driver_busy_share: 1.0 - client.idle_nanos as f64 / 1e9 / seconds,
        checkpoints: None,
    };
    Ok((measured, result))
}

impl Measured {
    fn append(&mut self, later: &Measured) {
        let busy_seconds = self.driver_busy_share * self.seconds + later.driver_busy_share * later.seconds;
        self.messages += later.messages;
        self.seconds += later.seconds;
        self.driver_busy_share = busy_seconds / self.seconds;
        self.latency += &later.latency;
        self.server = self.server.zip(later.server).map(|(earlier, later)| ProcessUsage {
            cpu_seconds: earlier.cpu_seconds + later.cpu_seconds,
            ..later
        });
    }

    pub fn rate(&self) -> f64 {
        self.messages as f64 / self.seconds
    }

    pub fn nanos_a_message(&self, seconds: f64) -> f64 {
        1e9 * seconds / self.messages as f64
    }
}

impl fmt::Display for Measured {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [messages, rate] = [self.messages as f64, self.rate()].map(grouped);
        writeln!(out, "  checked  {messages} messages in {:.2} s, {rate} per second", self.seconds)?;
        if !self.latency.is_empty() {
            writeln!(out, "  latency  {}", summary(&self.latency))?;
        }
        if let Some(checkpoints) = &self.checkpoints {
            writeln!(out, "           {checkpoints}")?;
        }
        if let Some(ProcessUsage { cpu_seconds, resident_bytes }) = self.server {
            let (nanos, cores) = (grouped(self.nanos_a_message(cpu_seconds)), cpu_seconds / self.seconds);
            writeln!(
                out,
                "  server   {nanos} ns of CPU per message, {cores:.2} cores, {} MiB",
                resident_bytes >> 20
            )?;
        }
        let nanos = grouped(self.nanos_a_message(self.driver_busy_share * self.seconds));
        writeln!(out, "  driver   {nanos} ns per message, {:.0} % busy", 100.0 * self.driver_busy_share)
    }
}
