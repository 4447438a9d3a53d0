//! Tasks: the records in the stream `TASKS` are the truth, and each capability's queue is derived from them.
//!
//! The leader of `TASKS` runs a *ledger*, which answers requests and knows the unfinished tasks. The leader
//! of each queue runs a *feed*. The two exchange numbered batches in a *session*. Nothing is repeated within
//! a session: after a gap, a silence or a new leader, the ledger opens another. The feed then lists its jobs,
//! and the ledger adds the missing ones and drops those of ended tasks. It normally drops a job without a
//! record too; `ledger/strays.rs` has the exceptions. Outside a session, a leader repeats a [`question`]
//! until it is answered.
//!
//! A delayed or suspended task has no job. Its record `step` says what it waits for, and the ledger adds a
//! job with a new ticket when that has happened.
//!
//! Besides a few bookmarks, the two sides store only the records and the jobs. [`output`] and [`schedules`]
//! have streams of their own, and [`letters`] looks after the dead letters of tasks.
//!
//! ```text
//!   delayed ──► queued ──► running ──► completed
//!                 ▲  ▲       │  │
//!                 │  └───────┘  ├────► failed or canceled ──► queued, by a retry
//!                 │  next       │
//!                 │  attempt    ▼
//!                 └──────── suspended
//!                   next step
//! ```
//!
//! | term | meaning |
//! |---|---|
//! | generation | one submission or retry of a task |
//! | step | the part of a task between two suspensions |
//! | ticket | a random number that ties a job to one step of one generation |
//! | attempt | a delivery of that job which counts against its limit |
//! | run | any delivery. An attempt that is interrupted or handed back has several. |
//! | tenure | the time for which one node leads a queue's consumer |
//! | epoch | the number of the ledger's session with a queue. A report about a job holds only within it. |

mod age_inquiry;
pub mod answers;
mod clock_lag;
mod counts;
mod damage;
mod erasures;
pub mod feed;
mod inspection;
pub mod ledger;
pub mod letters;
mod list_search;
mod options;
pub mod output;
mod question;
mod reading;
mod records;
pub mod request;
pub mod role;
mod rounds;
pub mod schedules;
pub mod session;
mod signal_notes;
pub mod site;
mod status;
mod step;
mod step_reads;
mod summary;
pub mod tombstones;
mod waits;
