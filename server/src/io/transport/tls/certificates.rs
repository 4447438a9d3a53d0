//! Extracts names, fingerprints and expiry from X.509 certificates.

use ringbolt_shard::auth::tls::{CertificateNames, PeerCertificate, Subject};
use rustls::SupportedCipherSuite;
use rustls::crypto::aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256;
use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer;
use x509_parser::revocation_list::CertificateRevocationList;
use x509_parser::x509::X509Name;

/// The short names of distinguished name attributes.
const ATTRIBUTES: [(&str, &str); 11] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.5", "SERIALNUMBER"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("2.5.4.17", "POSTALCODE"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

pub fn sha256(bytes: &[u8]) -> [u8; 32] {
    let SupportedCipherSuite::Tls13(suite) = TLS13_AES_128_GCM_SHA256 else {
        unreachable!("this is a TLS 1.3 suite")
    };
    let mut digest = [0; 32];
    digest.copy_from_slice(suite.common.hash_provider.hash(bytes).as_ref());
    digest
}

pub fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The SHA-256 digests used for pinning and revocation.
#[derive(Debug)]
pub struct Fingerprint {
    pub key: [u8; 32],
    /// The digest of issuer and serial number, for each certificate in the chain.
    pub serials: Vec<[u8; 32]>,
}

pub fn fingerprint(chain: &[CertificateDer<'_>]) -> Option<Fingerprint> {
    let (_, own) = X509Certificate::from_der(chain.first()?).ok()?;
    let all = chain.iter().flat_map(|one| X509Certificate::from_der(one));
    let serials = all.map(|(_, one)| serial_id(one.issuer(), one.raw_serial())).collect();
    Some(Fingerprint { key: sha256(own.public_key().raw), serials })
}

/// The entries of a CRL, in the form of [`Fingerprint::serials`].
pub fn revoked(list: &[u8]) -> Option<Vec<[u8; 32]>> {
    let (_, list) = CertificateRevocationList::from_der(list).ok()?;
    Some(list.iter_revoked_certificates().map(|one| serial_id(list.issuer(), one.raw_serial())).collect())
}

fn serial_id(issuer: &X509Name<'_>, serial: &[u8]) -> [u8; 32] {
    sha256(&[issuer.as_raw(), serial].concat())
}

/// The expiry in Unix seconds.
pub fn not_after(certificate: &CertificateDer<'_>) -> Option<i64> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    Some(certificate.validity().not_after.timestamp())
}

pub fn describe(certificate: &CertificateDer<'_>) -> Option<PeerCertificate> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    Some(PeerCertificate {
        subject: text_of(parsed.subject()),
        spki_sha256: hexadecimal(&sha256(parsed.public_key().raw)),
        cert_sha256: hexadecimal(&sha256(certificate)),
    })
}

/// The names that can map a certificate to a user.
pub fn names(certificate: &CertificateDer<'_>) -> CertificateNames {
    let Ok((_, certificate)) = X509Certificate::from_der(certificate) else {
        return CertificateNames::default();
    };
    let extension = certificate.subject_alternative_name().ok().flatten();
    let alternatives =
        extension.map(|extension| extension.value.general_names.as_slice()).unwrap_or_default();
    let pick = |kind: fn(&GeneralName<'_>) -> Option<String>| alternatives.iter().filter_map(kind);
    let mails =
        pick(|name| if let GeneralName::RFC822Name(name) = name { Some((*name).to_owned()) } else { None });
    let hosts =
        pick(|name| if let GeneralName::DNSName(name) = name { Some((*name).to_owned()) } else { None });
    let uris = pick(|name| if let GeneralName::URI(name) = name { Some((*name).to_owned()) } else { None });
    CertificateNames {
        alternatives: mails.chain(hosts).chain(uris).collect(),
        subject: subject_of(certificate.subject()).filter(|subject| !subject.is_empty()),
    }
}

/// The DNS names that a certificate is for.
pub fn host_names(certificate: &CertificateDer<'_>) -> Vec<String> {
    let parsed = webpki::EndEntityCert::try_from(certificate);
    parsed.map(|parsed| parsed.valid_dns_names().map(str::to_owned).collect()).unwrap_or_default()
}

/// Why a certificate is not that of a node, if it is not. `others` are the names of other roles.
pub fn lack_as_node(certificate: &CertificateDer<'_>, others: &[String]) -> Option<String> {
    if let Some(name) = names(certificate).alternatives.iter().find(|name| others.contains(name)) {
        return Some(format!("admin_readers or admin_operators lists its name {name}"));
    }
    let serves = X509Certificate::from_der(certificate).is_ok_and(|(_, own)| {
        let usage = own.extended_key_usage();
        usage.is_ok_and(|usage| usage.is_none_or(|usage| usage.value.any || usage.value.server_auth))
    });
    (!serves).then(|| "it lacks the usage serverAuth".to_owned())
}

/// The subject, most specific part first. `None` if an attribute has no short name.
fn subject_of(name: &X509Name<'_>) -> Option<Subject> {
    let mut subject = Subject::new();
    for set in name.iter_rdn() {
        let mut attributes = Vec::new();
        for attribute in set.iter() {
            let kind = attribute.attr_type().to_id_string();
            let (_, short) = ATTRIBUTES.iter().find(|(id, _)| *id == kind)?;
            attributes.push(((*short).to_owned(), attribute.as_str().ok()?.to_owned()));
        }
        subject.insert(0, attributes);
    }
    Some(subject)
}

/// Formats a name as Go does.
pub fn text_of(name: &X509Name<'_>) -> String {
    let mut sets = Vec::new();
    for set in name.iter_rdn() {
        let attributes = set.iter().map(|attribute| {
            let kind = attribute.attr_type().to_id_string();
            let short = ATTRIBUTES.iter().find(|(id, _)| *id == kind).map(|(_, short)| *short);
            match (short, attribute.as_str()) {
                (Some(short), Ok(value)) => format!("{short}={}", escaped(value)),
                _ => format!("{kind}=#{}", hexadecimal(attribute.as_slice())),
            }
        });
        sets.insert(0, attributes.collect::<Vec<_>>().join("+"));
    }
    sets.join(",")
}

fn escaped(value: &str) -> String {
    let mut text = String::with_capacity(value.len());
    for (index, character) in value.char_indices() {
        let at_edge = index == 0 || index + character.len_utf8() == value.len();
        let is_special = matches!(character, ',' | '+' | '"' | '\\' | '<' | '>' | ';')
            || character == '#' && index == 0
            || character == ' ' && at_edge;
        if is_special {
            text.push('\\');
        }
        text.push(character);
    }
    text
}
