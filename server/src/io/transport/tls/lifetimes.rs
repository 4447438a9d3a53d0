//! When the certificates of one TLS configuration are valid: its own chains, and its CA file.
//!
//! A server starts with a certificate that is out of date, as nats-server does, because there is nothing
//! better to use and the clock may be wrong. But it fails the check of its configuration and is not ready, so
//! that a rolling restart stops at the first node. A renewal is refused only if it would make things worse.
//! Chains and CA files often carry an expired certificate that nobody needs, and that must neither block
//! every renewal nor keep an alert firing.

use super::certificates::{sha256, text_of};
use crate::config::ConfigError;
use rustls::pki_types::CertificateDer;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};
use x509_parser::prelude::{FromDer, X509Certificate};

const DAY_SECONDS: i64 = 24 * 3600;
/// A certificate that expires within this time causes a warning.
const WARNING_SECONDS: i64 = 14 * DAY_SECONDS;

#[derive(Clone, Debug)]
pub(super) struct Lifetimes {
    own: Vec<Lifetime>,
    trusted: Vec<Lifetime>,
    /// When the files were read, in Unix seconds.
    read_at: i64,
}

#[derive(Clone, Debug)]
struct Lifetime {
    file: PathBuf,
    is_first: bool,
    digest: [u8; 32],
    subject: String,
    issuer: String,
    not_before: i64,
    not_after: i64,
}

fn unix_seconds() -> i64 {
    UNIX_EPOCH.elapsed().map_or(0, |now| now.as_secs() as i64)
}

impl Lifetimes {
    pub fn new() -> Lifetimes {
        Lifetimes { own: Vec::new(), trusted: Vec::new(), read_at: unix_seconds() }
    }

    pub fn add_chain(&mut self, file: &Path, chain: &[CertificateDer<'_>]) {
        self.own.extend(Lifetime::all(file, chain));
    }

    pub fn add_trusted(&mut self, file: &Path, trusted: &[CertificateDer<'_>]) {
        self.trusted.extend(Lifetime::all(file, trusted));
    }

    /// The earliest expiry of the server's own certificates, without their chains.
    pub fn own_not_after(&self) -> Option<i64> {
        self.own.iter().filter(|own| own.is_first).map(|own| own.not_after).min()
    }

    /// The earliest expiry of anything that is needed.
    pub fn not_after(&self) -> Option<i64> {
        self.needed().into_iter().map(|one| one.not_after).min()
    }

    /// Describes a needed certificate that was out of date when it was read, and still is. A CA may be
    /// trusted before it is valid.
    pub fn defect(&self) -> Option<String> {
        let early = self.own.iter().filter(|own| own.is_first && own.not_before > self.read_at);
        let expired = self.needed().into_iter().filter(|one| one.not_after < self.read_at);
        expired.chain(early).find_map(|one| Some(one.describe(&one.fault(unix_seconds())?)))
    }

    /// A CA that had already expired is needed only if it has signed an own chain, or if there is no other.
    /// Such a part of a chain is needed only if it has signed the first certificate, because a client may
    /// reach a valid root before the rest.
    fn needed(&self) -> Vec<&Lifetime> {
        let is_issuer = |one: &Lifetime| self.own.iter().any(|own| own.is_first && own.issuer == one.subject);
        let own =
            self.own.iter().filter(|one| one.is_first || one.not_after >= self.read_at || is_issuer(one));
        let has_valid = self.trusted.iter().any(|ca| ca.fault(self.read_at).is_none());
        let is_needed = |ca: &&Lifetime| {
            ca.not_after >= self.read_at || !has_valid || own.clone().any(|own| own.issuer == ca.subject)
        };
        own.clone().chain(self.latest_trusted().filter(is_needed)).collect()
    }

    pub fn warnings(&self) -> impl Iterator<Item = String> {
        self.own.iter().chain(self.latest_trusted()).filter_map(|one| {
            let left = one.not_after - self.read_at;
            let soon = || (left < WARNING_SECONDS).then(|| format!("expires in {} days", left / DAY_SECONDS));
            Some(one.describe(&one.fault(self.read_at).or_else(soon)?))
        })
    }

    /// Fails if `next` has a certificate that is out of date, where these files have a valid one.
    pub fn check_successor(&self, next: &Lifetimes) -> Result<(), ConfigError> {
        let is_valid = |one: &&Lifetime| one.fault(next.read_at).is_none();
        let has_own = self.own.iter().filter(is_valid).any(|own| own.is_first);
        let is_new = |one: &&Lifetime| has_own && self.own.iter().all(|own| own.digest != one.digest);
        let loses_trust = |is_counted: &dyn Fn(&Lifetime) -> bool| {
            let has = |files: &Lifetimes| files.trusted.iter().filter(is_valid).any(is_counted);
            has(self) && !has(next)
        };
        let is_loss = |ca: &&Lifetime| loses_trust(&|_| true) || loses_trust(&|it| it.subject == ca.subject);
        let own =
            next.own.iter().filter(|one| !is_valid(one)).filter(is_new).map(|one| ("tls_cert_file", one));
        let trusted = next.trusted.iter().filter(|ca| !is_valid(ca)).filter(is_loss);
        let Some((key, worse)) = own.chain(trusted.map(|ca| ("tls_ca_file", ca))).next() else {
            return Ok(());
        };
        let message = worse.describe(&worse.fault(next.read_at).expect("it is not valid"));
        Err(ConfigError { key: key.to_owned(), message })
    }

    /// The CAs, without those that the file also has in a renewed form.
    fn latest_trusted(&self) -> impl Iterator<Item = &Lifetime> {
        self.trusted.iter().filter(|ca| {
            !self.trusted.iter().any(|other| other.subject == ca.subject && other.not_after > ca.not_after)
        })
    }
}

impl Lifetime {
    fn all(file: &Path, certificates: &[CertificateDer<'_>]) -> impl Iterator<Item = Lifetime> {
        certificates.iter().enumerate().filter_map(|(index, der)| {
            let (_, parsed) = X509Certificate::from_der(der).ok()?;
            Some(Lifetime {
                file: file.to_owned(),
                is_first: index == 0,
                digest: sha256(der),
                subject: text_of(parsed.subject()),
                issuer: text_of(parsed.issuer()),
                not_before: parsed.validity().not_before.timestamp(),
                not_after: parsed.validity().not_after.timestamp(),
            })
        })
    }

    /// Why it is not valid at this time, if it is not.
    fn fault(&self, now: i64) -> Option<String> {
        let date = |seconds: i64| {
            humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(seconds.max(0) as u64))
        };
        if now > self.not_after {
            return Some(format!("expired on {}: renew it", date(self.not_after)));
        }
        (now < self.not_before)
            .then(|| format!("is not valid before {}: check the clock", date(self.not_before)))
    }

    fn describe(&self, fact: &str) -> String {
        format!("{}: the certificate {:?} {fact}", self.file.display(), self.subject)
    }
}
