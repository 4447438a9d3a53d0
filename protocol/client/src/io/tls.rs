//! TLS configuration, and records over a non-blocking socket.

use super::socket::Socket;
use crate::error::{Error, Result};
use crate::options::ConnectOptions;
use ringbolt_protocol::text_file;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore};
use std::fmt::Display;
use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;
use std::sync::{Arc, LazyLock};

static SYSTEM_ROOTS: LazyLock<Arc<RootCertStore>> = LazyLock::new(|| {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    Arc::new(roots)
});

pub struct Tls(Box<ClientConnection>);

impl Tls {
    pub fn new(host: &str, options: &ConnectOptions) -> Result<Tls> {
        let mut roots = RootCertStore::empty();
        for path in &options.root_certificates {
            for certificate in read_pem::<CertificateDer<'_>>(path, "certificate")? {
                roots.add(certificate).map_err(|error| invalid(path.display(), error))?;
            }
        }
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .expect("the provider supports TLS 1.3")
            .with_root_certificates(if roots.is_empty() { SYSTEM_ROOTS.clone() } else { roots.into() });
        let mut config = match &options.client_certificate {
            Some((chain, key)) => {
                let secret = read_pem::<PrivateKeyDer<'_>>(key, "private key")?.remove(0);
                let config = builder.with_client_auth_cert(read_pem(chain, "certificate")?, secret);
                config.map_err(|error| invalid(key.display(), error))?
            }
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![b"ringbolt/1".to_vec()];
        let host = options.tls_server_name.as_deref().unwrap_or(host);
        let name = ServerName::try_from(host.to_owned()).map_err(|error| invalid(host, error))?;
        let connection = ClientConnection::new(config.into(), name).map_err(|error| invalid(host, error))?;
        Ok(Tls(Box::new(connection)))
    }

    pub fn read(&mut self, socket: &mut Socket, into: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.0.reader().read(into) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                // Frames have lengths, so a missing close_notify hides no truncation.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(0),
                result => return result,
            }
            self.0.read_tls(socket)?;
            self.0.process_new_packets().map_err(|error| io::Error::other(format!("TLS: {error}")))?;
        }
    }

    /// Takes more only when the earlier records are written. With no bytes, it just writes those.
    pub fn write(&mut self, socket: &mut Socket, from: &[u8]) -> io::Result<usize> {
        while self.0.wants_write() {
            self.0.write_tls(socket)?;
        }
        self.0.writer().write(from)
    }

    pub fn wants_write(&self) -> bool {
        self.0.wants_write()
    }
}

fn read_pem<T: PemObject>(path: &Path, what: &str) -> Result<Vec<T>> {
    let bytes = std::fs::read(path).map_err(|error| invalid(path.display(), error))?;
    let pem = text_file::pem(&bytes).map_err(|error| invalid(path.display(), error))?;
    match T::pem_slice_iter(&pem).collect::<Result<Vec<T>, _>>() {
        Ok(items) if items.is_empty() => Err(invalid(path.display(), format_args!("no PEM {what} found"))),
        items => items.map_err(|error| invalid(path.display(), error)),
    }
}

fn invalid(what: impl Display, error: impl Display) -> Error {
    Error::Invalid(format!("{what}: {error}"))
}
