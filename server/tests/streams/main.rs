//! Streams, consumers, buckets and object stores of a real process.

mod bus;
#[path = "../end_to_end/client.rs"]
#[allow(dead_code, reason = "other tests use more of it")]
mod client;
mod clients;
#[path = "../nats_differential/dice.rs"]
mod dice;
mod differential;
mod memory;
mod released_data;
#[path = "../simulation/seeds.rs"]
mod seeds;
#[path = "../end_to_end/server.rs"]
#[allow(dead_code, reason = "other tests use more of it")]
mod server;
mod wire;
