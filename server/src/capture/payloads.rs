//! Which payloads a capture keeps.

use serde::{Deserialize, Serialize};

/// Maximum size of a receive in a capture, including omitted bytes. It also limits the omitted bytes of a
/// batch.
pub const LEFT_OUT_BYTES_MAX: usize = 64 << 20;

/// Whether a capture keeps payloads or only their lengths.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Payloads {
    Lengths,
    Kept,
}

/// The payload of an acknowledgement decides what the server does, so a capture always keeps it.
const ACKNOWLEDGEMENTS: &[u8] = b"$JS.ACK.";

/// Whether the server reads the payloads of messages to this subject.
pub fn is_understood(subject: &[u8]) -> bool {
    subject.starts_with(ACKNOWLEDGEMENTS) || ringbolt_shard::internal::registry_reads_payload(subject)
}
