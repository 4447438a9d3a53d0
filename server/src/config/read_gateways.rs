//! Reads the settings of gateways.

use super::link_url::LinkUrl;
use super::links::{DialOptions, Links};
use super::parse::Reader;
use super::read_links::default_tls;
use super::sections::Section;
use super::settings::SETTINGS;
use super::{Sources, TlsSettings};
use ringbolt_shard::cluster::{GatewaySettings, RemoteGateway};

const GATEWAY_PORT: u16 = 7222;

impl Reader<'_> {
    /// `tls` is that of the listener. Clusters without their own are dialled with it too.
    pub(super) fn gateways(&mut self, links: &mut Links, tls: Option<&TlsSettings>) {
        let liveness = self.liveness("gateway");
        let is_insecure = self.is_yes("gateway_tls_insecure");
        let common = DialOptions::between_servers(tls.cloned(), default_tls, is_insecure, &liveness);
        let mut remotes = self.sections(Section::GatewayRemote, |own| {
            let tls = own.tls_settings();
            own.remote_gateway(tls, &common)
        });
        let defaults = Sources::defaults();
        let mut keys =
            SETTINGS.iter().map(|setting| setting.key).filter(|key| key.starts_with("gateway_remote_"));
        if keys.any(|key| self.text(key) != defaults.value(key).unwrap_or_default()) {
            remotes.push(self.remote_gateway(default_tls(), &common));
        }
        if links.gateway.is_none() {
            if !remotes.is_empty() {
                self.fail(
                    "gateway",
                    "is needed to connect to other clusters: set a listen address".to_owned(),
                );
            }
            return;
        }
        if links.settings.cluster_name.is_empty() {
            self.fail("cluster_name", "is required with gateways (gateway.name in nats.conf)".to_owned());
        }
        let urls: Vec<LinkUrl> = remotes.iter().flat_map(|(_, dial)| dial.urls.clone()).collect();
        let (access, mut login) = self.server_login("gateway", &urls, tls);
        // With a hash, only this cluster's own entry can have its password. That of another is not for all.
        let own = remotes.iter().filter(|(remote, _)| remote.name == links.settings.cluster_name);
        if self.text("gateway_password") != login.password || login.user != self.text("gateway_user") {
            let mut own = own.flat_map(|(remote, _)| &remote.urls);
            login = own.find(|url| !url.user.is_empty()).cloned().unwrap_or_default();
        }
        // One list can serve all clusters.
        remotes.retain(|(remote, _)| remote.name != links.settings.cluster_name);
        for (index, (remote, _)) in remotes.iter().enumerate() {
            if remotes[..index].iter().any(|(other, _)| other.name == remote.name) {
                let message =
                    format!("cluster '{}' is listed twice: join its URLs in one entry", remote.name);
                self.fail("gateway_remote_name", message);
            }
        }
        let (remotes, dials) = remotes.into_iter().unzip();
        (links.gateways, links.remote_gateways) = (Some(common), dials);
        links.settings.gateways = Some(GatewaySettings {
            advertise: self.advertised("gateway_advertise").unwrap_or_default(),
            tags: self.labels().tags,
            remotes,
            login,
            access,
            rejects_unknown: self.is_yes("gateway_reject_unknown"),
            connect_retries: self.count("gateway_connect_retries", 0, u32::MAX as usize) as u32,
            connect_backoff: self.is_yes("gateway_connect_backoff"),
            liveness,
            ..GatewaySettings::default()
        });
    }

    fn remote_gateway(&mut self, tls: TlsSettings, common: &DialOptions) -> (RemoteGateway, DialOptions) {
        let (name, urls) = (self.word("gateway_remote_name"), self.urls("gateway_remote_urls", GATEWAY_PORT));
        let mut dial = DialOptions { urls, ..common.clone() };
        if self.is_yes("gateway_remote_tls") || tls != default_tls() {
            (dial.tls, dial.requires_tls, dial.is_insecure) = (tls, true, false);
        }
        dial.is_insecure |= self.is_yes("gateway_remote_tls_insecure");
        if name.is_empty() {
            self.fail("gateway_remote_name", "a gateway needs the name of its cluster".to_owned());
        }
        if self.list("gateway_remote_urls").is_empty() {
            self.fail("gateway_remote_urls", "a gateway needs the URL of a server in its cluster".to_owned());
        } else if dial.urls.iter().any(|url| url.is_websocket() || url.is_secure() && !dial.requires_tls) {
            let message = "takes nats:// URLs, or tls:// if gateways have certificates";
            self.fail("gateway_remote_urls", message.to_owned());
        }
        (RemoteGateway { name, urls: dial.urls.iter().map(|link| link.url.clone()).collect() }, dial)
    }
}
