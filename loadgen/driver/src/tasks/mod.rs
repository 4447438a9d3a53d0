//! The loads of jobs and tasks, which account for every job.

pub mod jobs;
pub mod mixed;
pub mod output;
pub mod requests;
pub mod suspended;
