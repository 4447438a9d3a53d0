//! TLS for clients. rustls is named in this folder only; the loops know a [`Layer`](super::Layer).

mod authorities;
mod engine;
mod explain;
mod layer;
mod outbound;
mod peer;
mod pem;
mod protection;
mod protections;
mod terms;
#[cfg(test)]
mod tests;

pub use outbound::https_client;
pub use peer::sha256;
pub use protections::{Protections, Renewal};
