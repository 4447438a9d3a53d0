//! Requests of the JetStream API, from subjects and JSON to what they ask for.

pub mod requests;
pub mod subjects;
