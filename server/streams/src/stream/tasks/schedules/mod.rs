//! The leader of an account's recurring tasks.
//!
//! A *plan* is a message schedule whose payload is a submission. At each due time the stream stores a
//! *firing*, which names that time. The leader submits the task of each firing until `TASKS` confirms it, and
//! then removes the firing. The id follows from the time, so a repeat adds no task.

mod census;
mod erasure;
pub mod firings;
mod plan;
pub mod request;
pub mod state;
