//! The leader of an account's task records.
//!
//! The ledger learns of tasks only by following its own stream, so records that clients write count like its
//! own. It decides nothing until it has read all applied records, and each of its commands names the records
//! that it expects.
//!
//! Its state is in parts with private fields. The [table] has the unfinished tasks, and [proposals] the
//! commands that will change them. [decisions] and [families] only read. [deletion], [losses], [views],
//! [ages] and [explanations] each own one kind of work that outlasts a turn. The methods of `Ledger` connect
//! these parts.

mod ages;
mod children;
mod deadlocks;
mod decisions;
mod deletion;
mod explanations;
mod families;
mod follow;
mod id_map;
mod jobs;
mod keys;
mod losses;
mod overrun;
mod proposals;
pub mod queue;
mod relay;
mod reports;
mod requests;
mod revivals;
mod starvation;
pub mod state;
mod steps;
mod strays;
mod submissions;
mod substitutes;
mod table;
mod task;
mod tenants;
pub mod trials;
mod turn;
mod views;
mod wakes;
