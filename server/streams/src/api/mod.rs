//! Requests of the JetStream API, from subjects and JSON to what they ask for.

pub mod backup;
pub mod requests;
pub mod subjects;
