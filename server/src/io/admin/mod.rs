//! The control plane: health, metrics and dead letters over HTTP, on a thread of its own.
//!
//! It reads what the shards copied out, and asks them for the rest; it never touches them.

mod ask;
mod callers;
mod facts;
mod hosts;
mod http;
mod letters;
mod nats;
mod operations;
mod pages;
mod pulse;
mod query;
mod safety;
mod server;
mod settings;
mod state;
mod stored_letters;
mod system;
#[cfg(test)]
mod tests;
mod usage;
mod wire;

pub use callers::local_socket;
pub use facts::ServerFacts;
pub use hosts::Hosts;
pub use nats::websocket;
pub use safety::Safety;
pub use server::{AdminHandle, spawn, spawn_on};
pub use state::{AdminState, Inquire};
pub use system::serve_requests;
