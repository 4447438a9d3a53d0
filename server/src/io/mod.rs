//! The edge: the only place that knows glommio, io_uring, sockets, files and the clock.

pub mod admin;
mod ending;
pub mod host_check;
pub mod metrics;
pub mod runtime;

mod announce;
mod atomic;
mod capture_file;
mod clock;
mod connection;
mod entrances;
pub mod files;
mod gate;
mod handshakes;
mod layer;
mod linux;
mod listener;
pub mod log;
pub mod mesh;
mod notify;
mod office;
mod offload;
pub mod pages;
mod pinning;
pub mod platform;
pub mod post;
mod purge;
mod run_error;
pub mod secrets;
mod shard_loop;
mod shard_thread;
mod sleeper;
mod stacked;
pub mod storage;
pub mod tls;
mod trace;
mod verifier;
mod wait;
mod websocket;

pub use clock::unix_nanos;
pub use connection::{Entrance, Listening};
pub use ending::{Reload, Reloaded};
pub use layer::{Layer, Next, Unpacked, Wrap};
pub use ringbolt_ring::Allocator;
pub use shard_loop::{Changed, Orders, Parts, ShardLoop, Step};
