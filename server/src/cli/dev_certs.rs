//! `ringbolt-server dev-certs`: certificates to try TLS with.

use super::words::{EXIT_HOST, complain, say};
use crate::io::files::{create, named};
use clap::{Arg, ArgMatches, Command};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, date_time_ymd,
};
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const LIFE: Duration = Duration::from_secs(365 * 24 * 3600);
const NAMES: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

const HELP: &str = "\
Writes ca.pem, server.pem, server-key.pem, client.pem and client-key.pem, valid for localhost for one year. \
The CA's private key is discarded. Use these certificates only for local testing.";

pub fn command() -> Command {
    Command::new("dev-certs")
        .about("Create CA, server and client certificates for testing")
        .after_help(HELP)
        .arg(Arg::new("directory").value_name("DIR").required(true).help("Output directory"))
}

pub fn main(matches: &ArgMatches) -> ExitCode {
    let directory = Path::new(matches.get_one::<String>("directory").expect("clap requires it"));
    let written = files().map_err(|error| error.to_string()).and_then(|files| {
        std::fs::create_dir_all(directory).map_err(|error| format!("{}: {error}", directory.display()))?;
        files.iter().try_for_each(|(name, text)| {
            let path = directory.join(name);
            create(&path, text).map_err(named(&path))
        })
    });
    if let Err(error) = written {
        complain(error);
        return ExitCode::from(EXIT_HOST);
    }
    let shown = |name: &str| directory.join(name).display().to_string();
    let (ca, server, key) = (shown("ca.pem"), shown("server.pem"), shown("server-key.pem"));
    say(&format!(
        "ringbolt-server --tls-cert-file {server} --tls-key-file {key}\n\
         Clients must trust {ca}. To require client certificates, add --tls-verify yes --tls-ca-file {ca}\n"
    ))
}

fn files() -> Result<Vec<(&'static str, String)>, rcgen::Error> {
    let mut ca = params("ringbolt development CA", &[])?;
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let ca = CertifiedIssuer::self_signed(ca, KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?)?;
    let mut files = vec![("ca.pem", ca.pem())];
    for (name, certificate, key_name, purpose) in [
        ("localhost", "server.pem", "server-key.pem", ExtendedKeyUsagePurpose::ServerAuth),
        ("client", "client.pem", "client-key.pem", ExtendedKeyUsagePurpose::ClientAuth),
    ] {
        let mut params = params(name, &NAMES)?;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        // A cluster node presents its server certificate when it dials a route.
        params.extended_key_usages = vec![purpose, ExtendedKeyUsagePurpose::ClientAuth];
        params.extended_key_usages.dedup();
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        files.push((certificate, params.signed_by(&key, &ca)?.pem()));
        files.push((key_name, key.serialize_pem()));
    }
    Ok(files)
}

fn params(name: &str, hosts: &[&str]) -> Result<CertificateParams, rcgen::Error> {
    let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name.push(DnType::CommonName, name);
    let now = date_time_ymd(1970, 1, 1) + SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    // Allow for clock skew.
    params.not_before = now - Duration::from_secs(3600);
    params.not_after = now + LIFE;
    Ok(params)
}
