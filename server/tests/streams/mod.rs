//! Streams, consumers, buckets and object stores of a real process.

mod backup;
mod bus;
mod capacity;
mod clients;
mod differential;
mod memory;
mod released_data;
mod volumes;
mod wire;
