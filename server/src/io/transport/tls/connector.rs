//! The TLS config of a dialled route or leaf connection.

use super::certificates::{self, fingerprint};
use super::config::{self, Stamp, in_file, invalid};
use super::identity::{Identity, is_for_host};
use super::lifetimes::Lifetimes;
use super::pem::{self, Kind};
use crate::config::{ConfigError, DialOptions};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use rustls::sign::SingleCertAndKey;
use rustls::{
    CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct, Error, RootCertStore,
    SignatureScheme,
};
use std::sync::Arc;

#[derive(Clone, Debug)]
pub struct Connector {
    config: ClientConfig,
    verifier: ServerVerifier,
    pub(super) identity: Identity,
    pub(super) lifetimes: Lifetimes,
    /// Taken before the files were read.
    pub(super) stamps: Vec<Stamp>,
}

#[derive(Clone, Debug)]
struct ServerVerifier {
    /// `None` accepts any chain.
    chains: Option<Arc<WebPkiServerVerifier>>,
    /// A certificate that is itself in the CA file needs no chain.
    trusted: Vec<CertificateDer<'static>>,
    revoked: Vec<[u8; 32]>,
    pinned_keys: Vec<[u8; 32]>,
    /// The certificate must be valid for one of these.
    hosts: Vec<String>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Connector {
    pub fn load(DialOptions { tls, is_insecure, .. }: &DialOptions) -> Result<Connector, ConfigError> {
        let (stamps, mut lifetimes) = (config::stamps(tls), Lifetimes::new());
        let provider = Arc::new(config::provider(tls, &mut Vec::new())?);
        let trusted = match &tls.ca_file {
            Some(path) => config::certificates("ca_file", path)?,
            None => rustls_native_certs::load_native_certs().certs,
        };
        tls.ca_file.iter().for_each(|path| lifetimes.add_trusted(path, &trusted));
        let is_intact = |list: &CertificateRevocationListDer<'_>| certificates::revoked(list).is_some();
        let lists = tls
            .crl_file
            .as_ref()
            .map(|path| pem::read(path, Kind::RevocationList, is_intact).map_err(in_file("crl_file", path)));
        let lists = lists.transpose()?.unwrap_or_default();
        let revoked = lists.iter().filter_map(|list| certificates::revoked(list)).flatten().collect();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        let builder =
            WebPkiServerVerifier::builder_with_provider(roots.into(), Arc::clone(&provider)).with_crls(lists);
        let chains = (!is_insecure)
            .then(|| builder.build())
            .transpose()
            .map_err(|error| invalid("ca_file", error.to_string()))?;
        let verifier = ServerVerifier {
            chains,
            trusted,
            revoked,
            pinned_keys: tls.pinned_keys.clone(),
            hosts: Vec::new(),
            algorithms: provider.signature_verification_algorithms,
        };
        let mut identity = Identity::default();
        let own = tls.certificates.first().map(|(chain, key)| {
            config::certified_key(chain, key, &provider).inspect(|own| {
                lifetimes.add_chain(chain, &own.cert);
                identity.add_chain(chain, &own.cert);
            })
        });
        identity.set_trusted(&verifier.trusted);
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(config::versions(tls))
            .map_err(|error| invalid("cipher_suites", error.to_string()))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier.clone()));
        let mut config = match own.transpose()? {
            Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        Ok(Connector { config, verifier, identity, lifetimes, stamps })
    }

    /// Starts a handshake with a server that must be one of `hosts`. The first is sent as SNI.
    pub(super) fn connect(mut self, hosts: Vec<String>) -> Result<ClientConnection, Error> {
        let name = server_name(&hosts[0])?;
        self.config.dangerous().set_certificate_verifier(Arc::new(ServerVerifier { hosts, ..self.verifier }));
        ClientConnection::new(Arc::new(self.config), name)
    }
}

fn server_name(host: &str) -> Result<ServerName<'static>, Error> {
    ServerName::try_from(host.to_owned()).map_err(|error| Error::General(format!("{host}: {error}")))
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let shown = fingerprint(std::slice::from_ref(own)).ok_or(CertificateError::BadEncoding)?;
        if !self.pinned_keys.is_empty() && !self.pinned_keys.contains(&shown.key) {
            return Err(Error::General("certificate not pinned".to_owned()));
        }
        let host = self.hosts.iter().find(|host| is_for_host(own, host));
        let is_listed = host.is_some()
            && self.trusted.iter().any(|trusted| **trusted == **own)
            && certificates::not_after(own) >= Some(now.as_secs() as i64)
            && !shown.serials.iter().any(|serial| self.revoked.contains(serial));
        match self.chains.as_ref().filter(|_| !is_listed) {
            Some(chains) => chains.verify_server_cert(
                own,
                intermediates,
                &server_name(host.unwrap_or(&self.hosts[0]))?,
                ocsp,
                now,
            ),
            None => Ok(ServerCertVerified::assertion()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
