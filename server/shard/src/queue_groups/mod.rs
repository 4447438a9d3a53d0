//! The options in the name of a queue group, and the strategies that choose a member.

pub mod options;

pub use ringbolt_streams::balance;
