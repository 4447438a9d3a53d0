//! The loads of streams, which check every acknowledgement and message.

mod batches;
mod consume;
mod get;
mod publish;
mod store;

pub use batches::BatchPublisher;
pub use consume::{Consumer, Passes, Puller, Reader, Watch, numbers, read_back, read_one};
pub use get::{Get, Getter};
pub use publish::{Publisher, fill};
pub use store::{Keys, Resume, Store};
