//! Reads the settings of route discovery.

use super::link_url::LinkUrl;
use super::links::{Discovery, Multicast};
use super::parse::Reader;
use super::security::AdminToken;
use aws_lc_rs::hmac;
use std::net::{SocketAddr, SocketAddrV4};

impl Reader<'_> {
    pub(super) fn discovery(&mut self, listener: Option<SocketAddr>, names: &[LinkUrl]) -> Discovery {
        if names
            .iter()
            .any(|name| !(name.scheme.is_empty() && name.url.user.is_empty() && name.path.is_empty()))
        {
            self.fail(
                "cluster_dns",
                "takes HOST[:PORT]: put credentials in cluster_user and cluster_password".to_owned(),
            );
        }
        let names = names.iter().map(|name| name.url.endpoint.clone()).collect();
        let discovery = Discovery { names, multicast: self.multicast() };
        if discovery.is_enabled() && listener.is_none() {
            self.fail("cluster", "discovery needs a route listener: set its address".to_owned());
        }
        discovery
    }

    fn multicast(&mut self) -> Option<Multicast> {
        let (group_key, file_key) = ("cluster_multicast_group", "cluster_multicast_key_file");
        let text = self.text(group_key);
        let group =
            text.parse().ok().filter(|group: &SocketAddrV4| group.ip().is_multicast() && group.port() != 0);
        if group.is_none() {
            self.fail(
                group_key,
                format!("'{text}' is not valid: write an IPv4 multicast address and a port"),
            );
        }
        let file = match (self.is_yes("cluster_multicast"), self.path(file_key)) {
            (true, Some(file)) => Ok(file),
            (true, None) => {
                Err("is required with cluster_multicast: create it with `ringbolt-server keys new \
                                 token FILE` and copy it to all nodes")
            }
            (false, Some(_)) => Err("has no effect: set cluster_multicast to yes"),
            (false, None) => return None,
        };
        let secret = file.map_err(str::to_owned).and_then(|file| AdminToken::read(&file));
        let secret = secret.map_err(|error| self.fail(file_key, error)).ok()?;
        Some(Multicast { group: group?, key: hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()) })
    }
}
