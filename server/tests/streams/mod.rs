//! Streams, consumers, buckets and object stores of a real process.

mod backup;
mod bus;
mod capacity;
pub mod clients;
mod differential;
mod memory;
pub mod released_data;
mod volumes;
mod wire;
