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
//!
//! With `worker.run_json(total)`, this handler fans out and then waits for approval:
//!
//! ```
//! use ringbolt_client::Result;
//! use ringbolt_client::tasks::{Failure, Job, Status, TaskOptions, Wake, Woken};
//!
//! async fn total(job: Job, numbers: Vec<u64>) -> Result<u64, Failure> {
//!     match job.woken() {
//!         None if numbers.len() == 1 => Ok(numbers[0] * numbers[0]),
//!         None => {
//!             for number in numbers {
//!                 job.spawn_json("total", [number], &TaskOptions::new()).await?;
//!             }
//!             job.suspend("", &Wake::new().children())
//!         }
//!         Some(Woken::Children) => {
//!             let children = job.children().await?;
//!             let sum = children.iter().map(Status::result_json::<u64>).sum::<Result<u64>>()?;
//!             job.write(format!("The sum is {sum}.")).await?;
//!             job.suspend_json(sum, &Wake::new().signal("approval").note("Publish it?"))
//!         }
//!         Some(_) => Ok(job.state_json()?.unwrap_or_default()),
//!     }
//! }
//! ```

mod bulk;
mod canonical;
mod causes;
mod changes;
mod children;
mod crew;
mod deletion;
mod delivery;
mod failure;
mod finite;
mod hold;
mod inspection;
mod job;
mod json;
mod limits;
mod list;
mod membership;
mod names;
mod options;
mod output;
mod output_setup;
mod questions;
mod request;
mod run;
mod schedules;
mod setup;
mod status;
mod steps;
mod submit;
mod task;
#[cfg_attr(not(feature = "opentelemetry"), path = "untraced.rs")]
mod trace;
mod turns;
mod upload;
mod waits_for;
mod wake;
mod watch;
mod worker;
mod write_buffer;
mod writer;

pub use changes::Changes;
pub use deletion::{Deleted, Deletion};
pub use failure::{Failure, RateLimited};
pub use inspection::{Inspection, TakenSignal};
pub use job::Job;
pub use limits::{Limits, Pause, Rate, Settings, TenantLimits};
pub use list::{Count, Filter};
pub use options::{QueueOptions, Submission, TaskOptions, WorkerOptions};
pub use output::{Chunk, Cut, Output, OutputEvent};
pub use output_setup::OutputConfig;
pub use questions::Question;
pub use schedules::{Overlap, Recurrence, Schedule};
pub use setup::{Config, Tasks};
pub use status::{Attempt, AttemptError, Blocked, State, Status, Waiting, WaitsFor};
pub use task::Task;
pub use wake::{Signal, Wake, Woken};
pub use watch::{Update, Watch};
pub use worker::Worker;
