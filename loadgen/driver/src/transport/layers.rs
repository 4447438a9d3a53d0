//! The layers that a run has chosen.

use super::login::Credentials;
use crate::interrupts::Guard;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};
use std::sync::Arc;
use tempfile::TempPath;

#[derive(Clone, Default, Debug)]
pub struct Transport {
    pub tls: Option<Tls>,
    pub websocket: bool,
    /// Negotiate shared memory on the Unix socket.
    pub shm: bool,
    /// What the server is called, with its port.
    pub host: String,
    pub credentials: Option<Arc<Credentials>>,
    /// `--production`: the server has the accounts of `workloads/production.conf`.
    pub production: bool,
}

impl Transport {
    pub fn is_plain(&self) -> bool {
        self.tls.is_none() && !self.websocket
    }

    /// What stands before an address in reports.
    pub fn scheme(&self) -> &'static str {
        match (self.websocket, self.tls.is_some()) {
            (false, false) if self.shm => "shm+",
            (false, false) => "",
            (false, true) => "tls://",
            (true, false) => "ws://",
            (true, true) => "wss://",
        }
    }

    /// The likely causes if a server closes a connection before it has sent anything.
    pub fn closed_unanswered(&self) -> String {
        let tls = match &self.tls {
            None => "it may require TLS (--tls, --ca or --tls-first)",
            Some(_) => "it may not offer TLS on this port",
        };
        format!(
            "closed by the server without an answer: {tls}, or this host may exceed one of its address_* \
             limits, from which trusted_addresses exempts a host"
        )
    }
}

#[derive(Clone, Debug)]
pub struct Tls {
    pub config: Arc<ClientConfig>,
    pub name: ServerName<'static>,
    /// A NATS client begins with the handshake, and reads `INFO` after it.
    pub first: bool,
    /// For the servers that the generator starts.
    pub certificate: Option<Arc<OwnCertificate>>,
}

/// A certificate for localhost that has signed itself, and its key, in one file that is removed with this.
#[derive(Debug)]
pub struct OwnCertificate {
    pub path: TempPath,
    pub guard: Guard,
}

impl Tls {
    pub(super) fn connect(&self) -> ClientConnection {
        let mut connection = ClientConnection::new(Arc::clone(&self.config), self.name.clone())
            .expect("the settings were checked");
        connection.set_buffer_limit(None);
        connection
    }
}
