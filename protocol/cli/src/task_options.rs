//! The flags that several commands for tasks share.

use crate::failure::Result;
use crate::input::{Lane, duration, headers, timestamp};
use clap::Args;
use ringbolt_client::tasks::TaskOptions;
use serde::{Deserialize, Serialize};
use std::time::{Duration, SystemTime};

#[derive(Args, Serialize, Deserialize)]
#[group(multiple = false)]
pub struct Delay {
    /// Start no earlier than after this long
    #[arg(long, value_name = "TIME", value_parser = duration)]
    delay: Option<Duration>,
    /// Start no earlier than at this time, such as 2027-01-31T09:00:00Z
    #[arg(long, value_name = "TIME", value_parser = timestamp)]
    start: Option<SystemTime>,
}

#[derive(Args, Serialize, Deserialize)]
pub struct Options {
    /// The tenants of a capability take turns, and can have limits
    #[arg(long)]
    tenant: Option<String>,
    /// Tasks with the same key run one at a time, in order
    #[arg(long, value_name = "KEY")]
    order_key: Option<String>,
    /// More urgent tasks start first [default: normal, or in a job its own]
    #[arg(long)]
    priority: Option<Lane>,
    /// Fail the task unless it ends within this time [default: half of setup's --max-age per step]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    deadline: Option<Duration>,
    /// Fail each attempt that runs for longer [default: that of the workers]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    attempt_timeout: Option<Duration>,
    /// Add a header for the worker, such as traceparent; may be repeated
    #[arg(short = 'H', long, value_name = "NAME:VALUE")]
    header: Vec<String>,
}

#[derive(Args)]
#[group(skip)]
pub struct Keep {
    /// Set whether completed tasks keep their input, state and signals for 'task get --inspect'
    /// [at first: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub keep: Option<bool>,
}

impl Options {
    pub fn build(&self) -> Result<TaskOptions> {
        let mut options = TaskOptions::new().headers(headers(&self.header)?);
        if let Some(priority) = self.priority {
            options = options.priority(priority.into());
        }
        options.key.clone_from(&self.order_key);
        options.tenant.clone_from(&self.tenant);
        options.deadline = self.deadline;
        options.timeout = self.attempt_timeout;
        Ok(options)
    }
}

impl Delay {
    pub fn add_to(&self, mut options: TaskOptions) -> TaskOptions {
        options.delay = self.delay;
        options.start = self.start;
        options
    }
}
