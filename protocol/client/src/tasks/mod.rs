//! Tasks: work that is submitted by capability, run by any free worker, and whose result is stored.
//!
//! A task reaches exactly one final state, but may run more than once. Start at [`crate::Client::tasks`].
//!
//! ```no_run
//! # async fn example(client: ringbolt_client::Client) -> ringbolt_client::Result<()> {
//! use ringbolt_client::tasks::{Submission, WorkerOptions};
//!
//! let tasks = client.tasks();
//! let task = tasks.submit("shout", "ahoy", &Submission::default()).await?;
//! let worker = tasks.worker("shout", &WorkerOptions::default()).await?;
//! if let Some(job) = worker.next().await? {
//!     job.complete(job.data().to_ascii_uppercase()).await?;
//! }
//! assert_eq!(task.result().await?, "AHOY");
//! # Ok(())
//! # }
//! ```

mod crew;
mod delivery;
mod failure;
mod hold;
mod job;
mod list;
mod membership;
mod names;
mod options;
mod released;
mod request;
mod setup;
mod status;
mod submit;
mod task;
mod watch;
mod worker;

pub use failure::Failure;
pub use job::Job;
pub use list::Filter;
pub use options::{QueueOptions, Submission, TaskOptions, WorkerOptions};
pub use setup::{Config, Tasks};
pub use status::{AttemptError, State, Status};
pub use task::Task;
pub use watch::{Update, Watch};
pub use worker::Worker;
