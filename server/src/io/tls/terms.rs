//! What the settings about TLS come to: certificates, keys and whom to trust, read and checked as a whole.

use super::peer;
use crate::config::{ClientCertificates, ConfigError, HandshakeFirst, TlsSettings, TlsVersion};
use ringbolt_shard::{Dialect, Shown, Tls};
use rustls::client::verify_server_name;
use rustls::crypto::{CryptoProvider, SupportedKxGroup, aws_lc_rs};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, ServerName};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{
    ClientHello, NoServerSessionStorage, ParsedCertificate, ResolvesServerCert, WebPkiClientVerifier,
};
use rustls::sign::CertifiedKey;
use rustls::version::{TLS12, TLS13};
use rustls::{
    CipherSuite, NamedGroup, RootCertStore, ServerConfig, SignatureAlgorithm, SupportedCipherSuite,
};
use std::path::Path;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

/// What native clients speak inside, if they say so beforehand.
const NATIVE_PROTOCOL: &[u8] = b"ringbolt/1";
/// Before its certificate ends, whoever runs the server is told of it.
const ENDS_SOON_SECONDS: i64 = 14 * 24 * 3600;

/// In the order of nats-server, whose choice it is and not the client's.
const CIPHER_SUITES: [CipherSuite; 9] = [
    CipherSuite::TLS13_AES_128_GCM_SHA256,
    CipherSuite::TLS13_AES_256_GCM_SHA384,
    CipherSuite::TLS13_CHACHA20_POLY1305_SHA256,
    CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
    CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
    CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
    CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
    CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
];

/// Groups by the names that nats-server has for them.
const CURVES: [(&str, NamedGroup); 5] = [
    ("X25519MLKEM768", NamedGroup::X25519MLKEM768),
    ("SecP256r1MLKEM768", NamedGroup::secp256r1MLKEM768),
    ("X25519", NamedGroup::X25519),
    ("CurveP256", NamedGroup::secp256r1),
    ("CurveP384", NamedGroup::secp384r1),
];

/// See the module.
#[derive(Debug)]
pub struct Terms {
    nats: Arc<ServerConfig>,
    native: Arc<ServerConfig>,
    /// Digests of public keys, one of which the client has to have; none: any.
    pins: Vec<[u8; 32]>,
    pub settings: TlsSettings,
    /// Unix time at which the first of the certificates ends.
    pub not_after_seconds: i64,
}

impl Terms {
    /// Reads the files that the settings name.
    pub fn load(settings: &TlsSettings) -> Result<Terms, ConfigError> {
        let provider = Arc::new(provider(settings)?);
        let mut keys = Vec::new();
        for (certificate, key) in &settings.certificates {
            keys.push(Arc::new(certified_key(certificate, key, &provider)?));
        }
        let ends = keys.iter().filter_map(|key| peer::not_after(key.end_entity_cert().ok()?));
        let not_after_seconds = ends.min().unwrap_or_default();
        let verifier = match settings.clients {
            ClientCertificates::Unasked => WebPkiClientVerifier::no_client_auth(),
            ClientCertificates::Verified | ClientCertificates::Mapped => verifier(settings, &provider)?,
        };
        let resolver = Arc::new(Resolver { keys });
        let config = |version: TlsVersion, protocols: &[&[u8]]| {
            let versions = match version {
                TlsVersion::V12 => &[&TLS13, &TLS12][..],
                TlsVersion::V13 => &[&TLS13],
            };
            let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
                .with_protocol_versions(versions)
                .map_err(|error| wrong("tls_cipher_suites", error.to_string()))?;
            let mut config =
                builder.with_client_cert_verifier(Arc::clone(&verifier)).with_cert_resolver(resolver.clone());
            config.ignore_client_order = true;
            config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
            // A session that is taken up again is not verified again.
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
            Ok(Arc::new(config))
        };
        Ok(Terms {
            nats: config(settings.version_min, &[])?,
            native: config(TlsVersion::V13, &[NATIVE_PROTOCOL])?,
            pins: settings.pinned_keys.clone(),
            settings: settings.clone(),
            not_after_seconds,
        })
    }

    pub(super) fn config(&self, dialect: Dialect) -> &Arc<ServerConfig> {
        match dialect {
            Dialect::Nats => &self.nats,
            Dialect::Native => &self.native,
        }
    }

    /// What a listener of a dialect wants of its clients.
    pub fn wanted(&self, dialect: Dialect) -> Tls {
        let shown = match self.settings.clients {
            ClientCertificates::Unasked => Shown::Server,
            ClientCertificates::Verified | ClientCertificates::Mapped => Shown::Both,
        };
        let is_optional = dialect == Dialect::Nats
            && self.settings.plain_allowed
            && self.settings.first != HandshakeFirst::Always;
        if is_optional { Tls::Optional(shown) } else { Tls::Required(shown) }
    }

    /// Whether a client that shows these certificates may come in.
    pub(super) fn is_pinned(&self, certificates: &[CertificateDer<'_>]) -> bool {
        let digest = || peer::key_digest(certificates.first()?);
        self.pins.is_empty() || digest().is_some_and(|digest| self.pins.contains(&digest))
    }

    /// Says what is not wrong, and might be better.
    pub fn advise(&self) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_secs() as i64);
        if self.not_after_seconds < now {
            tracing::warn!("tls_cert_file: a certificate has expired: clients will refuse it");
        } else if self.not_after_seconds < now + ENDS_SOON_SECONDS {
            let days = (self.not_after_seconds - now) / (24 * 3600);
            tracing::warn!("tls_cert_file: a certificate expires in {days} days");
        }
    }
}

