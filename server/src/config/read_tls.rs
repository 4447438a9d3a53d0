//! Reads the TLS settings.

use super::exposure::login_lines;
use super::link_url::LinkUrl;
use super::parse::Reader;
use super::sections::Section;
use super::{ClientCertificates, Config, HandshakeFirst, Listener, TlsSettings, TlsVersion};
use crate::auth::trust::Trust;
use ringbolt_shard::auth::{Access, ConnectionType, Transports};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The time that nats-server waits for a handshake with `auto`.
const AUTO_NANOS: u64 = 50_000_000;
/// The ALPN protocol. h2 is never offered, because a browser would choose it.
const HTTP: &str = "http/1.1";
const NATIVE: &str = "ringbolt/1";

impl Config {
    /// Sets the users that may connect. If the TLS settings map certificates, those identify the users.
    pub fn admit(&mut self, access: Access, trust: Trust) {
        let maps =
            |listener| self.tls.get(&listener).is_some_and(|tls| tls.clients == ClientCertificates::Mapped);
        (self.access, self.trust) = (access, trust);
        self.trust.has_peers = self.links.is_enabled;
        self.trust.has_routes = self.links.cluster.is_some();
        self.trust.remote_accounts =
            self.links.settings.leaf_remotes.iter().map(|remote| remote.account.clone()).collect();
        (self.access.is_audited, self.access.auth_plaintext) =
            (self.security.audit.is_some(), self.security.auth_plaintext);
        self.access.secures_all_dialects = !self.file.is_of_nats;
        self.access.nats_headers = self.security.nats_headers;
        self.access.span_percent = self.security.otlp.as_ref().map_or(0, |otlp| otlp.percent);
        self.access.by_certificate = Transports {
            websocket: maps(Listener::WebSocket),
            plain: maps(Listener::Nats) || maps(Listener::Native),
            mqtt: maps(Listener::Mqtt),
            mqtt_websocket: maps(Listener::Mqtt),
        };
        self.access.refuses_mqtt_websocket = self.refuses_mqtt_websocket();
        self.add_implicit_system_account();
        self.reserve_certificate_users_for_leaves();
    }

    /// The WebSocket listener must not be a way around a certificate that names an MQTT client's user, or is
    /// its only proof.
    fn refuses_mqtt_websocket(&self) -> bool {
        let needs_certificate =
            self.access.by_certificate.mqtt || !self.access.asks_everyone(ConnectionType::MQTT_WEBSOCKET);
        needs_certificate && self.websocket_verifies_like(Listener::Mqtt) == Some(false)
    }

    /// Whether the WebSocket listener requires the same client certificates. `None` if `listener` needs none.
    pub(super) fn websocket_verifies_like(&self, listener: Listener) -> Option<bool> {
        let [own, websocket] = [listener, Listener::WebSocket].map(|listener| {
            self.tls
                .get(&listener)
                .filter(|tls| tls.clients.are_required())
                .map(|tls| (&tls.ca_file, &tls.crl_file, &tls.pinned_keys))
        });
        own.is_some().then(|| own == websocket)
    }
}

