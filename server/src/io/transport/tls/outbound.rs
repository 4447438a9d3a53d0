//! The HTTPS client for resolvers and OIDC providers.

use std::net::IpAddr;
use std::time::Duration;
use ureq::tls::{Certificate, TlsConfig};

/// Left alone, ureq applies any proxy variable, `HTTP_PROXY` included, to any URL.
const PROXY_VARIABLES: [&str; 4] = ["HTTPS_PROXY", "https_proxy", "ALL_PROXY", "all_proxy"];

/// A client for the host of `url`. It trusts the system's CAs or `SSL_CERT_FILE`, and follows no redirect,
/// because one could lead to plain HTTP.
pub fn https_client(url: &str, time_max: Duration) -> ureq::Agent {
    let trusted = rustls_native_certs::load_native_certs().certs;
    let roots = trusted.iter().map(|root| Certificate::from_der(root).to_owned());
    let provider = rustls::crypto::aws_lc_rs::default_provider().into();
    let tls =
        TlsConfig::builder().root_certs(roots.into()).unversioned_rustls_crypto_provider(provider).build();
    let is_set = |name: &&str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    let proxy =
        ureq::Proxy::try_from_env().filter(|_| may_use_proxy(url) && PROXY_VARIABLES.iter().any(is_set));
    ureq::Agent::config_builder()
        .tls_config(tls)
        .timeout_global(Some(time_max))
        .max_redirects(0)
        .proxy(proxy)
        .build()
        .into()
}

/// Plain HTTP and loopback hosts are always reached directly.
fn may_use_proxy(url: &str) -> bool {
    let Ok(url) = url.parse::<ureq::http::Uri>() else { return false };
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_local =
        host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    url.scheme_str() == Some("https") && !is_local
}

#[cfg(test)]
mod tests {
    use super::may_use_proxy;

    #[test]
    fn only_https_to_other_hosts_uses_a_proxy() {
        assert!(may_use_proxy("https://example.org/keys"));
        for url in ["http://example.org/", "https://localhost:1/", "https://127.0.0.1/", "https://[::1]:1/"] {
            assert!(!may_use_proxy(url), "{url}");
        }
    }
}
