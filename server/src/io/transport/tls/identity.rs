//! Whom the certificates of one TLS configuration name, and whether its own CA file trusts them.
//!
//! Open connections are not verified again, so the certificate of another host or CA would cut a server off
//! only later, when its peers reconnect. A renewal is therefore compared with the files that it replaces. Any
//! certificate is accepted at a start, which is how a server gets another name.

use super::certificates::host_names;
use crate::config::ConfigError;
use rustls::client::verify_server_name;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use webpki::{EndEntityCert, Error, KeyUsage};
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

#[derive(Clone, Default, Debug)]
pub(super) struct Identity {
    /// Each file with its chain. A node dials with the first.
    chains: Vec<(PathBuf, Vec<CertificateDer<'static>>)>,
    /// Whether the CA file trusts the first chain. `None` if that has another defect, such as its dates.
    is_trusted: Option<bool>,
}

impl Identity {
    pub fn add_chain(&mut self, file: &Path, chain: &[CertificateDer<'static>]) {
        self.chains.push((file.to_owned(), chain.to_vec()));
    }

    /// Call this after adding the chains.
    pub fn set_trusted(&mut self, trusted: &[CertificateDer<'_>]) {
        let chain = self.chains.first().and_then(|(_, chain)| chain.split_first());
        self.is_trusted = chain.and_then(|(own, intermediates)| is_trusted(own, intermediates, trusted));
    }

    /// The certificate for clients that ask for no name.
    pub fn first(&self) -> Option<&CertificateDer<'static>> {
        self.certificates().next()
    }

    /// Fails if `next` is for another host, or lacks one of the `announced` hosts that this one has.
    pub fn check_successor(&self, next: &Identity, announced: &[String]) -> Result<(), ConfigError> {
        let Some((own, new)) = self.first().zip(next.first()) else { return Ok(()) };
        let mut names = hosts(own);
        // Certificates of any host may name loopback.
        if !names.iter().all(|name| is_loopback(name)) {
            names.retain(|name| !is_loopback(name));
        }
        let is_related = |other: &CertificateDer<'_>| {
            names.iter().any(|name| is_for_host(other, name))
                || hosts(other)
                    .iter()
                    .any(|name| names.contains(name) || !is_loopback(name) && is_for_host(own, name))
        };
        let is_lost = |host: &&String| is_for_host(own, host) && !is_for_host(new, host);
        // A self-signed certificate often stands in until the real one is issued.
        let is_foreign = !is_self_signed(own) && !next.certificates().any(is_related);
        let Some(lost) = announced.iter().find(is_lost).or(names.first().filter(|_| is_foreign)) else {
            return Ok(());
        };
        Err(next.refusal(&format!(
            "is not valid for {lost}, as the one in use is: add that name, or restart the server to rename it"
        )))
    }

    /// The same for routes. The other nodes expect the first host name, and usually have the same CA file.
    pub fn check_successor_of_node(&self, next: &Identity) -> Result<(), ConfigError> {
        let names = self.first().map(host_names).unwrap_or_default();
        let is_of_node = |name: &String| !name.starts_with('*') && !name.eq_ignore_ascii_case("localhost");
        self.check_successor(next, names.into_iter().find(is_of_node).as_slice())?;
        // The removal of a compromised CA must take effect, even if it has signed this node.
        if self.first() != next.first() && (self.is_trusted, next.is_trusted) == (Some(true), Some(false)) {
            return Err(next.refusal(
                "is not signed by a CA in the CA file of the routes: append its intermediates, or add its CA \
                 to that file on all nodes",
            ));
        }
        Ok(())
    }

    fn certificates(&self) -> impl Iterator<Item = &CertificateDer<'static>> {
        self.chains.iter().filter_map(|(_, chain)| chain.first())
    }

    fn refusal(&self, fact: &str) -> ConfigError {
        let message = format!("{}: the certificate {fact}", self.chains[0].0.display());
        ConfigError { key: "tls_cert_file".to_owned(), message }
    }
}

/// Whether a certificate is valid for a host name or an address.
pub(super) fn is_for_host(certificate: &CertificateDer<'_>, host: &str) -> bool {
    let both = ParsedCertificate::try_from(certificate).ok().zip(ServerName::try_from(host).ok());
    both.is_some_and(|(certificate, name)| verify_server_name(&certificate, &name).is_ok())
}

/// The host names of a certificate, and then its addresses.
fn hosts(certificate: &CertificateDer<'_>) -> Vec<String> {
    let mut hosts = host_names(certificate);
    if let Ok((_, parsed)) = X509Certificate::from_der(certificate)
        && let Ok(Some(names)) = parsed.subject_alternative_name()
    {
        hosts.extend(names.value.general_names.iter().filter_map(address).map(|it| it.to_string()));
    }
    hosts
}

fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

fn address(name: &GeneralName<'_>) -> Option<IpAddr> {
    let GeneralName::IPAddress(bytes) = *name else { return None };
    <[u8; 4]>::try_from(bytes).map(IpAddr::from).or(<[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

fn is_self_signed(certificate: &CertificateDer<'_>) -> bool {
    X509Certificate::from_der(certificate).is_ok_and(|(_, own)| own.issuer() == own.subject())
}

/// A certificate that is itself in the CA file needs no chain.
fn is_trusted(
    own: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    trusted: &[CertificateDer<'_>],
) -> Option<bool> {
    if trusted.iter().any(|one| **one == **own) {
        return Some(true);
    }
    let anchors = Vec::from_iter(trusted.iter().flat_map(webpki::anchor_from_trusted_cert));
    let (own, now, usage) = (EndEntityCert::try_from(own).ok()?, UnixTime::now(), KeyUsage::server_auth());
    let algorithms = default_provider().signature_verification_algorithms.all;
    match own.verify_for_usage(algorithms, &anchors, intermediates, now, usage, None, None) {
        Ok(_) => Some(true),
        Err(Error::UnknownIssuer | Error::InvalidSignatureForPublicKey | Error::CaUsedAsEndEntity) => {
            Some(false)
        }
        Err(_) => None,
    }
}
