//! Moves data that is too large for one message from a [`Sender`] to one [`Receiver`].
//!
//! The sender stays at most one window of chunks ahead of the receiver, so memory does not grow with the
//! size. Chunks that a reconnect loses are sent again. Dropping either end aborts the transfer.
//!
//! ```
//! use ringbolt_client::{Client, Message};
//! use ringbolt_messages::transfer::{Options, Receiver, Sender, TransferError};
//!
//! async fn send(client: &Client, data: &[u8]) -> Result<(), TransferError> {
//!     let mut sender = Sender::offer(client, "files", "weights.bin", None, &Options::default()).await?;
//!     sender.write(data).await?; // any number of times
//!     sender.finish().await
//! }
//!
//! // Call this for each message of a queue subscription to "files".
//! async fn receive(client: &Client, offer: &Message) -> Result<(), TransferError> {
//!     let mut receiver = Receiver::accept(client, offer, &Options::default()).await?;
//!     while let Some(chunk) = receiver.read().await? {
//!         println!("{} bytes", chunk.len());
//!     }
//!     receiver.confirm().await
//! }
//! ```

mod channel;
mod error;
#[doc(hidden)]
pub mod frame;
mod options;
mod receiver;
mod sender;

pub use error::TransferError;
pub use options::Options;
pub use receiver::Receiver;
pub use sender::Sender;
