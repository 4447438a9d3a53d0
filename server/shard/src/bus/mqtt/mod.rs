//! What MQTT clients share on a shard.

pub mod certificates;
mod claims;
pub mod leases;
pub mod state;
pub mod store_access;
mod store_discovery;
mod store_marks;
pub mod store_peers;
pub mod store_relay;
pub mod store_requests;
mod store_routing;
