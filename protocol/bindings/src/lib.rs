//! What the C library and the Python package share: options by name, documents as JSON, and one type for
//! everything that yields messages.

pub mod json;
mod options;
mod source;
pub mod tasks;

pub use options::{Options, choose, subscription};
pub use source::{Received, Source, unix_nanos};
