//! What one client does to harm the others, by name, against the real server: while it goes on another
//! client's requests are answered, and when it is over nothing is left of it.
//!
//! Each test prints request latencies and memory use, which `benches/attacks` turns into a table. The
//! quick tier runs a sample of the tests; the ignored ones run in the long tier.

mod connections;
mod fan_out;
mod hoarding;
mod interest;
mod logins;
mod memory;
mod mqtt;
pub mod nats;
mod readers;
mod siege;
mod streams;
mod tls;
mod victim;
mod websocket;
mod work;

// `hoarding` is shared with the ledger test, which supplies its own `Server`.
use crate::harness::server::Server;
