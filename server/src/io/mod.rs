//! The I/O layer: sockets, files, clocks and all threads.
//!
//! Its modules form layers, which `docs/internals/architecture.md` lists and a test checks.

pub mod admin;
mod channels;
mod control_plane;
mod error;
mod linux;
mod os;
pub mod platform;
mod process;
mod shard_loop;
pub(crate) mod storage;
mod telemetry;
mod transport;
mod workers;

// Entry points.
pub use channels::commands::ReloadedSettings;
pub use os::clock::unix_nanos;
pub use process::signals::{Reload, Reloaded};
pub use process::{host_check, runtime};
pub use ringbolt_ring::Allocator;
pub use telemetry::log;

// For the simulator, tests and benchmarks.
pub use channels::commands::Commands;
pub use channels::mesh;
pub use shard_loop::{LoopSetup, ShardLoop, Step};
pub use telemetry::metrics;
pub use transport::connection::{ConnectionKind, ListenerSpec};
pub use transport::layer::{Layer, LayerFactory, Next, Unpacked};
pub use transport::tls;

pub(crate) use channels::{control, hand_overs, mailbox, placer};
pub(crate) use os::{files, huge_pages, memory_purge, secrets};
pub(crate) use ringbolt_ring::reserve_sparingly;
pub(crate) use transport::connection_limiter::ConnectionLimiter;
