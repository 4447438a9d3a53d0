//! Typed messages, compression, checksums, signatures and large transfers for ringbolt clients.
//!
//! Everything is carried in the payload, so it passes unchanged through streams and NATS clients.
//!
//! ```
//! use ringbolt_messages::{Codec, Message, Task};
//!
//! let codec = Codec::new();
//! let task = Message::Task(Task { id: "7".into(), kind: "resize".into(), ..Task::default() });
//! let payload = codec.encode("tasks.images", &task)?;
//! assert_eq!(codec.decode("tasks.images", &payload)?, task);
//! # Ok::<(), ringbolt_messages::Error>(())
//! ```

mod binary;
mod codec;
mod compression;
mod error;
mod message;
pub mod transfer;

/// The generated FlatBuffers code, for reading fields without copying them. Start at `root_as_message`.
#[allow(unsafe_code, warnings, clippy::all, clippy::undocumented_unsafe_blocks)]
#[allow(rust_2018_idioms, unsafe_op_in_unsafe_fn, clippy::pedantic)]
pub mod schema {
    include!("generated/messages.rs");
}

pub use codec::{Codec, Opened};
pub use compression::Compression;
pub use error::Error;
pub use message::{BATCH_MESSAGES_MAX, Coordination, Heartbeat, Message, Status, Task, TaskResult};
