//! Clusters, gateways and leaf nodes on a simulated network.

mod block_faults;
mod calls;
mod dead_letters;
mod durable_faults;
mod durable_groups;
mod features;
mod gateway_replies;
mod gateways;
mod guards;
mod hand_over;
mod interest;
mod job_results;
mod layouts;
mod machine_faults;
mod mappings;
mod moves;
mod mqtt;
mod older_peers;
mod peers;
mod random;
mod registry;
mod remote_streams;
mod streams;
mod tasks;
mod work_sharing;
mod world;
