//! What a run of `tasks` is to do, and where its connections go.

use crate::workload::{Pacing, Workload};
use std::path::PathBuf;
use std::time::Duration;

#[derive(Clone, Debug)]
pub struct Plan {
    /// The workload's name in results.
    pub name: String,
    /// Selects the times of random arrivals.
    pub seed: u64,
    /// The tasks stay on a server that the generator has not started.
    pub keeps_tasks: bool,
    pub queue: Queue,
    /// Jobs that a worker may hold, including the one it works on.
    pub prefetch: u32,
    /// Whether the group gets that limit as `inflight` instead of `prefetch`.
    pub uses_inflight: bool,
    /// Appended to the name of the group.
    pub group_options: Option<String>,
    /// Whether workers answer with a result, which a stream stores.
    pub has_results: bool,
    /// The time that each worker of a driver needs for a job.
    pub workers: Vec<Duration>,
    pub nodes: usize,
    /// Of each node. It is 1 where the generator cannot tell shards apart.
    pub shards: usize,
    pub replicas: u8,
    /// Replaces the jobs and workers that the fields above describe.
    pub agents: Option<AgentLoad>,
    /// The servers that the generator has started on this host, in words.
    pub servers: Option<String>,
    /// Where those keep their files, if the load may watch that.
    pub stores: Vec<PathBuf>,
}

#[derive(Clone, Debug)]
pub enum AgentLoad {
    /// So many tasks write output, with `gather` chunks in each write.
    Output { tasks: usize, gather: usize },
    /// One task writes to a viewer that waits.
    Viewing,
    /// So many tasks wait for a signal. The server is watched for `idle`, with and without them.
    Suspended { tasks: usize, idle: Duration },
    /// Tasks of all kinds, while old ones expire.
    Mixed(Mix),
}

#[derive(Clone, Debug)]
pub struct Mix {
    pub capabilities: u32,
    pub tenants: u32,
    /// Without this, the sizes vary.
    pub input_bytes: Option<usize>,
    /// The remaining tasks are plain.
    pub shares: Vec<(f64, Kind)>,
    /// Of tasks and of output.
    pub max_age: Duration,
    /// The share by which memory and disk may change between the last two thirds of the run.
    pub drift_max: Option<f64>,
}

/// What a task does before it returns its result.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Kind {
    Plain,
    /// It writes to a viewer.
    Output,
    /// It spawns children, and suspends until they have ended.
    Children,
    /// It suspends until its caller answers, which that does at once.
    Signal,
    /// It suspends for a second.
    Timer,
    /// Its caller answers only at the end of the run.
    Lasting,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Queue {
    Memory,
    Durable,
    Pull,
    /// The queue of a capability, whose jobs are submitted with `call`.
    Tasks,
}

/// How long the server of a run lives, which decides what the run has to remove.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Tenure {
    OneRun,
    /// The generator has started it for a search or a sweep.
    Series,
    /// It has other users, and outlasts the command.
    Shared,
}

/// A shard of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Place {
    pub node: usize,
    pub shard: usize,
}

impl Plan {
    /// Whole tasks, for eight workers that take no time.
    pub fn calls(nodes: usize) -> Plan {
        Plan {
            name: "task-calls".to_owned(),
            seed: 0,
            keeps_tasks: false,
            queue: Queue::Tasks,
            prefetch: 256,
            uses_inflight: false,
            group_options: None,
            has_results: true,
            workers: vec![Duration::ZERO; 8.max(nodes)],
            nodes,
            shards: 1,
            replicas: 1,
            agents: None,
            servers: None,
            stores: Vec::new(),
        }
    }

