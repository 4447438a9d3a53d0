//! TLS for clients. rustls is named in this folder only; the loops know a [`Layer`](super::Layer).

mod engine;
mod layer;
mod peer;
mod terms;
#[cfg(test)]
mod tests;

pub use peer::sha256;
pub use terms::Terms;

use super::layer::Wrap;
use layer::TlsLayer;
use ringbolt_shard::Dialect;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Instant;

/// What new connections are protected by. It may be replaced while the server runs; those that are there keep
/// what they began with.
#[derive(Debug)]
pub struct Protection {
    terms: RwLock<Arc<Terms>>,
    /// The second that is counted, and the handshakes begun in it.
    begun: Mutex<(u64, usize)>,
    since: Instant,
}

impl Protection {
    pub fn new(terms: Terms) -> Protection {
        Protection { terms: RwLock::new(Arc::new(terms)), begun: Mutex::default(), since: Instant::now() }
    }

    pub fn terms(&self) -> Arc<Terms> {
        Arc::clone(&self.terms.read().unwrap_or_else(PoisonError::into_inner))
    }

    pub fn replace(&self, terms: Terms) {
        *self.terms.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(terms);
    }

    /// Has the library make ready what it needs once in each thread: in the first handshake that would keep
    /// others waiting for a tenth of a second.
    pub fn warm_up(&self) {
        let terms = self.terms();
        for group in &terms.config(Dialect::Nats).crypto_provider().kx_groups {
            // What fails here fails in a handshake too, which says so.
            let _ready = group.start();
        }
    }

    /// Makes the layers of a listener's connections.
    pub fn wrap(self: &Arc<Protection>, dialect: Dialect) -> Wrap {
        let protection = Arc::clone(self);
        Arc::new(move |accepted| {
            let terms = protection.terms();
            let throttled = dialect == Dialect::Nats && !protection.takes_one_more(&terms);
            Box::new(TlsLayer::new(terms, dialect, accepted, throttled))
        })
    }

    fn takes_one_more(&self, terms: &Terms) -> bool {
        let most = terms.settings.handshakes_a_second_max;
        if most == 0 {
            return true;
        }
        let second = self.since.elapsed().as_secs();
        let mut begun = self.begun.lock().unwrap_or_else(PoisonError::into_inner);
        if begun.0 != second {
            *begun = (second, 0);
        }
        begun.1 += 1;
        begun.1 <= most
    }
}
