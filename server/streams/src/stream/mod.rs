//! The runtime of one stream: its log of proposed commands, its pending requests, and the work that it does
//! in each turn.

mod api_calls;
mod backup;
pub mod clock_steps;
mod commands;
pub mod conditions;
mod consumer_control;
mod consumers;
mod details;
pub mod interest_retention;
pub mod log;
mod logged_calls;
pub mod maintenance;
mod mirrors;
pub mod mqtt;
pub mod persistence;
pub mod publishing;
mod queued_call;
mod reads;
pub mod replica;
pub mod requests;
pub mod state;
mod task_roles;
pub mod tasks;
mod tenant_limits;
pub mod waiters;
mod work;