    /// What tells two runs of one workload apart, besides their schedule and payload.
    pub(super) fn options(&self, is_shared: bool, drivers: usize) -> String {
        let Plan { queue, prefetch, workers, replicas, .. } = self;
        let more = self.group_options.as_ref().map(|options| format!(", {options}")).unwrap_or_default();
        // A running server has chosen the replicas of its tasks.
        let replicas = if is_shared && *queue == Queue::Tasks {
            "the server's".to_owned()
        } else {
            replicas.to_string()
        };
        let load = match &self.agents {
            None => format!("queue {queue:?}, prefetch {prefetch}, workers {workers:?}"),
            Some(AgentLoad::Output { tasks, gather }) => format!("{tasks} tasks, gather {gather}"),
            Some(AgentLoad::Viewing) => "1 task".to_owned(),
            Some(AgentLoad::Suspended { tasks, .. }) => format!("{tasks} tasks"),
            Some(AgentLoad::Mixed(Mix { capabilities, tenants, shares, max_age, .. })) => {
                let share = |(share, kind): &(f64, Kind)| format!("{kind:?}={share}").to_lowercase();
                let shares = Vec::from_iter(shares.iter().map(share)).join(",");
                let age = if is_shared { String::new() } else { format!(", max age {max_age:?}") };
                format!(
                    "{capabilities} capabilities, {tenants} tenants, mix {shares}, prefetch {prefetch}{age}"
                )
            }
        };
        let each = if drivers > 1 { format!(", {drivers} drivers") } else { String::new() };
        format!("{load}, {replicas} replicas{more}{each}")
    }

    /// Each driver needs a share of the load.
    pub(super) fn check_drivers(&self, workload: &Workload) -> Result<(), String> {
        let window = if let Pacing::Closed { window } = workload.pacing { window.into() } else { u64::MAX };
        let most = match self.agents {
            // The one has a single task, and the other measures the whole server between its phases.
            Some(AgentLoad::Viewing | AgentLoad::Suspended { .. }) => 1,
            Some(AgentLoad::Output { tasks, .. }) => tasks as u64,
            _ => window.min(workload.count.unwrap_or(u64::MAX)),
        };
        match workload.driver_cores.len() as u64 {
            drivers if drivers <= most => Ok(()),
            drivers => Err(format!("--driver-cores: this load can be shared by {most}, not by {drivers}")),
        }
    }

    /// Jobs per second if no worker ever waited.
    pub fn capacity(&self) -> f64 {
        self.workers.iter().map(|work| 1.0 / work.as_secs_f64()).sum()
    }

    pub fn is_stored(&self) -> bool {
        self.queue != Queue::Memory
    }

    /// Every shard of every node. Each has a publisher.
    pub fn places(&self) -> Vec<Place> {
        (0..self.nodes).flat_map(|node| (0..self.shards).map(move |shard| Place { node, shard })).collect()
    }

    pub fn worker_places(&self) -> Vec<Place> {
        let places = self.places();
        spread(&self.workers, places.len()).into_iter().map(|index| places[index]).collect()
    }
}

/// The index of each worker's place. Equal workers take all places in turn. Otherwise the fastest have the
/// first place to themselves, so that the jobs of every other place must travel to reach them.
fn spread(workers: &[Duration], places: usize) -> Vec<usize> {
    let (fastest, slowest) = (workers.iter().min(), workers.iter().max());
    if places == 1 || fastest == slowest {
        return (0..places).cycle().take(workers.len()).collect();
    }
    let mut others = (1..places).cycle();
    workers.iter().filter_map(|work| if Some(work) == fastest { Some(0) } else { others.next() }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fastest_workers_are_apart_and_equal_ones_take_turns() {
        let unequal = [100, 1, 100, 50].map(Duration::from_millis);
        assert_eq!(spread(&unequal, 1), [0, 0, 0, 0]);
        assert_eq!(spread(&unequal, 2), [1, 0, 1, 1]);
        assert_eq!(spread(&unequal, 3), [1, 0, 2, 1]);
        assert_eq!(spread(&[Duration::ZERO; 5], 2), [0, 1, 0, 1, 0]);
    }
}
