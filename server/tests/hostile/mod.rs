//! What one client does to harm the others, by name, against the real server: while it goes on another
//! client's requests are answered, and when it is over nothing is left of it.
//!
//! Each attack prints how long requests took, and the memory the server took; with
//! `cargo test --release --package ringbolt-server --test stress hostile:: -- --nocapture --test-threads 1`
//! they can be compared (docs/benchmarks/results.md). Only an answer within a second is asserted, more on a
//! busy machine.

mod connections;
mod fan_out;
mod hoarding;
mod interest;
mod logins;
mod memory;
pub mod nats;
mod readers;
mod siege;
mod tls;
mod victim;
mod websocket;
mod work;

// `hoarding` is shared with the ledger test, which supplies its own `Server`.
use crate::harness::server::Server;
