//! What is on disk. A *volume* is one log with its checkpoints, shared by some streams of one shard.
//!
//! The log holds commands since the last checkpoint. A checkpoint is a state, and segments with the bodies of
//! messages. The root names both. All but the log and the bodies is written twice.

pub mod background_io;
pub mod checkpoint;
pub mod disk;
pub mod flush;
pub mod frame;
pub mod recovery;
pub mod root;
pub mod volume;
pub mod wal;
