//! Turns certificate errors of rustls into messages that give the file, the cause and the fix.

use crate::config::TlsSettings;
use rustls::{CertificateError, Error};
use std::path::PathBuf;

/// Describes a failed handshake for the log.
pub(super) fn handshake_error(error: &Error, settings: &TlsSettings) -> String {
    let name = |path: Option<&PathBuf>| path.map(|path| path.display().to_string()).unwrap_or_default();
    let (ca_file, crl_file) = (name(settings.ca_file.as_ref()), name(settings.crl_file.as_ref()));
    let cause = match error {
        Error::InvalidCertificate(cause) => cause,
        Error::NoCertificatesPresented => {
            return format!("the client sent no certificate: give it one signed by a CA in {ca_file}");
        }
        Error::AlertReceived(rustls::AlertDescription::UnknownCA) => {
            return "the client does not trust the server's certificate: give the client the CA, and append \
                    any intermediates to the server's certificate file"
                .to_owned();
        }
        other => return other.to_string(),
    };
    let problem = match cause {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            format!("is not signed by a valid CA in {ca_file}: add its CA, or have it send its intermediates")
        }
        CertificateError::Revoked => format!("is revoked by {crl_file}: issue a new one"),
        CertificateError::UnknownRevocationStatus => {
            format!("has an issuer without a revocation list in {crl_file}: add one for every CA")
        }
        _ if webpki_cause(cause) == Some(&webpki::Error::CaUsedAsEndEntity) => {
            format!("is a CA certificate: issue it with basicConstraints=CA:FALSE, or add it to {ca_file}")
        }
        other => certificate_problem(other),
    };
    format!("the client certificate {problem}")
}

/// Completes the sentence "the certificate …".
pub(super) fn certificate_problem(error: &CertificateError) -> String {
    let problem = match (error, webpki_cause(error)) {
        (CertificateError::Expired | CertificateError::ExpiredContext { .. }, _) => "has expired: renew it",
        (CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. }, _) => {
            "is not valid yet: check the clocks of this host and of the issuer"
        }
        (CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. }, _) => {
            "is not for client authentication: issue it with extendedKeyUsage=clientAuth"
        }
        (_, Some(webpki::Error::UnsupportedCertVersion)) => {
            "is X.509 version 1: issue it with an extension such as subjectAltName to get version 3"
        }
        (_, Some(cause)) => return format!("is invalid ({cause}): issue a new one"),
        (_, None) => return format!("is invalid ({error}): issue a new one"),
    };
    problem.to_owned()
}

/// The underlying error, for those that rustls has no variant for.
pub(super) fn webpki_cause(error: &CertificateError) -> Option<&webpki::Error> {
    let CertificateError::Other(other) = error else { return None };
    other.0.downcast_ref()
}
