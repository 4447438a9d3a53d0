//! Requests of the JetStream API, from subjects and JSON to what they ask for.

pub mod backup;
pub mod consumer_control;
pub mod requests;
pub mod restore;
pub mod subjects;
pub mod unserved;
