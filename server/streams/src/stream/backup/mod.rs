//! A stream's part in backups and restores, in ringbolt's format and in nats-server's.

pub mod export_session;
pub mod requests;
pub mod restore_session;
pub mod snapshot_session;
pub mod transfers;
