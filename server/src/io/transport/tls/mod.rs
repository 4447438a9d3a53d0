//! TLS. Only this folder uses rustls; the event loop sees a [`Layer`](super::layer::Layer).

mod acceptor;
mod acceptors;
mod certificates;
mod client_verifier;
mod config;
mod connector;
mod connectors;
mod dialled_layer;
mod engine;
mod explain;
mod identity;
mod layer;
mod lifetimes;
mod outbound;
mod pem;
#[cfg(test)]
mod tests;

pub use acceptors::{LoadedTls, TlsAcceptors};
pub use certificates::sha256;
pub use connector::Connector;
pub use dialled_layer::DialledTls;
pub use outbound::https_client;
