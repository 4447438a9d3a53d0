//! How many worker threads the server starts.
//!
//! After a restart or a network fault, all clients log in at once, and a large host has many more clients
//! than a small one. The pools therefore grow with the part of the host that the server uses. Each stays
//! within a fixed share of it, so that a flood of logins cannot take the shards' cores.

use crate::config::{Config, Listener, Resources};
use crate::io::platform::WorkKind;
use std::num::NonZero;
use std::thread;

/// A pool tracks its idle threads in one word.
pub const THREADS_MAX: usize = u64::BITS as usize;
/// So many CPUs without a shard are used on a host of any size.
const SPARE_CPUS_USED: usize = 4;
/// A server with few shards on a large host counts only so many CPUs for each.
const CPUS_PER_SHARD_MAX: usize = 4;
const CPUS_PER_HASH_THREAD: usize = 4;
const CPUS_PER_SIGNATURE_THREAD: usize = 8;

/// The CPUs on which workers can run. Isolated cores are not among them.
#[derive(Clone, Copy)]
pub struct Cpus {
    /// Those of which a pool gets its share.
    pub counted: usize,
    /// Those without a shard.
    pub spare: usize,
}

impl Cpus {
    pub fn of(config: &Config) -> Cpus {
        // This honours the cgroup's quota.
        let all = thread::available_parallelism().map_or(1, NonZero::get);
        let taken = config.cores.iter().filter(|core| Resources::of_host().cores.contains(core)).count();
        Cpus { counted: all.min(CPUS_PER_SHARD_MAX * config.cores.len()), spare: all.saturating_sub(taken) }
    }

    pub fn verification_threads(self, kind: WorkKind) -> usize {
        let threads = match kind {
            WorkKind::PasswordHash => {
                self.spare.min(SPARE_CPUS_USED).max(self.counted / CPUS_PER_HASH_THREAD)
            }
            WorkKind::Signature => self.counted / CPUS_PER_SIGNATURE_THREAD,
        };
        threads.clamp(1, THREADS_MAX)
    }

    /// These run only on spare CPUs. Without any, the shards do their own handshakes.
    fn handshake_threads(self) -> usize {
        self.spare.min(self.verification_threads(WorkKind::PasswordHash))
    }
}

pub fn handshake_threads(config: &Config) -> usize {
    if config.tls.keys().all(|listener| *listener == Listener::Admin) {
        return 0;
    }
    config.security.handshake_threads.unwrap_or_else(|| Cpus::of(config).handshake_threads())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pools_follow_the_size_of_the_host() {
        for (counted, spare, hashes, signatures, handshakes) in [
            (1, 0, 1, 1, 0),
            (2, 0, 1, 1, 0),
            (8, 6, 4, 1, 4),
            (4, 191, 4, 1, 4),
            (64, 0, 16, 8, 0),
            (64, 2, 16, 8, 2),
            (64, 56, 16, 8, 16),
            (1024, 896, 64, 64, 64),
        ] {
            let cpus = Cpus { counted, spare };
            let threads = WorkKind::ALL.map(|kind| cpus.verification_threads(kind));
            assert_eq!((threads, cpus.handshake_threads()), ([hashes, signatures], handshakes), "{counted}");
        }
    }
}
