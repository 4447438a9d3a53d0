//! What the servers of a run used during its measured part.

use crate::balance::{Balance, Reading};
use crate::host::{Fingerprint, ProcessUsage};
use crate::workload::Workload;
use serde::{Deserialize, Serialize};

/// How the generator reaches a server's host and its admin listener.
#[derive(Clone, Debug, Default)]
pub struct Remote {}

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

pub struct Observer<'w> {
    workload: &'w Workload,
    pid: Option<u32>,
    shards: Option<Result<Reading, String>>,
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
    pub fn new(workload: &'w Workload, pid: Option<u32>) -> Observer<'w> {
        Observer { workload, pid, shards: None, before: Vec::new() }
    }

    /// Call this shortly before the measured part, so that the cost of reading is not the messages'.
    pub fn prepare(&mut self) {
        self.shards = Some(Reading::take(self.workload.admin, self.pid));
    }

    pub fn begin(&mut self) {
        self.before = self.usage();
    }

    pub fn end(self) -> Observed {
        let mut nodes = self.before.iter().zip(self.usage()).map(|(before, after)| before.zip(after));
        let (server, other_nodes) = (nodes.next().flatten(), nodes.flatten().collect());
        let since = |before: Reading| Reading::take(self.workload.admin, self.pid)?.since(&before);
        let shards = self.shards.map_or(Ok(None), |before| before.and_then(since));
        Observed { server, other_nodes, shards, facts: None }
    }

    fn usage(&self) -> Vec<Option<ProcessUsage>> {
        let pids = [self.pid].into_iter().chain(self.workload.other_nodes.iter().map(|node| node.pid));
        pids.map(|pid| ProcessUsage::read(pid?).ok()).collect()
    }
}
