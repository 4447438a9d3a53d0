//! Connects the streams engine to a shard (`docs/decisions/0027`).
//!
//! The router lists streams beside subscriptions and queue groups, and the fan-out queues their messages on
//! the shard's link to itself. Once per turn `bridge` drains that link into the local engine, or into an
//! `envelope` for the shard that owns the stream. The engine acts through `host`, which passes its `output`
//! back to the fan-out, or through `inbox` straight to its only subscriber. A client queues consecutive
//! messages for one stream as one block, which takes the same path. Consecutive `outputs` for another shard
//! share an envelope.

mod api_audit;
mod audit_output;
pub mod bridge;
pub mod dead_letters;
mod durable_groups;
mod envelope;
mod gauges;
mod group_members;
mod group_options;
mod host;
mod imported_api;
mod inbox;
mod internal_client;
mod mqtt_output;
mod mqtt_requests;
mod mqtt_store;
mod operators;
mod orphans;
mod other_clusters;
mod outcomes;
mod output;
mod outputs;
mod own_streams;
mod probes;
mod pulls;
mod tasks;
mod tickets;

pub use gauges::PROBLEM_GAUGES;
