//! Configurations as clients write them: their defaults, and what is refused.

pub mod consumer;
pub mod consumer_options;
pub mod positions;
pub mod shared;
pub mod source;
pub mod stream;
