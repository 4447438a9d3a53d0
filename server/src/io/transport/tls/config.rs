//! Loads and validates one listener's certificates, keys and trusted CAs.

use super::certificates::{self, Fingerprint};
use super::client_verifier::ClientVerifier;
use super::explain::certificate_problem;
use super::identity::{Identity, is_for_host};
use super::lifetimes::Lifetimes;
use super::pem::{self, Kind};
use crate::config::{ClientCertificates, ConfigError, TlsSettings, TlsVersion};
use ringbolt_shard::{Tls, TlsAuth};
use rustls::client::verify_server_name;
use rustls::crypto::{CryptoProvider, SupportedKxGroup, aws_lc_rs};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, ServerName};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{
    ClientHello, NoServerSessionStorage, ParsedCertificate, ResolvesServerCert, WebPkiClientVerifier,
};
use rustls::sign::CertifiedKey;
use rustls::version::{TLS12, TLS13};
use rustls::{
    CipherSuite, NamedGroup, RootCertStore, ServerConfig, SignatureAlgorithm, SupportedCipherSuite,
    SupportedProtocolVersion,
};
use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

/// The preference order of nats-server, which overrides the client's.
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

/// Key exchange groups, by their names in nats-server.
const CURVES: [(&str, NamedGroup); 5] = [
    ("X25519MLKEM768", NamedGroup::X25519MLKEM768),
    ("SecP256r1MLKEM768", NamedGroup::secp256r1MLKEM768),
    ("X25519", NamedGroup::X25519),
    ("CurveP256", NamedGroup::secp256r1),
    ("CurveP384", NamedGroup::secp384r1),
];

/// A file's inode, length and change time, which reveal a write or replacement.
pub(super) type Stamp = Option<(u64, u64, i64, i64)>;

#[derive(Debug)]
pub struct TlsConfig {
    pub(super) config: Arc<ServerConfig>,
    pub settings: TlsSettings,
    pub(super) identity: Identity,
    pub(super) lifetimes: Lifetimes,
    pub(super) warnings: Vec<String>,
    /// Taken before the files were read.
    pub(super) stamps: Vec<Stamp>,
    revoked: BTreeSet<[u8; 32]>,
}

impl TlsConfig {
    /// Reads the files that the settings name.
    pub fn load(settings: &TlsSettings) -> Result<TlsConfig, ConfigError> {
        let (stamps, mut warnings, mut revoked) = (stamps(settings), Vec::new(), BTreeSet::new());
        let provider = Arc::new(provider(settings, &mut warnings)?);
        let (mut keys, mut lifetimes, mut identity) = (Vec::new(), Lifetimes::new(), Identity::default());
        for (certificate, key) in &settings.certificates {
            let certified = certified_key(certificate, key, &provider)?;
            // The first certificate is the one with which this node dials the others.
            let node = certified.cert.first().filter(|_| keys.is_empty()).zip(settings.nodes_except.as_ref());
            if let Some(lack) = node.and_then(|(own, others)| certificates::lack_as_node(own, others)) {
                let cure = "give each node a certificate for serverAuth, and a name that no other role has";
                let message = format!("other nodes would refuse this certificate, because {lack}: {cure}");
                return Err(in_file("tls_cert_file", certificate)(message));
            }
            warn_of_key(&certified, key, &mut warnings);
            lifetimes.add_chain(certificate, &certified.cert);
            identity.add_chain(certificate, &certified.cert);
            keys.push(Arc::new(certified));
        }
        check_unused_blocks(settings, &mut warnings)?;
        if let Some(path) = &settings.ca_file {
            // A listener that verifies no client does not need the file, but its clients need that CA.
            let trusted = certificates("tls_ca_file", path).unwrap_or_default();
            lifetimes.add_trusted(path, &trusted);
            identity.set_trusted(&trusted);
        }
        warnings.extend(lifetimes.warnings());
        let verifier = match settings.clients {
            ClientCertificates::Unasked => WebPkiClientVerifier::no_client_auth(),
            _ => verifier(settings, &provider, &mut revoked)?,
        };

        let mut config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(versions(settings))
            .map_err(|error| invalid("tls_cipher_suites", error.to_string()))?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(Resolver { keys }));
        config.ignore_client_order = true;
        config.alpn_protocols = settings.protocol.into_iter().map(Vec::from).collect();
        // Resumption is disabled because it skips certificate verification.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        if cfg!(feature = "fips") && !config.fips() {
            return Err(invalid(
                "tls_cert_file",
                "the FIPS 140-3 module of this build is not in approved mode".to_owned(),
            ));
        }
        let (config, settings) = (Arc::new(config), settings.clone());
        Ok(TlsConfig { config, settings, identity, lifetimes, warnings, stamps, revoked })
    }

    /// The earliest expiry of the listener's own certificates, in Unix seconds.
    pub fn not_after_seconds(&self) -> i64 {
        self.lifetimes.own_not_after().unwrap_or_default()
    }

    /// Whether the first certificate is valid for this name or address.
    pub fn covers(&self, host: &str) -> bool {
        self.identity.first().is_some_and(|first| is_for_host(first, host))
    }

    /// The DNS names in the first certificate.
    pub fn host_names(&self) -> Vec<String> {
        self.identity.first().map(certificates::host_names).unwrap_or_default()
    }

    /// What the listener requires of clients.
    pub fn wanted(&self) -> Tls {
        let shown = if self.settings.clients.are_required() { TlsAuth::Both } else { TlsAuth::Server };
        if self.settings.is_optional() { Tls::Optional(shown) } else { Tls::Required(shown) }
    }

    /// Why a client with this certificate, or without one, is rejected.
    pub(super) fn rejection(&self, shown: Option<&Fingerprint>) -> Option<&'static str> {
        let pins = &self.settings.pinned_keys;
        if !pins.is_empty() && shown.is_none_or(|shown| !pins.contains(&shown.key)) {
            return Some("certificate not pinned");
        }
        shown?
            .serials
            .iter()
            .any(|serial_id| self.revoked.contains(serial_id))
            .then_some("certificate revoked")
    }
}

