//! A listener's TLS requirements and the result of a handshake.

use serde::{Deserialize, Serialize};

/// A listener's TLS mode.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Tls {
    /// TLS is not configured.
    None,
    /// Clients may start TLS.
    Optional(TlsAuth),
    /// No input is processed without TLS.
    Required(TlsAuth),
}

/// Which sides present a certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TlsAuth {
    Server,
    Both,
}

/// The result of a TLS handshake.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct TlsInfo {
    /// In the format of nats-server, such as `1.3`.
    pub version: String,
    /// The IANA name.
    pub cipher_suite: String,
    /// The handshake came before the server's greeting.
    pub first: bool,
    /// The peer's chain, leaf first.
    pub certificates: Vec<PeerCertificate>,
    /// The leaf certificate, for an auth callout.
    pub certificate_der: Option<Vec<u8>>,
    /// The names in the peer's certificate. An accepted connection has them only if its listener asks.
    pub names: Option<CertificateNames>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PeerCertificate {
    pub subject: String,
    /// In hexadecimal.
    pub spki_sha256: String,
    pub cert_sha256: String,
}

/// See [`TlsInfo::names`].
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct CertificateNames {
    /// Email, DNS and URI names. The first that matches a user wins.
    pub alternatives: Vec<String>,
    /// The distinguished name, if all its attributes are recognised.
    pub subject: Option<Subject>,
}

/// A distinguished name: sets of attributes and their values, in the order of the certificate.
pub type Subject = Vec<Vec<(String, String)>>;

impl TlsInfo {
    /// Approximate memory use.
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
