//! Checks the `Host` header against DNS rebinding, where a web page points its own name at this server to
//! read the responses.

use std::net::IpAddr;

/// The names accepted in addition to `localhost` and IP addresses.
#[derive(Clone, Debug, Default)]
pub struct Hosts {
    names: Vec<String>,
    /// The machine's host name, which an attacker does not control.
    own: Option<String>,
}

pub(super) fn host_name() -> Option<String> {
    let own = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    Some(own.trim().to_owned()).filter(|name| !name.is_empty() && name != "(none)")
}

impl Hosts {
    pub fn new(configured: &[String]) -> Hosts {
        Hosts { names: configured.to_vec(), own: host_name() }
    }

    /// The first configured name that is not a pattern.
    pub fn configured_name(&self) -> Option<&String> {
        self.names.iter().find(|name| !name.starts_with('*'))
    }

    /// Whether a `Host` header names this server. IP addresses always do, since they cannot be rebound.
    ///
    /// Service names of Kubernetes and Compose are admitted if other hosts can reach the listener. Only the
    /// local network can spoof such a name, and it can already connect by address.
    pub fn admit(&self, host: &[u8], is_exposed: bool) -> bool {
        let Ok(host) = std::str::from_utf8(host) else { return false };
        let name = without_port(host.trim());
        let name = name.strip_suffix('.').unwrap_or(name);
        let under_localhost =
            name.rsplit('.').next().is_some_and(|last| last.eq_ignore_ascii_case("localhost"));
        under_localhost
            || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || self.names.iter().chain(&self.own).any(|pattern| matches(pattern, name))
            || is_exposed && is_service_name(name)
    }
}

/// `pattern` is a name, `*.suffix` or `*`.
fn matches(pattern: &str, name: &str) -> bool {
    let (pattern, name) = (pattern.to_ascii_lowercase(), name.to_ascii_lowercase());
    pattern.strip_prefix('*').map_or(pattern == name, |suffix| name.ends_with(suffix))
}

/// Names that cannot be registered in public DNS. `SERVICE.NAMESPACE` can: `dev` is a top-level domain.
fn is_service_name(name: &str) -> bool {
    let is_label =
        !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    is_label || matches("*.svc", name) || matches("*.svc.cluster.local", name)
}

pub(super) fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if !port.contains(']') && !name.is_empty() => name,
        _ => host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_localhost_and_configured_names_are_this_server() {
        let hosts = Hosts { names: vec!["metrics.example.org".to_owned()], own: None };
        for host in [
            "localhost",
            "LocalHost:9090",
            "app.localhost:9090",
            "127.0.0.1",
            "127.0.0.1:9090",
            "10.1.2.3:9090",
            "[::1]",
            "[::1]:9090",
            "metrics.example.org",
            "Metrics.Example.org.:9090",
        ] {
            assert!(hosts.admit(host.as_bytes(), false), "{host}");
        }
        for host in [
            "",
            ":9090",
            "evil.example",
            "evil.example:9090",
            "localhost.evil.example",
            "127.0.0.1.evil.example",
            "metrics.example.org.evil.example",
            "x.metrics.example.org",
            "127.0.0.1@evil.example",
        ] {
            assert!(!hosts.admit(host.as_bytes(), true), "{host}");
        }
        assert!(!hosts.admit(b"\xff", true));
        assert!(Hosts { names: vec!["*".to_owned()], own: None }.admit(b"any.example", false));
    }

    #[test]
    fn service_names_are_admitted_unless_the_listener_is_on_loopback() {
        let hosts = Hosts::default();
        for host in ["nats:8222", "nats.dev.svc", "nats-0.nats.dev.svc.cluster.local.:8222"] {
            assert!(hosts.admit(host.as_bytes(), true) && !hosts.admit(host.as_bytes(), false), "{host}");
        }
        for host in ["nats.dev", "nats.svc.example", "nats.dev.svc.cluster.local.example"] {
            assert!(!hosts.admit(host.as_bytes(), true), "{host}");
        }
    }
}
