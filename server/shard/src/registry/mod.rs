//! The agent registry. Each server owns the agents that registered with it and copies them to its ringbolt
//! peers (docs/decisions/0033). This module holds the state; `bus::registry` connects it to subjects.

pub mod api;
pub mod directory;
pub mod engine;
pub mod notes;
mod owned;
mod replication;
mod report;
mod requests;
mod running;
mod table;
