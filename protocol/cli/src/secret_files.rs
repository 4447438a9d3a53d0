//! Reads tokens, certificates and keys, and makes TLS configurations from them.

use crate::failure::{Failure, Result, Status};
use base64::prelude::{BASE64_STANDARD, Engine};
use ringbolt_protocol::text_file::{self, Invalid};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::{ClientConfig, RootCertStore};
use std::path::Path;
use ureq::tls::{Certificate, ClientCert, PemItem, PrivateKey, TlsConfig};

/// For HTTPS. `own` names the client's certificate and its key.
pub fn https_config(ca: Option<&Path>, own: Option<(&Path, &Path)>) -> Result<TlsConfig> {
    let tls = TlsConfig::builder().root_certs(roots(ca)?.into());
    let tls = tls.client_cert(own.map(|(chain, key)| identity(chain, key)).transpose()?);
    Ok(tls.unversioned_rustls_crypto_provider(default_provider().into()).build())
}

/// Like [`https_config`], for other protocols.
pub fn tls_config(ca: Option<&Path>, own: Option<(&Path, &Path)>) -> Result<ClientConfig> {
    let mut trusted = RootCertStore::empty();
    trusted.add_parsable_certificates(roots(ca)?.iter().map(|root| root.der().into()));
    let tls = ClientConfig::builder_with_provider(default_provider().into())
        .with_safe_default_protocol_versions()
        .expect("the provider supports the default versions")
        .with_root_certificates(trusted);
    let Some((chain, file)) = own else { return Ok(tls.with_no_client_auth()) };
    let own = identity(chain, file)?;
    let chain = own.certs().iter().map(|certificate| certificate.der().to_vec().into()).collect();
    let key = own.private_key().der().to_vec().try_into().map_err(|error| bad_file(file, error))?;
    tls.with_client_auth_cert(chain, key).map_err(|error| bad_file(file, error))
}

pub fn token(file: &Path) -> Result<String> {
    read(file, text_file::token)
}

/// Whether a reference has the form `env://VARIABLE` or `data:;base64,CONTENT`, as in the `nats` command.
pub fn is_inline(reference: &str) -> bool {
    reference.starts_with("env://") || reference.starts_with("data:")
}

/// The content of an [inline](is_inline) reference. Errors never quote it.
pub fn inline(reference: &str) -> Result<Option<String>> {
    let content = match reference.strip_prefix("env://") {
        Some(name) => std::env::var(name).map_err(|_| format!("set the variable {name}"))?,
        None if is_inline(reference) => {
            let encoded = reference.split_once(";base64,");
            let bytes = encoded.and_then(|(_, encoded)| BASE64_STANDARD.decode(encoded).ok());
            let text = bytes.and_then(|bytes| text_file::decode(&bytes, Invalid::Refuse).ok());
            text.ok_or_else(|| Status::Usage.because("expected data:;base64, followed by encoded text"))?
        }
        None => return Ok(None),
    };
    Ok(Some(content.trim_end_matches(['\r', '\n']).to_owned()))
}

fn roots(ca: Option<&Path>) -> Result<Vec<Certificate<'static>>> {
    match ca {
        Some(file) => certificates(file),
        None => {
            let system = rustls_native_certs::load_native_certs().certs;
            Ok(system.iter().map(|root| Certificate::from_der(root).to_owned()).collect())
        }
    }
}

fn bad_file(file: &Path, problem: impl std::fmt::Display) -> Failure {
    Status::Usage.because(problem).about(file.display())
}

fn read<T>(file: &Path, parse: fn(&[u8]) -> std::result::Result<T, String>) -> Result<T> {
    parse(&std::fs::read(file).map_err(|error| bad_file(file, error))?).map_err(|error| bad_file(file, error))
}

/// ureq panics on a key that does not match its certificate.
fn identity(chain: &Path, file: &Path) -> Result<ClientCert> {
    let chain = certificates(chain)?;
    let key = PrivateKey::from_pem(&read(file, text_file::pem)?).map_err(|error| bad_file(file, error))?;
    let secret = key.der().to_vec().try_into().map_err(|error| bad_file(file, error))?;
    rustls::sign::CertifiedKey::from_der(vec![chain[0].der().to_vec().into()], secret, &default_provider())
        .map_err(|error| bad_file(file, error))?;
    Ok(ClientCert::new_with_certs(&chain, key))
}

fn certificates(file: &Path) -> Result<Vec<Certificate<'static>>> {
    let mut found = Vec::new();
    for item in ureq::tls::parse_pem(&read(file, text_file::pem)?) {
        if let PemItem::Certificate(certificate) = item.map_err(|error| bad_file(file, error))? {
            found.push(certificate);
        }
    }
    if found.is_empty() { Err(bad_file(file, "no PEM certificate found")) } else { Ok(found) }
}
