//! Whom the generator trusts, and who it is.

use crate::files::read_file;
use crate::interrupts;
use crate::transport::{Credentials, OwnCertificate, Tls};
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use ringbolt_protocol::text_file::{self, Invalid, pem};
use rustls::client::Resumption;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;
use tempfile::NamedTempFile;

/// Without `ca`, it trusts the system's CAs, or those that `SSL_CERT_FILE` and `SSL_CERT_DIR` name.
/// `own`: a certificate and its key. Every handshake is a full one.
pub fn tls(name: &str, ca: Option<&Path>, own: Option<(&Path, &Path)>) -> Result<Tls, String> {
    let mut roots = RootCertStore::empty();
    match ca {
        Some(ca) => {
            certificates(ca)?.into_iter().try_for_each(|one| roots.add(one)).map_err(wrong(ca))?;
        }
        None => _ = roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs),
    }
    if roots.is_empty() {
        return Err("this system has no CA certificates: name the server's CA with --ca".to_owned());
    }
    let provider = aws_lc_rs::default_provider();
    // The first key takes a tenth of a second, which is no part of any handshake.
    drop(provider.kx_groups[0].start());
    let builder = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .with_root_certificates(roots);
    let mut config = match own {
        Some((certificate, key)) => {
            let private = PrivateKeyDer::from_pem_slice(&read_file(key, pem)?).map_err(wrong(key))?;
            builder.with_client_auth_cert(certificates(certificate)?, private).map_err(wrong(key))?
        }
        None => builder.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    let name = ServerName::try_from(name.to_owned()).map_err(|error| format!("'{name}': {error}"))?;
    Ok(Tls { config: Arc::new(config), name, first: false, certificate: None })
}

/// With a new certificate (ECDSA P-256), for both sides.
pub fn own_tls() -> Result<Tls, String> {
    let made = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).and_then(|key| {
        Ok(CertificateParams::new(["localhost".to_owned()])?.self_signed(&key)?.pem() + &key.serialize_pem())
    });
    let path = NamedTempFile::new().map_err(wrong(&std::env::temp_dir()))?.into_temp_path();
    std::fs::write(&path, made.map_err(wrong(&path))?).map_err(wrong(&path))?;
    let (tls, same) = (tls("localhost", Some(&path), Some((&path, &path)))?, path.to_path_buf());
    let guard = interrupts::guard(move || drop(std::fs::remove_file(same)));
    Ok(Tls { certificate: Some(Arc::new(OwnCertificate { path, guard })), ..tls })
}

/// Reads a `.creds` file, or a file with only an nkey seed.
pub fn credentials(path: &Path) -> Result<Credentials, String> {
    let text = read_file(path, |bytes| text_file::decode(bytes, Invalid::Replace))?;
    let words = |start| text.split_whitespace().filter(move |word| word.starts_with::<&str>(start));
    let key = words("SU").find_map(|seed| nkeys::KeyPair::from_seed(seed).ok());
    let key = key.ok_or_else(|| format!("{}: the file has no user nkey seed (SU...)", path.display()))?;
    let jwt = words("eyJ").next().unwrap_or_default().to_owned();
    if !jwt.is_ascii() {
        return Err(format!("{}: the JWT is damaged: copy the file again", path.display()));
    }
    Ok(Credentials { jwt, key: Some(key), ..Credentials::default() })
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let all: Vec<_> = CertificateDer::pem_slice_iter(&read_file(path, pem)?)
        .collect::<Result<_, _>>()
        .map_err(wrong(path))?;
    if all.is_empty() { Err(wrong(path)("the file contains no PEM certificate")) } else { Ok(all) }
}

fn wrong<E: Display>(path: &Path) -> impl FnOnce(E) -> String {
    move |error| format!("{}: {error}", path.display())
}
