//! The settings about TLS, as values.

use std::path::PathBuf;

/// How the connections of one listener are protected.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TlsSettings {
    /// Each with its key. The first stands in where none fits the name that a client asks for.
    pub certificates: Vec<(PathBuf, PathBuf)>,
    /// Who signs clients' certificates.
    pub ca_file: Option<PathBuf>,
    pub crl_file: Option<PathBuf>,
    pub clients: ClientCertificates,
    /// From accept until the handshake is done.
    pub timeout_nanos: u64,
    pub version_min: TlsVersion,
    /// Those of TLS 1.2; nothing: all that are safe.
    pub cipher_suites: Vec<String>,
    pub curves: Vec<String>,
    /// SHA-256 of public keys of clients; nothing: any.
    pub pinned_keys: Vec<[u8; 32]>,
    /// If not empty, a client certificate must be valid for one of these hosts.
    pub known_hosts: Vec<String>,
    pub first: HandshakeFirst,
    /// NATS clients may do without.
    pub plain_allowed: bool,
    /// What is spoken inside, for clients that ask (ALPN).
    pub protocol: Option<&'static str>,
    /// Of NATS clients, on the whole server; 0: any number.
    pub handshakes_a_second_max: usize,
}

impl TlsSettings {
    /// Whether clients may do without.
    pub fn is_optional(&self) -> bool {
        self.plain_allowed && self.first != HandshakeFirst::Always
    }

    pub fn files(&self) -> impl Iterator<Item = &PathBuf> {
        let own = self.certificates.iter().flat_map(|(certificate, key)| [certificate, key]);
        own.chain(&self.ca_file).chain(&self.crl_file)
    }

    /// For a listener whose clients have no words before the handshake.
    pub fn speaking(&self, protocol: &'static str) -> TlsSettings {
        let (first, protocol) = (HandshakeFirst::Always, Some(protocol));
        TlsSettings { first, protocol, handshakes_a_second_max: 0, ..self.clone() }
    }
}

/// What is asked of clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClientCertificates {
    Unasked,
    /// One that is signed by whom the server trusts.
    Verified,
    /// Likewise, and it says which user the client is.
    Mapped,
    /// Likewise, or none.
    Optional,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TlsVersion {
    V12,
    V13,
}

/// Whether NATS clients begin with the handshake.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HandshakeFirst {
    /// They read `INFO` before.
    Never,
    Always,
    /// Those that say nothing for so many nanoseconds read `INFO` before.
    For(u64),
}

impl ClientCertificates {
    pub fn are_required(self) -> bool {
        matches!(self, ClientCertificates::Verified | ClientCertificates::Mapped)
    }
}
