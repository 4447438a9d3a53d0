//! Streams use the same subject transforms as imports and account mappings.

pub use ringbolt_protocol::transform::Transform;
