//! Clusters of simulated nodes. `RINGBOLT_TRACE=1` prints faults, log lines and role changes. Level 2 adds
//! client traffic and log positions, and level 3 frames and disk operations.

#![allow(dead_code)]

mod basics;
mod client;
mod faults;
mod host;
mod invariants;
mod network;
mod world;
