//! The gate of `compare` and `ab`.
