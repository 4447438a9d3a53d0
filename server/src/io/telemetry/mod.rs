//! Logs, metrics, protocol traces and capture files.

pub mod capture_file;
pub mod log;
pub mod metrics;
pub mod profile;
pub mod trace;
