//! How the generator reaches a server's host and its admin listener.

use crate::host::Link;
use crate::metrics::{AdminAccess, Metrics};
use ringbolt_ring::Address;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};

#[derive(Clone, Debug, Default)]
pub struct Remote {
    pub(crate) via: Option<Arc<Via>>,
    pub(crate) admin: AdminAccess,
    /// The first server, once it has been reached.
    pub(crate) address: Option<Address>,
    /// The servers' processes on the host behind `via`.
    pub(crate) pids: Vec<u32>,
}

/// A command prefix. It runs when it is first needed, and serves all runs of the command.
#[derive(Debug, Default)]
pub(crate) struct Via {
    pub prefix: String,
    pub ip: Option<IpAddr>,
    pub link: OnceLock<Result<Arc<Link>, String>>,
}

impl Remote {
    /// `None` without `--server-via`.
    pub(crate) fn link(&self) -> Result<Option<Arc<Link>>, String> {
        let open = |via: &Arc<Via>| via.link.get_or_init(|| Link::open(&via.prefix).map(Arc::new)).clone();
        self.via.as_ref().map(open).transpose()
    }

    pub(crate) fn metrics(&self, admin: SocketAddr) -> Result<Metrics, String> {
        self.admin.get(admin, "/metrics", self.link()?.as_deref()).map(Metrics)
    }
}