pub(super) fn versions(settings: &TlsSettings) -> &'static [&'static SupportedProtocolVersion] {
    static ALL: [&SupportedProtocolVersion; 2] = [&TLS13, &TLS12];
    match settings.version_min {
        TlsVersion::V12 => &ALL,
        TlsVersion::V13 => &ALL[..1],
    }
}

pub(super) fn stamps(settings: &TlsSettings) -> Vec<Stamp> {
    let stamp = |file: std::fs::Metadata| (file.ino(), file.len(), file.ctime(), file.ctime_nsec());
    settings.files().map(|path| path.metadata().ok().map(stamp)).collect()
}

fn warn_of_key(certified: &CertifiedKey, key: &Path, warnings: &mut Vec<String>) {
    let mut add = |text: &str| warnings.push(format!("{}: {text}", key.display()));
    if certified.key.algorithm() == SignatureAlgorithm::RSA {
        add("handshakes with an RSA key take three times as long as with ECDSA P-256");
    }
    if key.metadata().is_ok_and(|file| file.mode() & 0o004 != 0) {
        add("the key is world-readable: run chmod o-r");
    }
}

/// A FIPS 140-3 build allows only approved algorithms.
fn is_allowed(approved: bool) -> bool {
    approved || !cfg!(feature = "fips")
}

/// Selects a certificate by SNI and the client's signature schemes.
#[derive(Debug)]
struct Resolver {
    keys: Vec<Arc<CertifiedKey>>,
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name().and_then(|name| ServerName::try_from(name).ok());
        let fits = |key: &&Arc<CertifiedKey>| {
            let has_name = |name| {
                let certificate = key.end_entity_cert().and_then(ParsedCertificate::try_from);
                certificate.is_ok_and(|certificate| verify_server_name(&certificate, name).is_ok())
            };
            key.key.choose_scheme(hello.signature_schemes()).is_some() && name.as_ref().is_none_or(has_name)
        };
        let named = if self.keys.len() > 1 { self.keys.iter().find(fits) } else { None };
        named.or(self.keys.first()).cloned()
    }
}

pub(super) fn provider(
    settings: &TlsSettings,
    warnings: &mut Vec<String>,
) -> Result<CryptoProvider, ConfigError> {
    let all = aws_lc_rs::ALL_CIPHER_SUITES;
    let known = |suite: &CipherSuite| {
        all.iter().find(|known| known.suite() == *suite && is_allowed(known.fips())).copied()
    };
    let mut cipher_suites: Vec<SupportedCipherSuite> = CIPHER_SUITES.iter().filter_map(known).collect();
    if !settings.cipher_suites.is_empty() {
        // TLS 1.3 suites are not configurable.
        let older: Vec<SupportedCipherSuite> =
            chosen("tls_cipher_suites", &settings.cipher_suites, warnings, |name| {
                let is_named = |suite: &&SupportedCipherSuite| suite.suite().as_str() == Some(name);
                cipher_suites.iter().find(is_named).copied()
            })?;
        cipher_suites.retain(|suite| suite.tls13().is_some());
        cipher_suites.extend(older);
    }
    let mut provider = CryptoProvider { cipher_suites, ..aws_lc_rs::default_provider() };
    if !settings.curves.is_empty() {
        provider.kx_groups = chosen("tls_curves", &settings.curves, warnings, |name| {
            let (_, group) = CURVES.iter().find(|(known, _)| known.eq_ignore_ascii_case(name))?;
            let all: &[&'static dyn SupportedKxGroup] = aws_lc_rs::ALL_KX_GROUPS;
            all.iter().find(|known| known.name() == *group && is_allowed(known.fips())).copied()
        })?;
    }
    Ok(provider)
}

/// The supported entries of `names`. It is an error if there are none.
fn chosen<T>(
    key: &str,
    names: &[String],
    warnings: &mut Vec<String>,
    find: impl Fn(&str) -> Option<T>,
) -> Result<Vec<T>, ConfigError> {
    let mut found = Vec::new();
    for name in names {
        match find(name) {
            Some(one) => found.push(one),
            None => {
                warnings.push(format!("{key}: {name} is ignored: it is insecure or not supported"));
            }
        }
    }
    if found.is_empty() {
        return Err(invalid(
            key,
            format!("none of {} is supported: unset it for the defaults", names.join(", ")),
        ));
    }
    Ok(found)
}

pub(super) fn certified_key(
    certificate: &Path,
    key: &Path,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, ConfigError> {
    let chain = certificates("tls_cert_file", certificate)?;
    let in_key = in_file("tls_key_file", key);
    let der: PrivateKeyDer<'_> = pem::read(key, Kind::PrivateKey, |_| true).map_err(&in_key)?.swap_remove(0);
    CertifiedKey::from_der(chain, der, provider).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => in_key(format!(
            "the key does not match {}: the server's own certificate must come first in that file",
            certificate.display()
        )),
        rustls::Error::InvalidCertificate(cause) => {
            in_file("tls_cert_file", certificate)(format!("the certificate {}", certificate_problem(&cause)))
        }
        _ => in_key(
            "the key is damaged or unsupported: use ECDSA, Ed25519, or RSA with 2048 bits or more".into(),
        ),
    })
}

