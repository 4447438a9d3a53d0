//! Accounting for the two resources that clients share: CPU time, counted in steps, and memory.

pub mod memory_accounting;
pub mod step_check;
pub mod steps;
