//! TLS for clients. rustls is named in this folder only; the loops know a [`Layer`](super::Layer).

mod authorities;
mod engine;
mod layer;
mod peer;
mod protection;
mod protections;
mod terms;
#[cfg(test)]
mod tests;

pub use peer::sha256;
pub use protections::{Protections, Renewal};
