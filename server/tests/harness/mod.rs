//! The server launcher and the clients shared by all tests that run a real process.

#![allow(dead_code, reason = "each test executable uses a different part")]

pub mod cluster;
pub mod dice;
pub mod http;
pub mod mqtt;
pub mod native;
pub mod nats;
pub mod relay;
pub mod server;
pub mod websocket;

pub use ringbolt_testkit::nats as raw_nats;