/// Chooses among certificates by the name that a client asks for.
#[derive(Debug)]
struct Resolver {
    keys: Vec<Arc<CertifiedKey>>,
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name().and_then(|name| ServerName::try_from(name).ok());
        let fits = |key: &&Arc<CertifiedKey>| {
            let certificate =
                key.end_entity_cert().ok().and_then(|der| ParsedCertificate::try_from(der).ok());
            let name = name.as_ref();
            certificate
                .zip(name)
                .is_some_and(|(certificate, name)| verify_server_name(&certificate, name).is_ok())
        };
        let named = if self.keys.len() > 1 { self.keys.iter().find(fits) } else { None };
        named.or(self.keys.first()).cloned()
    }
}

fn provider(settings: &TlsSettings) -> Result<CryptoProvider, ConfigError> {
    let all = aws_lc_rs::ALL_CIPHER_SUITES;
    let known = |suite: &CipherSuite| all.iter().find(|known| known.suite() == *suite).copied();
    let mut cipher_suites: Vec<SupportedCipherSuite> = CIPHER_SUITES.iter().filter_map(known).collect();
    if !settings.cipher_suites.is_empty() {
        // Those of TLS 1.3 are not to be chosen among.
        let older: Vec<SupportedCipherSuite> =
            chosen("tls_cipher_suites", &settings.cipher_suites, |name| {
                let is_named = |suite: &&SupportedCipherSuite| suite.suite().as_str() == Some(name);
                cipher_suites.iter().find(is_named).copied()
            })?;
        cipher_suites.retain(|suite| suite.tls13().is_some());
        cipher_suites.extend(older);
    }
    let mut provider = CryptoProvider { cipher_suites, ..aws_lc_rs::default_provider() };
    if !settings.curves.is_empty() {
        provider.kx_groups = chosen("tls_curves", &settings.curves, |name| {
            let (_, group) = CURVES.iter().find(|(known, _)| known.eq_ignore_ascii_case(name))?;
            let all: &[&'static dyn SupportedKxGroup] = aws_lc_rs::ALL_KX_GROUPS;
            all.iter().find(|known| known.name() == *group).copied()
        })?;
    }
    Ok(provider)
}

/// Those of a list that there are here; at least one.
fn chosen<T>(key: &str, names: &[String], find: impl Fn(&str) -> Option<T>) -> Result<Vec<T>, ConfigError> {
    let mut found = Vec::new();
    for name in names {
        match find(name) {
            Some(one) => found.push(one),
            None => tracing::warn!("{key}: {name} is left out: it is old and unsafe, or not known here"),
        }
    }
    if found.is_empty() {
        return Err(wrong(key, format!("none of {} can be used", names.join(", "))));
    }
    Ok(found)
}

fn certified_key(
    certificate: &Path,
    key: &Path,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, ConfigError> {
    let chain = certificates("tls_cert_file", certificate)?;
    let in_key = |message: String| wrong("tls_key_file", format!("{}: {message}", key.display()));
    let der = PrivateKeyDer::from_pem_slice(&read("tls_key_file", key)?)
        .map_err(|_| in_key("there is no private key in it, in PEM".to_owned()))?;
    let certified = CertifiedKey::from_der(chain, der, provider).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => {
            in_key(format!("it is not the key of {}", certificate.display()))
        }
        error => in_key(error.to_string()),
    })?;
    if certified.key.algorithm() == SignatureAlgorithm::RSA {
        let path = certificate.display();
        tracing::info!("{path}: handshakes with an RSA key take three times as long as with ECDSA P-256");
    }
    Ok(certified)
}

fn verifier(
    settings: &TlsSettings,
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<dyn ClientCertVerifier>, ConfigError> {
    let Some(path) = &settings.ca_file else {
        return Err(wrong("tls_ca_file", "clients' certificates are verified by it: name a file".to_owned()));
    };
    let mut roots = RootCertStore::empty();
    for certificate in certificates("tls_ca_file", path)? {
        let unfit = |error| wrong("tls_ca_file", format!("{}: {error}", path.display()));
        roots.add(certificate).map_err(unfit)?;
    }
    let mut builder = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(provider));
    if let Some(path) = &settings.crl_file {
        let pem = read("tls_crl_file", path)?;
        let lists: Result<Vec<_>, _> = CertificateRevocationListDer::pem_slice_iter(&pem).collect();
        let lists = lists.ok().filter(|lists| !lists.is_empty());
        let lists = lists.ok_or_else(|| {
            wrong(
                "tls_crl_file",
                format!("{}: there is no list of revoked certificates in it, in PEM", path.display()),
            )
        })?;
        builder = builder.with_crls(lists).only_check_end_entity_revocation();
    }
    builder.build().map_err(|error| wrong("tls_crl_file", error.to_string()))
}

fn certificates(key: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, ConfigError> {
    let pem = read(key, path)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    let found = found.ok().filter(|found| !found.is_empty());
    found.ok_or_else(|| wrong(key, format!("{}: there is no certificate in it, in PEM", path.display())))
}

fn read(key: &str, path: &Path) -> Result<Vec<u8>, ConfigError> {
    std::fs::read(path).map_err(|error| wrong(key, format!("{}: {error}", path.display())))
}

fn wrong(key: &str, message: String) -> ConfigError {
    ConfigError { key: key.to_owned(), message }
}
