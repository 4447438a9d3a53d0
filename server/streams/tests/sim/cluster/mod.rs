//! Clusters of simulated nodes. `RINGBOLT_TRACE=1` prints faults, log lines and role changes. Level 2 adds
//! client traffic and log positions, and level 3 frames and disk operations.

mod adoption;
mod basics;
mod client;
mod clocks;
mod consumer_features;
mod degraded;
mod erasure;
mod failover_times;
mod faults;
mod frames;
mod full_disks;
mod health;
mod history;
mod host;
mod invariants;
mod leader_changes;
mod membership;
mod network;
mod operations;
mod outages;
mod placement;
mod progress;
mod publishing;
mod quiescence;
mod random;
mod reach;
mod recovery;
mod replacement;
mod replicated_log;
mod slow_replicas;
mod stale_stores;
mod task_pages;
mod versions;
mod workload;
mod world;
