//! Clusters and leaf nodes on a simulated network.

mod durable_faults;
mod durable_groups;
mod features;
mod gateway_replies;
mod mappings;
mod peers;
mod random;
mod registry;
mod streams;
mod world;
