//! The checked TLS settings.

use std::path::PathBuf;

/// The TLS config of one listener.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TlsSettings {
    /// Pairs of a certificate and its key. The first is used if none matches the name that a client requests.
    pub certificates: Vec<(PathBuf, PathBuf)>,
    /// CA certificates used to verify client certificates.
    pub ca_file: Option<PathBuf>,
    pub crl_file: Option<PathBuf>,
    pub clients: ClientCertificates,
    /// The time allowed from accept to the end of the handshake.
    pub timeout_nanos: u64,
    pub version_min: TlsVersion,
    /// TLS 1.2 cipher suites. If empty, all safe suites are enabled.
    pub cipher_suites: Vec<String>,
    pub curves: Vec<String>,
    /// SHA-256 digests of the allowed client public keys. If empty, any key is allowed.
    pub pinned_keys: Vec<[u8; 32]>,
    /// If not empty, a client certificate must be valid for one of these hosts.
    pub known_hosts: Vec<String>,
    /// Set if only a node's certificate is admitted: it may serve TLS, and has none of these names, which
    /// are those of the admin API's callers.
    pub nodes_except: Option<Vec<String>>,
    pub first: HandshakeFirst,
    /// NATS clients may connect without TLS.
    pub plain_allowed: bool,
    /// The application protocol, for clients that use ALPN.
    pub protocol: Option<&'static str>,
    /// The limit for NATS clients across all shards. 0 means no limit.
    pub handshakes_a_second_max: usize,
}

impl TlsSettings {
    /// Whether clients may connect without TLS.
    pub fn is_optional(&self) -> bool {
        self.plain_allowed && self.first != HandshakeFirst::Always
    }

    pub fn files(&self) -> impl Iterator<Item = &PathBuf> {
        let own = self.certificates.iter().flat_map(|(certificate, key)| [certificate, key]);
        own.chain(&self.ca_file).chain(&self.crl_file)
    }

    /// The same config for a listener whose protocol exchanges nothing before the handshake.
    pub fn speaking(&self, protocol: &'static str) -> TlsSettings {
        let (first, protocol) = (HandshakeFirst::Always, Some(protocol));
        TlsSettings { first, protocol, handshakes_a_second_max: 0, ..self.clone() }
    }
}

/// Whether clients must present a certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClientCertificates {
    Unasked,
    /// A certificate signed by a trusted CA is required.
    Verified,
    /// A verified certificate is required, and it identifies the user.
    Mapped,
    /// A certificate is optional, and is verified if the client presents one.
    Optional,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TlsVersion {
    V12,
    V13,
}

/// Whether NATS clients start with the TLS handshake.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HandshakeFirst {
    /// Clients receive `INFO` before the handshake.
    Never,
    Always,
    /// A client that sends nothing for this many nanoseconds receives `INFO` first.
    For(u64),
}

impl ClientCertificates {
    pub fn are_required(self) -> bool {
        matches!(self, ClientCertificates::Verified | ClientCertificates::Mapped)
    }
}
