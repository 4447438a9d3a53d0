//! The NATS server-to-server protocol, as spoken on routes and leaf node connections.

pub mod encode;
mod frames;
mod handshake;
mod parse;

pub use frames::{Framing, Head, Interest, Op, is_word, pool_index, split_delivery_reply, words};
pub use handshake::{ChannelLogin, Connect, Info, SubjectPermission};
pub use parse::{Limits, Parsed, parse};
