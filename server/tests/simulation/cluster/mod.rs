//! Clusters and leaf nodes on a simulated network.

mod calls;
mod features;
mod gateway_replies;
mod mappings;
mod peers;
mod random;
mod registry;
mod streams;
mod world;
