//! The cluster part of the engine. Each shard runs its replicas and routes requests to their leaders. Shard 0
//! also monitors the other nodes, reads the metadata and, on the metadata leader, runs the controller.

mod admin;
mod controller;
mod entry_points;
mod forwarding;
mod frames;
mod health;
mod homes;
mod leader_requests;
mod metadata;
mod metadata_copy;
mod metadata_leader;
mod negotiation;
mod nodes;
mod readiness;
mod replicas;
pub mod state;
mod unsupported;
