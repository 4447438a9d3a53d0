//! What the servers of a run are, and what they used during its measured part.
//!
//! The figures of a process come from /proc, on this host or through `--server-via`. The admin listener
//! stands in where the process is unknown.

use crate::balance::{Balance, Reading};
use crate::client::Endpoint;
use crate::dialect::greetings::first_greeting;
use crate::host::{Fingerprint, Order, ProcessUsage};
use crate::launcher::{self, Tenure};
use crate::remote::Remote;
use crate::workload::Workload;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::time::Instant;

/// What a run records of the server that it has measured.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ServerFacts {
    pub name: Option<String>,
    pub version: Option<String>,
    /// The server runs on the generator's host, so `host` of the run describes both.
    pub is_local: bool,
    /// Of another host, as far as it is known.
    pub host: Option<Fingerprint>,
}

/// A workload and the servers that it runs against, as every kind of run needs them.
#[derive(Clone, Copy)]
pub struct Bench<'w> {
    pub workload: &'w Workload,
    pub nodes: &'w [Endpoint],
    pub remote: &'w Remote,
    /// Of the first node, if that is a process of this host.
    pub pid: Option<u32>,
    pub tenure: Tenure,
}

pub struct Observer<'w> {
    bench: Bench<'w>,
    shards: Option<Result<Reading, String>>,
    /// When the admin listener was read, and the usage that it reported.
    reported: Option<(Instant, ProcessUsage)>,
    began: Instant,
    before: Vec<Option<ProcessUsage>>,
}

#[derive(Debug)]
pub struct Observed {
    /// At the start and at the end.
    pub server: Option<(ProcessUsage, ProcessUsage)>,
    /// The same for the other nodes whose processes are known.
    pub other_nodes: Vec<(ProcessUsage, ProcessUsage)>,
    pub shards: Result<Option<Balance>, String>,
    pub facts: Option<ServerFacts>,
}

impl<'w> Observer<'w> {
    /// Call this before the load starts.
    pub fn new(bench: Bench<'w>) -> Observer<'w> {
        Observer { bench, shards: None, reported: None, began: Instant::now(), before: Vec::new() }
    }

    /// Call this shortly before the measured part, so that the cost of reading is not the messages'.
    pub fn prepare(&mut self) {
        let reading = Reading::take(self.bench.workload.admin, self.bench.remote, self.bench.pid);
        self.reported = self.reported_usage(&reading);
        self.shards = Some(reading);
    }

    pub fn begin(&mut self) {
        (self.began, self.before) = (Instant::now(), self.usage());
    }

    pub fn end(self) -> Observed {
        let mut nodes = self.before.iter().zip(self.usage()).map(|(before, after)| before.zip(after));
        let (server, other_nodes) = (nodes.next().flatten(), nodes.flatten().collect());
        let reading = Reading::take(self.bench.workload.admin, self.bench.remote, self.bench.pid);
        let reported = self.reported.zip(self.reported_usage(&reading));
        let shards = self.shards.as_ref().map_or(Ok(None), |before| reading?.since(before.as_ref()?));
        // The listener of another server fails the reading of the shards.
        let reported = reported.filter(|_| shards.is_ok()).map(|((read, mut before), (ended, after))| {
            let early = (self.began - read).as_secs_f64() / (ended - read).as_secs_f64().max(1e-9);
            before.cpu_seconds += early * (after.cpu_seconds - before.cpu_seconds);
            (before, after)
        });
        let facts = self.facts(shards.is_ok());
        Observed { server: server.or(reported), other_nodes, shards, facts }
    }

    fn usage(&self) -> Vec<Option<ProcessUsage>> {
        let remote = self.bench.remote;
        if let Ok(Some(link)) = remote.link() {
            return link.ask(&Order::Usage(remote.pids.clone())).unwrap_or_default();
        }
        let pids =
            [self.bench.pid].into_iter().chain(self.bench.workload.other_nodes.iter().map(|node| node.pid));
        pids.map(|pid| ProcessUsage::read(pid?).ok()).collect()
    }

    /// `None` for a cluster, because the usage of one node would pass for that of all.
    fn reported_usage(&self, reading: &Result<Reading, String>) -> Option<(Instant, ProcessUsage)> {
        let (Ok(Reading::Metrics(metrics)), []) = (reading, &self.bench.workload.other_nodes[..]) else {
            return None;
        };
        let (now, cpu_seconds) = (Instant::now(), metrics.sum("ringbolt_cpu_seconds_total").ok()?);
        Some((
            now,
            ProcessUsage {
                cpu_seconds,
                resident_bytes: self.varz()?["mem"].as_u64()?,
                ..ProcessUsage::default()
            },
        ))
    }

    fn varz(&self) -> Option<Value> {
        let remote = self.bench.remote;
        let page =
            remote.admin.get(self.bench.workload.admin?, "/varz", remote.link().ok()?.as_deref()).ok()?;
        serde_json::from_str(&page).ok()
    }

    fn facts(&self, is_admin_right: bool) -> Option<ServerFacts> {
        let remote = self.bench.remote;
        let address = remote.address.as_ref()?;
        // Without a known process, a local address may be a tunnel.
        let has_process = self.before.first().is_some_and(Option::is_some);
        let is_local = remote.via.is_none() && has_process && launcher::is_local(address);
        let host = match remote.link() {
            Ok(Some(link)) => link.ask(&Order::Fingerprint(remote.pids.first().copied())).ok(),
            _ if is_local || !is_admin_right => None,
            _ => self.varz().map(|varz| Fingerprint::of_varz(&varz)),
        };
        let (name, version) = first_greeting().clone().unzip();
        Some(ServerFacts { name, version, is_local, host })
    }
}
