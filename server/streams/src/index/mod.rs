//! What is known in memory of a stream's messages: all but their bodies, which may be on disk alone.

pub mod chunk;
pub mod chunks;
pub mod duplicates;
pub mod messages;
pub mod search;
pub mod sequences;
mod subjects;
mod table;
