//! The subcommands that several of ringbolt's programs offer. This crate has no supported interface.

pub mod dlq;
pub mod error_patterns;
pub mod manual;
pub mod nodes;
