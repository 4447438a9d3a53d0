//! Clusters, gateways and leaf nodes on a simulated network.

mod calls;
mod durable_faults;
mod durable_groups;
mod features;
mod gateway_replies;
mod gateways;
mod job_results;
mod layouts;
mod mappings;
mod mqtt;
mod peers;
mod random;
mod registry;
mod remote_streams;
mod streams;
mod work_sharing;
mod world;
