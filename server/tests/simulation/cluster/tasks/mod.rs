//! Tasks on whole servers, with simulated clients of this version and of version 0.3.0.

mod attempts;
mod backups;
mod callers;
mod fleet;
mod full_stores;
mod fuzz;
mod oracle;
mod queues;
mod random;
mod records;
mod sweep;
mod verbs;
mod workers;
