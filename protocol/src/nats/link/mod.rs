//! The NATS server-to-server protocol, as spoken on routes, gateways and leaf node connections.

mod compression;
pub mod encode;
mod frames;
mod handshake;
mod parse;
pub mod s2;

pub use compression::{CompressionLevel, CompressionMode};
pub use frames::{Framing, Head, Interest, Op, is_word, pool_index, split_delivery_reply, words};
pub use handshake::{ChannelLogin, Connect, GatewayCommand, Info, InfoExtension, SubjectPermission};
pub use parse::{Limits, Parsed, parse};
