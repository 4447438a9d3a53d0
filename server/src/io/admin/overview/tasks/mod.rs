//! `/overview/tasks`: lists, shows, retries and cancels tasks, with the requests that a client would send.
//!
//! Unlike the other tables, these routes expose payloads and change state, so readers may not use them.

mod account;
mod causes;
mod changes;
mod detail;
mod list;
mod output;
mod routes;

pub(super) use list::TASKS;
pub use routes::{answer, is_path};
