//! What TLS is to a connection: what its listener wants of it, and what the handshake found.

use serde::{Deserialize, Serialize};

/// What a listener wants.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Tls {
    /// It knows nothing of TLS.
    None,
    /// Clients may begin it.
    Optional(TlsAuth),
    /// Nothing is heard without it.
    Required(TlsAuth),
}

/// Whose certificate is looked at.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TlsAuth {
    Server,
    Both,
}

/// What a handshake found.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct TlsInfo {
    /// As nats-server writes it: `1.3`.
    pub version: String,
    /// By its registered name.
    pub cipher_suite: String,
    /// The handshake came before the first word of this side.
    pub first: bool,
    /// Of the peer, its own first.
    pub certificates: Vec<PeerCertificate>,
    /// Its own as it is, for an auth callout.
    pub certificate_der: Option<Vec<u8>>,
    /// What a user may be called whose certificate this is; nothing, unless clients are known by theirs.
    pub names: Option<CertificateNames>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PeerCertificate {
    pub subject: String,
    /// In hexadecimal.
    pub spki_sha256: String,
    pub cert_sha256: String,
}

/// See [`Secured::names`].
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct CertificateNames {
    /// Mail addresses, hosts and URIs; the first that is a user's counts.
    pub alternatives: Vec<String>,
    /// Its subject, where all of it is known.
    pub subject: Option<Subject>,
}

/// A distinguished name: sets of attributes and their values, in the order of the certificate.
pub type Subject = Vec<Vec<(String, String)>>;

impl TlsInfo {
    /// Memory that it takes.
    pub fn own_bytes(&self) -> usize {
        let of_each =
            |certificate: &PeerCertificate| size_of::<PeerCertificate>() + certificate.subject.len() + 2 * 64;
        let names = self.names.iter().flat_map(|names| &names.alternatives);
        size_of::<TlsInfo>()
            + self.version.len()
            + self.certificate_der.as_ref().map_or(0, Vec::len)
            + self.cipher_suite.len()
            + self.certificates.iter().map(of_each).sum::<usize>()
            + names.map(|name| size_of::<String>() + name.len()).sum::<usize>()
    }
}
