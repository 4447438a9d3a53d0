//! Whom the generator trusts, and who it is.

use crate::files::read_file;
use crate::interrupts::{self, Guard};
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use ringbolt_protocol::text_file::pem;
use rustls::client::Resumption;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore};
use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;
use tempfile::{NamedTempFile, TempPath};

#[derive(Clone, Debug)]
pub struct Tls {
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
    /// A NATS client begins with the handshake, and reads `INFO` after it.
    pub first: bool,
    /// For the servers that the generator starts.
    pub certificate: Option<Arc<OwnCertificate>>,
}

/// A certificate for localhost that has signed itself, and its key, in one file that is removed with this.
#[derive(Debug)]
pub struct OwnCertificate {
    pub path: TempPath,
    _guard: Guard,
}

impl Tls {
    /// Without `ca`, it trusts the system's CAs, or those that `SSL_CERT_FILE` and `SSL_CERT_DIR` name.
    /// `own`: a certificate and its key. Every handshake is a full one.
    pub fn new(name: &str, ca: Option<&Path>, own: Option<(&Path, &Path)>) -> Result<Tls, String> {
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
    pub fn for_own_server() -> Result<Tls, String> {
        let made = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).and_then(|key| {
            Ok(CertificateParams::new(["localhost".to_owned()])?.self_signed(&key)?.pem()
                + &key.serialize_pem())
        });
        let path = NamedTempFile::new().map_err(wrong(&std::env::temp_dir()))?.into_temp_path();
        std::fs::write(&path, made.map_err(wrong(&path))?).map_err(wrong(&path))?;
        let (tls, same) = (Tls::new("localhost", Some(&path), Some((&path, &path)))?, path.to_path_buf());
        let _guard = interrupts::guard(move || drop(std::fs::remove_file(same)));
        Ok(Tls { certificate: Some(Arc::new(OwnCertificate { path, _guard })), ..tls })
    }

    pub(super) fn connect(&self) -> ClientConnection {
        let mut connection = ClientConnection::new(Arc::clone(&self.config), self.name.clone())
            .expect("the settings were checked");
        connection.set_buffer_limit(None);
        connection
    }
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
