//! What a handle has learned about older servers.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

#[derive(Default, Debug)]
pub struct Cache {
    pub older_node_seen: Option<Instant>,
    pub known: Option<Known>,
}

#[derive(Debug)]
pub struct Known {
    pub settings: Settings,
    pub since: Instant,
    pub groups: BTreeSet<String>,
}

#[derive(Clone, Copy, Debug)]
pub struct Settings {
    pub replicas: usize,
    /// The latest deadline. Were a job to outlast its final record, the task could end a second time.
    pub lifetime: Duration,
}
