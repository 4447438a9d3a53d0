//! Tasks: the records in the stream `TASKS` are the truth, and each capability's queue is derived from them.
//!
//! The leader of `TASKS` runs a *ledger*, which answers requests and knows the unfinished tasks. The leader
//! of each queue runs a *feed*. The two exchange numbered batches in a *session*. Nothing is repeated within
//! a session: after a gap, a silence or a new leader, the ledger opens another. The feed then lists its jobs,
//! and the ledger adds the missing ones, drops those of ended tasks, and adopts those without a record.
//!
//! A delayed or suspended task has no job. Its record `step` says what it waits for, and the ledger adds a
//! job with a new ticket when that has happened.
//!
//! Besides a few bookmarks, the two sides store only the records and the jobs. [`output`] and [`schedules`]
//! have streams of their own.

pub mod answers;
mod clock_lag;
mod damage;
pub mod feed;
pub mod ledger;
mod options;
pub mod output;
mod reading;
mod records;
pub mod request;
pub mod role;
pub mod schedules;
mod session;
pub mod site;
mod status;
mod step;
mod step_reads;
mod waits;
