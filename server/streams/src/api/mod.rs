//! Parses the subjects and JSON bodies of JetStream API requests.

pub mod backup;
pub mod consumer_control;
pub mod own;
pub mod requests;
pub mod restore;
pub mod subjects;
pub mod unserved;
