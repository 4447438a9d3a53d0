//! Stream and consumer configurations: their JSON form, defaults and validation.

pub mod consumer;
pub mod consumer_options;
pub mod group_options;
pub mod metadata_records;
pub mod native;
pub mod positions;
pub mod shared;
pub mod source;
pub mod stream;
pub mod task_limits;
mod tasks;
pub mod traits;