fn verifier(
    settings: &TlsSettings,
    provider: &Arc<CryptoProvider>,
    revoked: &mut BTreeSet<[u8; 32]>,
) -> Result<Arc<dyn ClientCertVerifier>, ConfigError> {
    let Some(path) = &settings.ca_file else {
        return Err(invalid("tls_ca_file", "is required to verify client certificates".to_owned()));
    };
    let mut roots = RootCertStore::empty();
    let trusted = certificates("tls_ca_file", path)?;
    for certificate in &trusted {
        let unfit = |error| invalid("tls_ca_file", format!("{}: {error}", path.display()));
        roots.add(certificate.clone()).map_err(unfit)?;
    }
    let anchors = roots.roots.clone();
    let mut builder = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(provider));
    if let Some(path) = &settings.crl_file {
        let is_intact = |list: &CertificateRevocationListDer<'_>| certificates::revoked(list).is_some();
        let lists =
            pem::read(path, Kind::RevocationList, is_intact).map_err(in_file("tls_crl_file", path))?;
        revoked.extend(lists.iter().filter_map(|list| certificates::revoked(list)).flatten());
        builder = builder.with_crls(lists);
    }
    if !settings.clients.are_required() {
        builder = builder.allow_unauthenticated();
    }
    let inner = builder.build().map_err(|error| {
        let path = settings.crl_file.as_ref().unwrap_or(path);
        in_file("tls_crl_file", path)(format!("{error}: issue a version 2 CRL with a CRL number"))
    })?;
    Ok(Arc::new(ClientVerifier::new(inner, provider.signature_verification_algorithms.all, trusted, anchors)))
}

pub(super) fn certificates(key: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, ConfigError> {
    pem::read(path, Kind::Certificate, |der| certificates::not_after(der).is_some())
        .map_err(in_file(key, path))
}

/// Warns about each PEM block that no setting reads, and fails if that would leave revocations unchecked. One
/// file may serve several settings.
fn check_unused_blocks(settings: &TlsSettings, warnings: &mut Vec<String>) -> Result<(), ConfigError> {
    let verifies_without_list =
        settings.clients != ClientCertificates::Unasked && settings.crl_file.is_none();
    for path in settings.files() {
        let has_certificates = settings.ca_file.as_ref() == Some(path)
            || settings.certificates.iter().any(|(certificate, _)| certificate == path);
        let mut wants_key = settings.certificates.iter().any(|(_, key)| key == path);
        for block in pem::blocks(path).unwrap_or_default() {
            let reason = match Kind::of(&block) {
                Some(Kind::Certificate) if !has_certificates => "move it to tls_cert_file or tls_ca_file",
                Some(Kind::PrivateKey) if !std::mem::take(&mut wants_key) => {
                    "only the first key in tls_key_file is used"
                }
                Some(Kind::RevocationList) if verifies_without_list => {
                    let message =
                        "has a revocation list, whose clients would be admitted: name the file here";
                    return Err(in_file("tls_crl_file", path)(message.to_owned()));
                }
                Some(Kind::RevocationList) if settings.crl_file.as_ref() != Some(path) => {
                    "move it to tls_crl_file"
                }
                // `openssl ecparam -genkey` writes these before the key, which repeats them.
                None if block.label != "EC PARAMETERS" => "convert it with openssl, or remove it",
                _ => continue,
            };
            let (path, label, line) = (path.display(), block.label.escape_debug(), block.line);
            warnings.push(format!("{path}: the {label} block at line {line} is ignored: {reason}"));
        }
    }
    Ok(())
}

pub(super) fn in_file(key: &str, path: &Path) -> impl Fn(String) -> ConfigError {
    move |message| invalid(key, format!("{}: {message}", path.display()))
}

pub(super) fn invalid(key: &str, message: String) -> ConfigError {
    ConfigError { key: key.to_owned(), message }
}
