//! The subcommands that several of ringbolt's programs offer. This crate has no supported interface.

pub mod dlq;
pub mod local_admin;
pub mod manual;
pub mod nodes;
pub mod sockets;

/// Whether this is the build of `cargo demo` or of `cargo test`. Both are slower than a release build, so
/// their figures are marked. The profile `demo` turns on the assertions of this crate alone.
pub const IS_DEMO_BUILD: bool = cfg!(debug_assertions);
