//! Identifiers and small value types that all layers use.

pub mod close_reason;
pub mod ids;
pub mod lanes;
pub mod random;
pub mod reserved;
pub mod task_requests;
pub mod timestamp;
