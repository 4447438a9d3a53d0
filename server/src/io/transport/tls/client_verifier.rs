//! Verifies client certificates. rustls uses only the name and key of a trust anchor and ignores key usage.
//! nats-server enforces each CA's constraints, and existing CA files rely on that.

use super::explain::webpki_cause;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, TrustAnchor, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use std::ops::RangeInclusive;
use std::sync::Arc;
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};
use x509_parser::prelude::{FromDer, X509Certificate, X509Version};

/// Applies these checks on top of `inner`, and admits a certificate that is itself in the CA file.
#[derive(Debug)]
pub struct ClientVerifier {
    inner: Arc<dyn ClientCertVerifier>,
    algorithms: &'static [&'static dyn SignatureVerificationAlgorithm],
    /// These three lists are parallel.
    trusted: Vec<CertificateDer<'static>>,
    anchors: Vec<TrustAnchor<'static>>,
    constraints: Vec<Option<CaConstraints>>,
}

/// The limits within which a CA may sign client certificates.
#[derive(Debug)]
struct CaConstraints {
    unix_seconds: RangeInclusive<i64>,
    intermediates_max: usize,
}

impl CaConstraints {
    /// Returns `None` if the certificate may not sign them at all.
    fn of(certificate: &[u8]) -> Option<CaConstraints> {
        let (_, own) = X509Certificate::from_der(certificate).ok()?;
        let constraints = own.basic_constraints().ok()?.map(|found| found.value);
        let may_sign = constraints.map_or(own.version() != X509Version::V3, |constraints| constraints.ca)
            && own.key_usage().ok()?.is_none_or(|usage| usage.value.key_cert_sign())
            && own.extended_key_usage().ok()?.is_none_or(|usage| usage.value.any || usage.value.client_auth);
        may_sign.then(|| CaConstraints {
            unix_seconds: own.validity().not_before.timestamp()..=own.validity().not_after.timestamp(),
            intermediates_max: constraints.and_then(|it| it.path_len_constraint).unwrap_or(u32::MAX) as usize,
        })
    }
}

impl ClientVerifier {
    pub fn new(
        inner: Arc<dyn ClientCertVerifier>,
        algorithms: &'static [&'static dyn SignatureVerificationAlgorithm],
        trusted: Vec<CertificateDer<'static>>,
        anchors: Vec<TrustAnchor<'static>>,
    ) -> ClientVerifier {
        assert_eq!(trusted.len(), anchors.len(), "each anchor was made of a certificate");
        let constraints = trusted.iter().map(|certificate| CaConstraints::of(certificate)).collect();
        ClientVerifier { inner, algorithms, trusted, anchors, constraints }
    }
}

fn is_about_chain(error: &CertificateError) -> bool {
    *error == CertificateError::UnknownIssuer
        || webpki_cause(error) == Some(&webpki::Error::CaUsedAsEndEntity)
}

/// A certificate that is itself in the CA file needs no chain. Revocation is checked after the handshake.
fn verify_listed(certificate: &[u8], now: UnixTime) -> Result<ClientCertVerified, CertificateError> {
    let (_, own) = X509Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?;
    let usage = own.extended_key_usage().map_err(|_| CertificateError::BadEncoding)?;
    match now.as_secs() as i64 {
        now if now < own.validity().not_before.timestamp() => Err(CertificateError::NotValidYet),
        now if now > own.validity().not_after.timestamp() => Err(CertificateError::Expired),
        _ if usage.is_none_or(|usage| usage.value.any || usage.value.client_auth) => {
            Ok(ClientCertVerified::assertion())
        }
        _ => Err(CertificateError::InvalidPurpose),
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let is_listed = self.trusted.iter().any(|trusted| **trusted == **own);
        let verified = match self.inner.verify_client_cert(own, intermediates, now) {
            Err(Error::InvalidCertificate(cause)) if is_listed && is_about_chain(&cause) => {
                return Ok(verify_listed(own, now)?);
            }
            verified => verified?,
        };
        let reaches = |limits: &Option<CaConstraints>, below: usize| {
            let limits =
                limits.as_ref().filter(|limits| limits.unix_seconds.contains(&(now.as_secs() as i64)));
            limits.is_some_and(|limits| below <= limits.intermediates_max)
        };
        let is_any_path_good = self.constraints.iter().all(|limits| reaches(limits, intermediates.len()))
            && intermediates.iter().all(|one| CaConstraints::of(one).is_some());
        if is_any_path_good || is_listed {
            return Ok(verified);
        }
        let is_good = |path: &VerifiedPath<'_>| {
            let below = path.intermediate_certificates().count();
            let mut all = self.anchors.iter().zip(&self.constraints);
            let is_good = all.any(|(anchor, limits)| anchor == path.anchor() && reaches(limits, below))
                && path.intermediate_certificates().all(|one| CaConstraints::of(&one.der()).is_some());
            is_good.then_some(()).ok_or(webpki::Error::UnknownIssuer)
        };
        let (anchors, usage) = (&self.anchors, KeyUsage::client_auth());
        let has_one = EndEntityCert::try_from(own).is_ok_and(|own| {
            own.verify_for_usage(self.algorithms, anchors, intermediates, now, usage, None, Some(&is_good))
                .is_ok()
        });
        has_one.then_some(verified).ok_or(CertificateError::UnknownIssuer.into())
    }

    fn client_auth_mandatory(&self) -> bool {
        self.inner.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}
