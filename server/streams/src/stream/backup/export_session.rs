//! An export that a client pulls batch by batch.

use crate::context::reply::Reply;
use crate::machine::export::Exporter;

#[derive(Debug)]
pub struct ExportSession {
    pub exporter: Exporter,
    pub batch: Vec<u8>,
    /// The client, while it waits for the batch.
    pub reply: Option<Reply>,
    pub answered_at: u64,
    /// The last command proposed when the export began. The snapshot includes it.
    pub includes: Option<u64>,
}
