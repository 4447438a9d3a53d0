//! async-nats: who comes in, and what the others see.

use async_nats::{ConnectErrorKind, ConnectOptions};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use std::path::Path;

/// A line for each client. `first`: they begin with the handshake.
pub fn seen(port: &str, folder: &Path, first: bool) -> String {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let certificate =
        |name| CertificateDer::from_pem_file(folder.join(format!("{name}.pem"))).expect("a file");
    let owners = ["", "ann", "bob", "eve", "old", "nobody"].map(|own| (own, "ca", "127.0.0.1"));
    // The same host by a name that its certificate does not have.
    let others = [("ann", "other-ca", "127.0.0.1"), ("ann", "ca", "[::ffff:7f00:1]")];
    let line = |(own, ca, host): (&'static str, &'static str, &str)| {
        let mut roots = RootCertStore::empty();
        roots.add(certificate(ca)).expect("one to trust");
        let config = ClientConfig::builder_with_provider(default_provider().into())
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_root_certificates(roots);
        let config = match PrivateKeyDer::from_pem_file(folder.join(format!("{own}.key"))) {
            Ok(key) => config.with_client_auth_cert(vec![certificate(own)], key).expect("they match"),
            Err(_) => config.with_no_client_auth(),
        };
        let options = ConnectOptions::new().require_tls(true).tls_client_config(config);
        let options = if first { options.tls_first() } else { options };
        let outcome = match runtime.block_on(options.connect(format!("tls://{host}:{port}"))) {
            Ok(_) => "in".to_owned(),
            Err(error) if error.kind() == ConnectErrorKind::AuthorizationViolation => error.to_string(),
            Err(error) if error.to_string().contains("invalid peer certificate") => error.to_string(),
            // Whether it reads the alert before it writes is chance: clients.py compares those.
            Err(_) => "out".to_owned(),
        };
        format!("async-nats {own:?} {ca} {host}: {outcome}\n")
    };
    owners.into_iter().chain(others).map(line).collect()
}
