//! Stream consumers: delivery, acknowledgement and redelivery.
//!
//! A consumer has committed progress, which only applied commands change and which checkpoints save. It also
//! has a working copy that runs ahead of the log, so that no delivery waits for the disk.

pub mod ack;
mod advisories;
pub mod backlog;
mod dead_letters;
pub mod delivery;
pub mod dispatch;
mod filter_index;
mod flow_control;
pub mod job_acks;
mod job_failures;
pub mod job_headers;
mod key_order;
pub mod lag;
mod lane_assignment;
mod lane_delivery;
pub mod lanes;
mod members;
mod outcomes;
mod priority_groups;
mod priority_options;
pub mod progress;
mod pull;
mod rate_limit;
mod redelivery;
pub mod relay;
mod roll_call;
mod rotation;
mod sequence_map;
pub mod set;
pub mod start_windows;
pub mod state;
mod task_attempts;
pub mod task_backlog;
mod task_choice;
mod task_claims;
mod task_declining;
mod task_ends;
pub mod task_jobs;
mod task_lanes;
pub mod task_limits;
pub mod task_pauses;
mod task_pausing;
mod task_refusals;
mod task_waiting;
mod task_workers;
