//! What the new connections of one listener are protected by. It may be replaced while the server runs; those
//! that are there keep what they began with.

use super::terms::Terms;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Instant;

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
        let mut terms = Arc::new(terms);
        // The old ones are freed when no shard waits for the lock any more.
        std::mem::swap(&mut *self.terms.write().unwrap_or_else(PoisonError::into_inner), &mut terms);
    }

    /// Counts a handshake, of so many a second at most, in fixed seconds as nats-server does; 0: any number.
    pub fn takes_one_more(&self, most: usize) -> bool {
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
