//! Which listeners need a credential or TLS, and whether the settings give them that.
//!
//! Where a connection comes from proves nothing: a tunnel, a proxy and every user of the host reach loopback.
//! So once clients must log in, every other way to their messages needs a credential too.

use super::{ClientCertificates, Config, ConfigError, Listener};
use ringbolt_shard::Transport;
use ringbolt_shard::auth::{ConnectionType, Credential, Delegation, Secret, User};
use std::net::SocketAddr;

/// Why a listener that other hosts can reach is unsafe.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exposure {
    /// The listener requires no credentials.
    Open,
    /// The listener requires credentials, but accepts them without TLS.
    Clear,
}

impl Config {
    pub fn address_of(&self, listener: Listener) -> Option<SocketAddr> {
        match listener {
            Listener::Native => self.native,
            Listener::Nats => self.nats,
            Listener::WebSocket => self.websocket.as_ref().map(|websocket| websocket.address),
            Listener::Admin => self.admin,
            Listener::Cluster => self.links.cluster,
            Listener::Leaf => self.links.leaf,
            Listener::Gateway => self.links.gateway,
            Listener::Mqtt => self.mqtt.address,
        }
    }

    /// The address of a listener, if other hosts can reach it.
    pub fn exposed(&self, listener: Listener) -> Option<SocketAddr> {
        self.address_of(listener).filter(|address| !address.ip().to_canonical().is_loopback())
    }

    /// The unsafe listeners. `listening` is the configuration at startup, because a reload does not move
    /// listeners.
    pub fn exposures(&self, listening: &Config) -> Vec<(Listener, SocketAddr, Exposure)> {
        let of = |listener| Some((listener, listening.exposed(listener)?, self.exposure(listener)?));
        Listener::ALL.into_iter().filter_map(of).collect()
    }

    /// Rejects the listeners with which the server must not run. nats-server allows them, so in its place
    /// only `open = no` asks for this, and only about other hosts.
    pub fn check_exposure(&self, listening: &Config) -> Result<(), Vec<ConfigError>> {
        let is_of_nats = listening.file.is_of_nats;
        if is_of_nats && self.security.open {
            return Ok(());
        }
        let refusal = |listener: Listener| {
            let address = listening.address_of(listener)?;
            let is_exposed = listening.exposed(listener).is_some();
            let fault = if is_exposed && let Some(cure) = self.cure_for_open(listener) {
                format!("would be open to anyone who can reach it: {cure}")
            } else if is_of_nats {
                return None;
            } else if let Some(lines) = self.missing_link_login(listener) {
                let fault = format!("would admit any server, although clients must log in. Add {lines}");
                format!("{fault}\n  Or, to admit whoever reaches it:\n    open = \"yes\"")
            } else if self.takes_secrets_in_clear(listener, listening) {
                let (fault, cure) =
                    ("would take passwords without TLS", self.cure_for_clear(listener, listening));
                format!("{fault}. {cure}\n  Or, if the network is trusted:\n    auth_plaintext = \"yes\"")
            } else {
                return None;
            };
            Some(ConfigError { key: listener.key().to_owned(), message: format!("{address} {fault}") })
        };
        let errors: Vec<ConfigError> = Listener::ALL.into_iter().filter_map(refusal).collect();
        if errors.is_empty() { Ok(()) } else { Err(errors) }
    }

    /// Whether the pages of a reader need a credential. Tasks and changes always do.
    pub fn guards_admin_readers(&self, listening: &Config) -> bool {
        let admin = &self.security.admin;
        listening.exposed(Listener::Admin).is_some() && admin.exist()
            || !self.security.open && (self.restricts_clients() || admin.has_readers())
    }

    /// Whether a client needs a credential for anything.
    pub fn restricts_clients(&self) -> bool {
        self.access.required(Transport::Tcp) || self.verifies_clients()
    }

    /// The mode of the Unix socket, unless the umask decides. The socket asks for no certificate, so its mode
    /// stands in for one.
    pub fn socket_mode(&self) -> Option<u32> {
        self.native_unix_mode.or(self.verifies_clients().then_some(0o600))
    }

    pub fn verifies_clients(&self) -> bool {
        Listener::OF_CLIENTS.iter().filter_map(|one| self.tls.get(one)).any(|tls| tls.clients.are_required())
    }

