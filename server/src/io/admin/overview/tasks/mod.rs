//! `/overview/tasks`: shows and changes tasks, with the requests that a client would send. Nothing is
//! cached, so a deleted task is gone from the next response.
//!
//! Unlike the other tables, these routes expose payloads and change state, so readers may not use them. The
//! token for tasks has those that change nothing.
//!
//! Each route takes `account`.
//!
//! - `GET /overview/tasks` returns a table with `causes`, `read_only`, a `key` in each row, and a `cursor` if
//!   there are older tasks. It takes `capability`, `tenant`, `parent`, `cause`, `cursor` and `state`, which
//!   may also be `queued` or `running`. `asking` adds `questions`.
//! - `GET …/board` returns `counts`, `questions`, `pauses`, `schedules` and `notes`.
//! - `GET …/show?id=ID` returns one task as text, with `read_only` and `waits_for`.
//! - `GET …/output?id=ID&cursor=CURSOR` returns its output.
//! - `POST …/retry?key=KEY` and `…/cancel?key=KEY` return `changed`, `unchanged` and `refused`, whose entries
//!   have `unknown` if the change may have been made. `key` may be repeated. `only_awaited=true` refuses to
//!   retry a child for which its parent does not wait.
//! - `POST …/answer?key=KEY&question=TOKEN` has the answer as its body. It returns `changed`, which is 0 for
//!   a repeated answer, or status 412 if the question is no longer open.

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
