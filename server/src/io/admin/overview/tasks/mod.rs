//! `/overview/tasks`: shows and changes tasks, with the requests that a client would send. Nothing is
//! cached, so a deleted task is gone from the next response.
//!
//! Unlike the other tables, these routes expose payloads and change state, so readers may not use them. The
//! token for tasks has those that change nothing.

mod account;
mod board;
mod causes;
mod changes;
mod detail;
mod list;
mod output;
mod questions;
mod routes;

pub(in crate::io::admin) use account::Viewer;
pub(super) use list::{TASKS, time};
pub(in crate::io::admin) use routes::{answer, is_path, is_view};
