//! Streams, consumers, buckets and object stores of a real process.

mod backup;
mod bus;
mod capacity;
pub mod clients;
mod differential;
pub mod encryption;
mod memory;
pub mod released_data;
pub mod snapshots;
mod volumes;
mod wire;
