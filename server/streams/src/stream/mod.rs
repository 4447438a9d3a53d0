//! One stream at work: what is ordered and not applied yet, who waits for what, and whose turn it is.

mod api_calls;
mod backup;
pub mod clock_steps;
pub mod conditions;
mod consumer_control;
mod consumers;
mod details;
pub mod interest_retention;
pub mod log;
pub mod maintenance;
mod mirrors;
pub mod persistence;
pub mod publishing;
mod reads;
pub mod replica;
pub mod requests;
pub mod state;
mod work;
