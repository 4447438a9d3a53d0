//! The contract of tasks, which the server, the Rust client and the load generator share.
//! `docs/reference/task-protocol.md` describes it.

pub mod error_patterns;
pub mod headers;
pub mod subjects;
mod verbs;

pub use verbs::{Effect, Verb};