    /// What a listener lacks to face other hosts.
    fn cure_for_open(&self, listener: Listener) -> Option<&'static str> {
        Some(match listener {
            _ if self.exposure(listener) != Some(Exposure::Open) => return None,
            Listener::Admin => "set admin_token_file, or listen on 127.0.0.1",
            _ if self.security.open => return None,
            Listener::Cluster => "set cluster_user and cluster_password, use TLS, or set open = yes",
            Listener::Gateway => "set gateway_user and gateway_password, use TLS, or set open = yes",
            Listener::Leaf => "set leaf_user and leaf_password or access_file, or set open = yes",
            _ => "set access_file or tls_verify = yes, listen on 127.0.0.1, or set open = yes",
        })
    }

    /// The lines to add, if another server would get without a credential what a client does not.
    fn missing_link_login(&self, listener: Listener) -> Option<String> {
        let is_open = self.exposure(listener) == Some(Exposure::Open) && !self.security.open;
        let is_like_client =
            listener == Listener::Leaf && self.links.leaf_users.is_empty() && !self.verifies_clients();
        let is_missing =
            Listener::OF_LINKS.contains(&listener) && is_open && self.restricts_clients() && !is_like_client;
        is_missing.then(|| login_lines(listener.key()))
    }

    /// Whether clients of other hosts could send a password or a token without TLS. The login is refused
    /// too, but only once the secret has been sent. The native listener has only that check.
    fn takes_secrets_in_clear(&self, listener: Listener, listening: &Config) -> bool {
        let gate = &listening.security.gate;
        let is_proxied = gate.proxy_protocol.contains(&listener)
            || listener == Listener::WebSocket && !gate.proxies.is_empty();
        let has_clients = match listener {
            Listener::Nats | Listener::WebSocket | Listener::Mqtt => true,
            Listener::Leaf => self.links.leaf_users.is_empty(),
            Listener::Native | Listener::Admin | Listener::Cluster | Listener::Gateway => false,
        };
        let has_secret = |user: &User| {
            let is_keyed = user.credential == Credential::Nkey;
            let is_empty = user.credential == Credential::Password(Secret::new(""));
            !is_keyed && !is_empty && self.access.no_auth_user != Some(user.number)
        };
        // An operator's users sign a nonce, except over MQTT.
        let has_secrets = match self.access.delegation {
            Delegation::None => self.access.users().iter().any(has_secret),
            Delegation::Operator => listener == Listener::Mqtt,
            _ => true,
        };
        has_clients
            && has_secrets
            && (is_proxied || listening.exposed(listener).is_some())
            && self.tls.get(&listener).is_none_or(|tls| tls.is_optional())
            && !self.security.auth_plaintext
    }

    fn cure_for_clear(&self, listener: Listener, listening: &Config) -> String {
        let has_certificate = self.tls.values().any(|tls| !tls.certificates.is_empty());
        match has_certificate {
            true => format!("Set:\n    tls_{} = \"required\"", listener.key()),
            false => {
                // The certificate would turn on TLS for the links too, which the running peers lack.
                let is_plain = |link: &Listener| *link != listener && listening.address_of(*link).is_some();
                let links = Listener::OF_LINKS.into_iter().filter(is_plain);
                let lines =
                    String::from_iter(links.map(|link| format!("\n    tls_{} = \"off\"", link.key())));
                format!("Add:\n    tls_cert_file = \"<certificate>\"\n    tls_key_file = \"<key>\"{lines}")
            }
        }
    }

    /// Whether keys, passwords or tokens pass through the memory of the server.
    pub fn has_secrets(&self) -> bool {
        !self.tls.is_empty()
            || self.links.has_secrets()
            || self.access.required(Transport::WebSocket)
            || self.access.required(ConnectionType::MQTT)
            || self.security.audit.is_some()
            || self.security.admin.exist()
            || self.security.otlp.as_ref().is_some_and(|otlp| !otlp.headers.is_empty())
            || self.streams.as_ref().is_some_and(|streams| streams.keys.is_some())
    }

    fn exposure(&self, listener: Listener) -> Option<Exposure> {
        let tls = self.tls.get(&listener).filter(|tls| !tls.is_optional());
        let asks = match listener {
            Listener::Native | Listener::Nats => self.access.asks_everyone(Transport::Tcp),
            Listener::WebSocket => {
                self.access.asks_everyone(Transport::WebSocket)
                    && (self.mqtt.address.is_none()
                        || self.access.asks_everyone(ConnectionType::MQTT_WEBSOCKET))
            }
            Listener::Mqtt => self.access.asks_everyone(ConnectionType::MQTT),
            Listener::Admin => self.security.admin.exist(),
            Listener::Cluster => self.links.routes_need_login(),
            Listener::Leaf => self.leaves_need_login(),
            Listener::Gateway => self.links.gateways_need_login(),
        };
        match tls {
            Some(tls) if asks || tls.clients != ClientCertificates::Unasked => None,
            None if asks => Some(Exposure::Clear),
            _ => Some(Exposure::Open),
        }
    }
}

/// Stands for a password in advice, and is refused as one.
pub(super) const PLACEHOLDER: &str = "<a new secret>";

/// The lines that give the link listener with this key a login.
pub(super) fn login_lines(key: &str) -> String {
    let (place, user) = match key {
        "leaf" => ("these lines, and the same login to the URLs of the leaf nodes", "leaf"),
        "cluster" => ("the same lines on every node", "route"),
        _ => ("the same lines in every region", "gateway"),
    };
    format!("{place}:\n    {key}_user = \"{user}\"\n    {key}_password = \"{PLACEHOLDER}\"")
}
