//! Moves data that is too large for one message from a [`Sender`] to one [`Receiver`].
//!
//! The sender stays at most one window of chunks ahead of the receiver, so memory does not grow with the
//! size. Chunks that a reconnect loses are sent again. Dropping either end aborts the transfer.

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
