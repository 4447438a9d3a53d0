//! TLS where this server is the client.

use std::time::Duration;
use ureq::tls::{Certificate, TlsConfig};

/// It trusts whom the host does, or `SSL_CERT_FILE`, and follows no redirect: one could lead out of TLS.
pub fn https_client(time_max: Duration) -> ureq::Agent {
    let trusted = rustls_native_certs::load_native_certs().certs;
    let roots = trusted.iter().map(|root| Certificate::from_der(root).to_owned());
    let provider = rustls::crypto::aws_lc_rs::default_provider().into();
    let tls =
        TlsConfig::builder().root_certs(roots.into()).unversioned_rustls_crypto_provider(provider).build();
    ureq::Agent::config_builder()
        .tls_config(tls)
        .timeout_global(Some(time_max))
        .max_redirects(0)
        .build()
        .into()
}
