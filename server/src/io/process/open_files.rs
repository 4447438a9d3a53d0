//! Divides the open-file limit between client connections and the server's own descriptors.

use crate::config::Config;
use crate::io::{admin, storage};
use ringbolt_ring::{Backend, has_direct_descriptors};

/// Standard streams, log and audit files, signals, the admin listeners and outbound HTTP.
const BASE: usize = 32;
/// A shard's listeners, ring or poller, executor, doorbell and capture file.
const PER_SHARD: usize = 16;
/// Cached files in each of their three open modes, plus write-ahead logs and unsynced files.
const STORE_PER_SHARD: usize = 3 * storage::FILES_MAX + 32;
/// The part of those without which a store cannot work.
const STORE_PER_SHARD_MIN: usize = 16;
/// Accepted sockets that may wait for one shard: as many as it starts in two turns.
const IN_TRANSIT_MAX: u64 = 64;
/// The part of a shard's capacity that a member of a cluster keeps for routes and gateways, up to an eighth.
const LINKS_MAX: u64 = 64;
/// The table costs 8 bytes per descriptor, so it grows further only when it must.
const GROWN_MAX: u64 = 128 << 10;

#[derive(Clone, Copy)]
pub(super) struct OpenFiles {
    shards: u64,
    reserved: u64,
    connections_max: u64,
    has_peers: bool,
    /// The server does not start with a lower limit.
    pub limit_min: u64,
}

impl OpenFiles {
    pub fn new(config: &Config) -> OpenFiles {
        let shards = config.cores.len();
        let store = if config.streams.is_some() { STORE_PER_SHARD } else { 0 };
        let limit_min = match config.streams {
            // Clients may take almost a third: their quarter, and the sockets in transit.
            Some(_) => (BASE + admin::CONNECTIONS_MAX + shards * (PER_SHARD + STORE_PER_SHARD_MIN)) * 3 / 2,
            None => 2 * BASE + shards * PER_SHARD,
        };
        OpenFiles {
            limit_min: limit_min as u64,
            shards: shards as u64,
            reserved: (BASE + admin::CONNECTIONS_MAX + shards * (PER_SHARD + store)) as u64,
            connections_max: config.connections_max as u64,
            has_peers: config.links.cluster.is_some() || config.links.gateway.is_some(),
        }
    }

    /// The connections that one shard can hold under `limit`.
    pub fn capacity(self, backend: Backend, limit: u64) -> u64 {
        if has_own_tables(backend) {
            return limit;
        }
        // Clients get at least a quarter, since the reserve is rarely used in full.
        limit.saturating_sub(self.reserved).max(limit / 4) / self.shards
    }

    /// The part of the capacity that clients and leaf nodes may take.
    pub fn clients_max(self, backend: Backend, limit: u64) -> u64 {
        let capacity = self.capacity(backend, limit);
        if self.has_peers { capacity - LINKS_MAX.min(capacity / 8) } else { capacity }
    }

    /// Grows the process's table of descriptors to the size that the connections need. The kernel doubles it
    /// on demand, but each time the shard that accepts a connection waits for milliseconds.
    pub fn grow_table(self, backend: Backend, limit: u64) {
        if !has_own_tables(backend) {
            let wanted = (self.reserved + self.shards * self.connections_max).min(limit).min(GROWN_MAX);
            let _grows_on_demand = rustix::io::fcntl_dupfd_cloexec(std::io::stderr(), wanted as i32 - 1);
        }
    }

    /// The accepted sockets that may wait for one shard. They are ordinary descriptors also with io_uring, so
    /// all of them get a sixteenth of `limit`, and a flood cannot keep the store from opening its files.
    pub fn in_transit_max(self, limit: u64) -> usize {
        (limit / 16 / self.shards).clamp(1, IN_TRANSIT_MAX) as usize
    }

    /// Describes the capacity if it is below `connections_max`.
    pub fn shortfall(self, backend: Backend, limit: u64) -> Option<String> {
        let capacity = self.clients_max(backend, limit);
        (capacity < self.connections_max).then(|| {
            format!(
                "the open-file limit of {limit} allows {} connections ({capacity} per shard; connections_max \
                 is {}): raise it with `ulimit -Hn` or LimitNOFILE=",
                capacity * self.shards,
                self.connections_max
            )
        })
    }
}

/// Whether each ring has its own table of direct descriptors. With epoll, io_uring is not even probed.
fn has_own_tables(backend: Backend) -> bool {
    backend == Backend::Uring && has_direct_descriptors()
}
