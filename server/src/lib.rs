//! The ringbolt server: the I/O layer around the core in `ringbolt_shard`, settings and the command line.
//!
//! Dependencies point one way: `capture ← config ← io ← {cli, sim}`; only `io` knows sockets, threads and
//! clocks.

pub mod audit;
pub mod auth;
pub mod capture;
pub mod cli;
pub mod config;
pub mod io;
pub mod sim;
