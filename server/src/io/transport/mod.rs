//! Connections: byte streams, listeners, per-address limits, and the TLS and WebSocket layers.

mod byte_stream;
pub mod compression;
pub mod connection;
pub mod connection_limiter;
pub mod dial;
pub mod hosts;
pub mod layer;
pub mod layer_stack;
pub mod listeners;
mod own_name;
pub mod shm;
pub mod sockets;
pub mod tls;
mod websocket;

pub use byte_stream::Transport;
