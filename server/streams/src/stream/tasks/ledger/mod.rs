//! The leader of an account's task records.
//!
//! The ledger learns of tasks only by following its own stream, so records that clients write count like its
//! own. It decides nothing until it has read all applied records, and each of its commands names the records
//! that it expects.

mod ages;
mod children;
mod deadlocks;
pub mod deletion;
mod explanations;
mod follow;
mod held_answers;
mod id_map;
mod jobs;
mod key_marks;
mod losses;
mod lost_tasks;
mod overrun;
pub mod queue;
mod relay;
mod reports;
mod requests;
mod revivals;
pub mod state;
mod steps;
mod strays;
mod submissions;
mod substitutes;
mod task;
mod tenants;
pub mod trials;
mod turn;
mod views;
mod wakes;
