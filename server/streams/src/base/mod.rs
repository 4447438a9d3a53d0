//! Types and functions that depend on nothing else in the crate: errors, time, ids, encodings and settings.

pub mod balance;
pub mod breaker;
pub mod budget;
pub mod codes;
pub mod counter;
pub mod delivery;
pub mod disk;
pub mod error;
pub mod features;
pub mod filter;
pub mod frame;
pub mod group_protocol;
pub mod headers;
pub mod health;
pub mod json;
pub mod members;
pub mod mqtt_protocol;
pub mod node;
pub mod scheduler;
pub mod settings;
pub mod task_protocol;
pub mod task_relay;
pub mod time;
pub mod transform;
pub mod varint;
pub mod wall_clock;
