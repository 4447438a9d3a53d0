//! Streams, consumers, buckets and object stores of a real process.

mod accounts;
mod backup;
mod bus;
mod capacity;
pub mod clients;
mod dead_letters;
mod differential;
pub mod encryption;
pub mod external;
mod memory;
mod publishing;
pub mod released_customers;
pub mod released_data;
pub mod released_fleet;
pub mod released_tasks;
pub mod released_unfinished;
mod restore_refusals;
pub mod snapshots;
mod unserved;
mod volumes;
mod wire;
