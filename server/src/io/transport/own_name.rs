//! Chooses what a TLS listener announces, so that those who follow the announcement can verify it.
//!
//! Whoever is sent to an IP address expects that address in the certificate, or else the name that it was
//! configured with. That works if the nodes share a certificate, and never if each has one for its own name.
//! A node of the second kind therefore announces its name. It recognises that name without DNS, which may be
//! down at a start, and which gives another address behind NAT.

use super::hosts::host_name;
use super::tls::TlsAcceptors;
use crate::config::{Config, Listener};
use ringbolt_shard::cluster::Endpoint;
use std::net::IpAddr;

/// What this node is called, as opposed to its cluster.
pub struct OwnName {
    /// Whole names, or their first labels.
    known: Vec<String>,
}

impl OwnName {
    pub fn new(config: &Config, acceptors: &TlsAcceptors) -> OwnName {
        let of_host = host_name().map(|name| first_label(&name).to_owned());
        // The nodes do not share a certificate that fails to cover one of them.
        let of_routes = acceptors.tls_config(Listener::Cluster).and_then(|tls| {
            let verified = config.links.routes.iter().filter(|routes| !routes.is_insecure);
            let mut hosts = verified.flat_map(|routes| &routes.urls).map(|link| &link.url.endpoint.host);
            let [only] = <[String; 1]>::try_from(tls.host_names()).ok()?;
            hosts.any(|host| host.parse::<IpAddr>().is_err() && !tls.covers(host)).then_some(only)
        });
        OwnName { known: [config.server_name.clone()].into_iter().chain(of_host).chain(of_routes).collect() }
    }

    /// The endpoints to announce for a listener at `all`, whose certificate has these host `names`.
    pub fn verifiable(
        &self,
        all: Vec<Endpoint>,
        names: &[String],
        covers: impl Fn(&str) -> bool,
    ) -> Vec<Endpoint> {
        if names.is_empty() || all.iter().any(|endpoint| covers(&endpoint.host)) {
            return all.into_iter().filter(|endpoint| covers(&endpoint.host)).collect();
        }
        match self.among(names).zip(all.first()) {
            Some((host, first)) => vec![Endpoint { host: host.clone(), port: first.port }],
            None => all,
        }
    }

    /// A short name may not resolve for the clients that use one of the other names.
    fn among<'a>(&self, names: &'a [String]) -> Option<&'a String> {
        let is_own = |name: &&String| {
            let is_known = |text: &str| self.known.iter().any(|known| known.eq_ignore_ascii_case(text));
            let label = first_label(name);
            !["*", "localhost"].contains(&label) && (is_known(name) || is_known(label))
        };
        let mut own = names.iter().filter(is_own);
        let qualified = own.clone().find(|name| name.contains('.'));
        qualified.or_else(|| own.next().filter(|_| names.iter().all(|name| is_own(&name))))
    }
}

fn first_label(name: &str) -> &str {
    name.split_once('.').map_or(name, |(label, _)| label)
}

#[cfg(test)]
mod tests {
    use super::{Endpoint, OwnName};

    #[test]
    fn addresses_are_announced_only_if_a_certificate_can_be_verified_there() {
        let own = OwnName { known: vec!["bus-1".to_owned(), "localhost".to_owned()] };
        let both = "192.0.2.1 192.0.2.2";
        for (names, covered, announced) in [
            ("bus-1.example.org", "192.0.2.2", "192.0.2.2"),
            ("bus-1.example.org", "", "bus-1.example.org"),
            ("bus.example.org bus-1 BUS-1.example.org", "", "BUS-1.example.org"),
            ("bus-1", "", "bus-1"),
            ("bus.example.org bus-1", "", both),
            ("bus.example.org", "", both),
            ("*.example.org", "", both),
            ("localhost", "", both),
            ("", "", ""),
        ] {
            let all = both.split(' ').map(|host| Endpoint { host: host.to_owned(), port: 1 }).collect();
            let list: Vec<String> = names.split_whitespace().map(str::to_owned).collect();
            let hosts = own.verifiable(all, &list, |host| host == covered).into_iter().map(|it| it.host);
            assert_eq!(hosts.collect::<Vec<_>>().join(" "), announced, "{names}");
        }
    }
}
