//! What MQTT clients share on a shard.

mod claims;
pub mod leases;
pub mod state;
mod store_access;
pub mod store_requests;
