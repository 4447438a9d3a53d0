//! Rates of messages and bytes. What is sent costs time: at 1000 a second, a message costs a millisecond. A
//! connection has its own time; that of a user, an account or the server is leased to the shards in small
//! parts (docs/decisions/0025).

pub mod buckets;
pub mod lessor;
pub mod meter;
pub mod settings;
