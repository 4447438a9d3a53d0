//! Certificates as clients and servers have them, right and wrong.

use rcgen::string::Ia5String;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    IsCa, KeyPair, KeyUsagePurpose, PublicKeyData, SanType, date_time_ymd,
};
use std::path::Path;

pub struct Certificates {
    /// Of ann's key, as nats-server pins it.
    pub client_pin: String,
}

type Issuer = CertifiedIssuer<'static, KeyPair>;

/// Whose a certificate is, and what else it is called.
struct Subject {
    name: &'static str,
    common_name: &'static str,
    organization: Option<&'static str>,
    alternatives: Vec<SanType>,
    year: i32,
}

impl Certificates {
    /// Writes NAME.pem and NAME.key for each.
    pub fn write(folder: &Path) -> Certificates {
        let (ca, other) = (issuer("ca", folder), issuer("other-ca", folder));
        write_server(folder, "server", &ca);
        write_server(folder, "next", &ca);
        let mail = || SanType::Rfc822Name(Ia5String::try_from("ann@example.org").expect("ASCII"));
        let subject = |name, common_name, organization, alternatives, year| Subject {
            name,
            common_name,
            organization,
            alternatives,
            year,
        };
        let client_pin = write_client(folder, subject("ann", "ann", None, vec![mail()], 4000), &ca);
        write_client(folder, subject("bob", "bob", Some("Example"), Vec::new(), 4000), &ca);
        write_client(folder, subject("eve", "eve", None, vec![mail()], 4000), &other);
        write_client(folder, subject("old", "ann", None, vec![mail()], 2020), &ca);
        write_client(folder, subject("nobody", "nobody", None, Vec::new(), 4000), &ca);
        Certificates { client_pin }
    }
}

fn issuer(name: &str, folder: &Path) -> Issuer {
    let mut params = CertificateParams::default();
    params.distinguished_name = named(name, None);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let issuer = Issuer::self_signed(params, KeyPair::generate().expect("a key")).expect("a certificate");
    std::fs::write(folder.join(format!("{name}.pem")), issuer.pem()).expect("writes");
    issuer
}

fn named(common_name: &str, organization: Option<&str>) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    if let Some(organization) = organization {
        name.push(DnType::OrganizationName, organization);
    }
    name.push(DnType::CommonName, common_name);
    name
}

pub fn write_server(folder: &Path, name: &str, issuer: &Issuer) {
    let hosts = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
    let mut params = CertificateParams::new(hosts).expect("names");
    params.distinguished_name = named(name, None);
    params.not_after = date_time_ymd(2500, 1, 1);
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    sign(folder, name, params, issuer);
}

/// Returns the digest of its key.
fn write_client(folder: &Path, subject: Subject, issuer: &Issuer) -> String {
    let mut params = CertificateParams::default();
    params.distinguished_name = named(subject.common_name, subject.organization);
    params.subject_alt_names = subject.alternatives;
    params.not_after = date_time_ymd(subject.year, 1, 1);
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    sign(folder, subject.name, params, issuer)
}

fn sign(folder: &Path, name: &str, mut params: CertificateParams, issuer: &Issuer) -> String {
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    let key = KeyPair::generate().expect("a key");
    let certificate = params.signed_by(&key, issuer).expect("a certificate");
    std::fs::write(folder.join(format!("{name}.pem")), certificate.pem()).expect("writes");
    std::fs::write(folder.join(format!("{name}.key")), key.serialize_pem()).expect("writes");
    let digest = ringbolt_server::io::tls::sha256(&key.subject_public_key_info());
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}
