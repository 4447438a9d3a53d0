//! Object stores, in the format that NATS clients use. An object is a series of chunks and one record that
//! describes them, so it can be larger than a message. Start at
//! [`create_object_store`](crate::streams::Streams::create_object_store).

mod download;
mod prune;
mod store;
mod types;
mod upload;

pub use download::Download;
pub use prune::Pruned;
pub use store::{Store, Watch};
pub use types::{Config, Info, Link, Meta, Options};
pub use upload::Upload;
