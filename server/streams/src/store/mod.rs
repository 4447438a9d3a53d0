//! The on-disk store. A *volume* is one write-ahead log with its checkpoints, shared by many streams.
//!
//! The log holds the commands since the last checkpoint. A checkpoint writes new messages to a segment and
//! appends all other changes to the state files. The root lists the log files and the last checkpoint. See
//! `docs/reference/storage-format.md`.

pub mod background_io;
pub mod bodies;
pub mod checkpoint;
pub mod encryption;
pub mod fingerprints;
pub mod flush;
pub mod headroom;
pub mod pages;
pub mod recovery;
pub mod removals;
pub mod replica;
pub mod root;
pub mod scrub;
pub mod segments;
pub mod state;
pub mod volume;
pub mod wal;