impl Reader<'_> {
    /// The TLS config of each enabled listener that uses TLS.
    pub(super) fn tls(&mut self) -> BTreeMap<Listener, TlsSettings> {
        let (common, own) = (self.tls_of_nats(), self.of_websocket(Reader::tls_of_nats));
        if common.is_none() && self.text("tls_admin") == "required" {
            self.fail(
                "tls_admin",
                "needs a server certificate: set tls_cert_file and tls_key_file".to_owned(),
            );
        }
        // Clients offer ALPN names of their own choice, or none.
        let mqtt = self.tls_of_listener(("mqtt", Section::MqttTls), common.as_ref());
        let mqtt = mqtt.map(|tls| TlsSettings { first: HandshakeFirst::Always, ..tls });
        let [cluster, leaf, gateway] = self.tls_of_links(common.as_ref(), mqtt.as_ref());
        let asks = common
            .iter()
            .chain(&own)
            .chain(&cluster)
            .chain(&leaf)
            .chain(&gateway)
            .chain(&mqtt)
            .any(|tls| tls.clients != ClientCertificates::Unasked);
        let named = ["admin_operators", "admin_readers"].into_iter().find(|key| !self.list(key).is_empty());
        if !asks && named.is_none() && self.path("tls_crl_file").is_some() {
            self.fail("tls_crl_file", "has no effect without client certificates: set tls_verify".to_owned());
        }
        let [native, websocket, admin] = ["tls_native", "tls_websocket", "tls_admin"].map(|key| {
            let is_required = self.choice(key, &[("required", true), ("off", false)]);
            common.as_ref().filter(|_| is_required)
        });
        let native = native.map(|tls| TlsSettings { version_min: TlsVersion::V13, ..tls.speaking(NATIVE) });
        let websocket = own.as_ref().or(websocket).map(|tls| tls.speaking(HTTP));
        // Health probes have no client certificates.
        let clients =
            if named.is_some() { ClientCertificates::Optional } else { ClientCertificates::Unasked };
        if let Some(key) = named.filter(|_| admin.is_none_or(|tls| tls.ca_file.is_none())) {
            self.fail(key, "needs tls_admin = required, and tls_ca_file".to_owned());
        }
        let admin = admin.map(|tls| TlsSettings { clients, pinned_keys: Vec::new(), ..tls.speaking(HTTP) });
        let all =
            Listener::ALL.into_iter().zip([native, common, websocket, admin, cluster, leaf, gateway, mqtt]);
        let on = all.filter(|(listener, _)| self.text(listener.key()) != "off");
        on.filter_map(|(listener, tls)| Some((listener, tls?))).collect()
    }

    /// The TLS settings of a listener that may have a section: its own, or else the common ones.
    fn tls_of_listener(
        &mut self,
        (key, section): (&str, Section),
        common: Option<&TlsSettings>,
    ) -> Option<TlsSettings> {
        let switch = format!("tls_{key}");
        let is_required = self.choice(&switch, &[("auto", true), ("required", true), ("off", false)]);
        if self.text(key) == "off" {
            return None;
        }
        let own = self.sections(section, Reader::tls_of_nats).pop();
        let is_wanted = own.is_some() || self.text(&switch) == "required";
        let tls = own.unwrap_or(common.filter(|_| is_required).cloned());
        if is_wanted && tls.is_none() {
            self.fail(&switch, "needs a certificate and its key".to_owned());
        }
        tls.map(|tls| TlsSettings {
            plain_allowed: false,
            crl_file: tls.crl_file.or(self.path("tls_crl_file")),
            ..tls
        })
    }

    /// The TLS settings of the route, leaf and gateway listeners.
    fn tls_of_links(
        &mut self,
        common: Option<&TlsSettings>,
        mqtt: Option<&TlsSettings>,
    ) -> [Option<TlsSettings>; 3] {
        let sections =
            [("cluster", Section::ClusterTls), ("leaf", Section::LeafTls), ("gateway", Section::GatewayTls)];
        let [mut cluster, leaf, mut gateway] = sections.map(|names| self.tls_of_listener(names, common));
        let of_clients = [common, mqtt, leaf.as_ref()];
        let routes = ["cluster_routes", "cluster_dns"].map(|key| self.list(key)).concat();
        self.make_mutual(("cluster", "route", Section::ClusterTls), cluster.as_mut(), of_clients, &routes);
        let mut gateways =
            self.sections(Section::GatewayRemote, |own| own.list("gateway_remote_urls")).concat();
        gateways.extend(self.list("gateway_remote_urls"));
        self.make_mutual(
            ("gateway", "gateway", Section::GatewayTls),
            gateway.as_mut(),
            of_clients,
            &gateways,
        );
        [cluster, leaf, gateway]
    }

    /// The peer of a route or a gateway may use every account, so it needs a certificate that no client has.
    /// `of_clients` begins with the common settings.
    fn make_mutual(
        &mut self,
        (key, link, section): (&str, &str, Section),
        tls: Option<&mut TlsSettings>,
        of_clients: [Option<&TlsSettings>; 3],
        urls: &[String],
    ) {
        let known_urls = &format!("{key}_tls_known_urls");
        let checks_hosts = self.is_yes(known_urls);
        let urls = urls.iter().filter(|_| checks_hosts).flat_map(|text| LinkUrl::parse(text, 0));
        let known_hosts: Vec<String> = urls.map(|link| link.url.endpoint.host).collect();
        if checks_hosts && (tls.is_none() || known_hosts.is_empty()) {
            self.fail(known_urls, format!("needs TLS on {link}s, and a list of {link}s"));
        }
        let Some(tls) = tls else { return };
        (tls.first, tls.known_hosts) = (HandshakeFirst::Always, known_hosts);
        if tls.clients == ClientCertificates::Unasked {
            tls.clients = ClientCertificates::Verified;
        }
        if tls.ca_file.is_none() {
            self.fail(
                key,
                format!("{link}s use mutual TLS: set the CA file that signs the nodes' certificates"),
            );
        }
        let admits_alike = |other: &&TlsSettings| {
            let is_apart = !tls.pinned_keys.is_empty() && tls.pinned_keys != other.pinned_keys;
            other.clients.are_required()
                && other.ca_file.is_some()
                && other.ca_file == tls.ca_file
                && !is_apart
        };
        // A block of nats.conf has nats-server's meaning.
        let is_inherited = self.sections(section, |_| ()).is_empty();
        let compared = if self.is_of_nats() { usize::from(is_inherited) } else { of_clients.len() };
        let is_shared = of_clients[..compared].iter().flatten().any(admits_alike);
        let has_login = !self.text(&format!("{key}_user")).is_empty();
        if is_shared && !checks_hosts && !has_login {
            let message = format!(
                "any client certificate could open a {link}. Add {}\n  Or give {link}s their own CA in \
                 [{key}_tls]",
                login_lines(key)
            );
            self.fail(key, message);
        }
        if !self.is_of_nats() {
            tls.nodes_except = Some(["admin_readers", "admin_operators"].map(|key| self.list(key)).concat());
        }
    }

    /// The `tls_` settings, with or without a certificate.
    pub(super) fn tls_settings(&mut self) -> TlsSettings {
        let clients = self.choice(
            "tls_verify",
            &[
                ("no", ClientCertificates::Unasked),
                ("yes", ClientCertificates::Verified),
                ("map", ClientCertificates::Mapped),
            ],
        );
        TlsSettings {
            known_hosts: Vec::new(),
            nodes_except: None,
            certificates: self.certificates(),
            ca_file: self.path("tls_ca_file"),
            crl_file: self.path("tls_crl_file"),
            clients,
            timeout_nanos: self.duration("tls_timeout"),
            version_min: self
                .choice("tls_min_version", &[("1.2", TlsVersion::V12), ("1.3", TlsVersion::V13)]),
            cipher_suites: self.list("tls_cipher_suites"),
            curves: self.list("tls_curves"),
            pinned_keys: self.digests("tls_pinned_keys"),
            first: self.handshake_first("tls_handshake_first"),
            plain_allowed: self.choice("tls_nats", &[("required", false), ("optional", true)]),
            protocol: None,
            handshakes_a_second_max: self.count("tls_handshakes_per_second_max", 0, 1 << 30),
        }
    }

    /// Returns `None` if no certificate is configured.
    fn tls_of_nats(&mut self) -> Option<TlsSettings> {
        let settings = self.tls_settings();
        if settings.certificates.is_empty() {
            let wanted = settings.clients != ClientCertificates::Unasked
                || !settings.pinned_keys.is_empty()
                || settings.ca_file.is_some()
                || self.is_said("tls_cert_file");
            if wanted {
                let message = "TLS needs a server certificate: set tls_cert_file and tls_key_file";
                self.fail("tls_cert_file", message.to_owned());
            }
            return None;
        }
        if settings.clients != ClientCertificates::Unasked && settings.ca_file.is_none() {
            let message = "is required by tls_verify: set it to the CA that signs client certificates";
            self.fail("tls_ca_file", message.to_owned());
        }
        Some(settings)
    }

    fn certificates(&mut self) -> Vec<(PathBuf, PathBuf)> {
        let [certificates, keys] = ["tls_cert_file", "tls_key_file"].map(|key| self.list(key));
        if certificates.len() != keys.len() {
            let message = format!(
                "{} keys for {} certificates: list one key per certificate",
                keys.len(),
                certificates.len()
            );
            self.fail("tls_key_file", message);
        }
        certificates.into_iter().zip(keys).map(|(one, key)| (one.into(), key.into())).collect()
    }

    fn digests(&mut self, key: &str) -> Vec<[u8; 32]> {
        let mut digests = Vec::new();
        for text in self.list(key) {
            match digest(&text) {
                Some(digest) => digests.push(digest),
                None => {
                    self.fail(key, format!("'{text}' is not a SHA-256 public key hash: write 64 hex digits"));
                }
            }
        }
        digests
    }

    fn handshake_first(&mut self, key: &str) -> HandshakeFirst {
        match self.text(key).as_str() {
            "no" => HandshakeFirst::Never,
            "yes" => HandshakeFirst::Always,
            "auto" => HandshakeFirst::For(AUTO_NANOS),
            _ => HandshakeFirst::For(self.duration(key)),
        }
    }
}

fn digest(text: &str) -> Option<[u8; 32]> {
    let mut digest = [0; 32];
    if text.len() != 64 || !text.is_ascii() {
        return None;
    }
    for (place, byte) in digest.iter_mut().enumerate() {
        *byte = u8::from_str_radix(&text[2 * place..2 * place + 2], 16).ok()?;
    }
    Some(digest)
}
