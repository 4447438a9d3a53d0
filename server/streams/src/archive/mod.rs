//! Reads and writes nats-server's snapshot formats, which `STREAM.SNAPSHOT` and `STREAM.RESTORE` use. See
//! `docs/reference/backup-format.md`.

pub mod consumers;
pub mod decoder;
pub mod entries;
mod file_store;
mod input;
pub mod records;
pub mod s2;
mod tar;
