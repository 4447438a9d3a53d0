//! Streams, consumers, buckets and object stores of a real process.

mod bus;
mod clients;
mod differential;
mod memory;
mod released_data;
mod wire;
