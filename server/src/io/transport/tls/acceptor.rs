//! One listener's TLS config and handshake rate. The config can be replaced at run time; existing connections
//! keep theirs.

use super::config::TlsConfig;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Instant;

#[derive(Debug)]
pub struct TlsAcceptor {
    tls_config: RwLock<Arc<TlsConfig>>,
    /// The current second and the handshakes started in it.
    begun: Mutex<(u64, usize)>,
    since: Instant,
}

impl TlsAcceptor {
    pub fn new(tls_config: TlsConfig) -> TlsAcceptor {
        TlsAcceptor {
            tls_config: RwLock::new(Arc::new(tls_config)),
            begun: Mutex::default(),
            since: Instant::now(),
        }
    }

    pub fn tls_config(&self) -> Arc<TlsConfig> {
        Arc::clone(&self.tls_config.read().unwrap_or_else(PoisonError::into_inner))
    }

    pub fn replace(&self, tls_config: TlsConfig) {
        let mut tls_config = Arc::new(tls_config);
        // Swap, so that the old config is freed after the lock is released.
        std::mem::swap(
            &mut *self.tls_config.write().unwrap_or_else(PoisonError::into_inner),
            &mut tls_config,
        );
    }

    /// Counts a handshake against `max` per second, in fixed windows as in nats-server. 0 means unlimited.
    pub fn allows_handshake(&self, max: usize) -> bool {
        if max == 0 {
            return true;
        }
        let second = self.since.elapsed().as_secs();
        let mut begun = self.begun.lock().unwrap_or_else(PoisonError::into_inner);
        if begun.0 != second {
            *begun = (second, 0);
        }
        begun.1 += 1;
        begun.1 <= max
    }
}
