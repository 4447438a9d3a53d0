//! Limits of the wire formats. A server may enforce lower maximums, but never higher ones.

/// The length of the fixed header of a native frame.
pub const HEADER_BYTES: usize = 24;
/// Maximum length of a subject or pattern.
pub const SUBJECT_BYTES_MAX: usize = 255;
/// Maximum number of tokens in a subject or pattern.
pub const TOKENS_MAX: usize = 32;
/// Maximum length of a queue group name.
pub const QUEUE_GROUP_BYTES_MAX: usize = 64;
/// The default for a server's maximum payload size.
pub const PAYLOAD_BYTES_MAX_DEFAULT: usize = 1 << 20;
/// The largest frame body that a server can be configured to accept.
pub const FRAME_BODY_BYTES_CEILING: u32 = 65 << 20;
/// Maximum body size of a control frame other than PROOF and STREAM.
pub const CONTROL_BODY_BYTES_MAX: u32 = 4096;
/// Maximum body size of a PROOF, which may hold a JWT.
pub const PROOF_BODY_BYTES_MAX: u32 = 16 << 10;
/// Maximum number of messages in a batch.
pub const BATCH_MESSAGES_MAX: u32 = 1024;
/// Maximum length of an encoded varint.
pub const VARINT_BYTES_MAX: usize = 5;

const _: () = assert!(CONTROL_BODY_BYTES_MAX < FRAME_BODY_BYTES_CEILING);
const _: () = assert!(PAYLOAD_BYTES_MAX_DEFAULT < FRAME_BODY_BYTES_CEILING as usize);
