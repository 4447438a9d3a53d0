//! Accounts, permissions, reply subjects, quotas and rate limits hold on every path that a message can take.

mod answers;
mod forged_frames;
mod matrix;
mod server_streams;
mod site;
mod subscribers;
mod tasks;
mod ways;
