//! Clusters and leaf nodes on a simulated network.

mod calls;
mod durable_faults;
mod durable_groups;
mod features;
mod gateway_replies;
mod job_results;
mod layouts;
mod mappings;
mod peers;
mod random;
mod registry;
mod streams;
mod work_sharing;
mod world;
