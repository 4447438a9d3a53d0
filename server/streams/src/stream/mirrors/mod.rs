//! Mirrors and sources: streams that copy the messages of other streams.

pub mod copies;
pub mod remote;
