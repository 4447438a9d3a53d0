//! Which listeners other hosts can reach, and whether those listeners require authentication.

use super::{ClientCertificates, Config, ConfigError, Listener};
use ringbolt_shard::Transport;
use ringbolt_shard::auth::ConnectionType;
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

    /// Rejects the exposures with which the server must not run. The check does not apply when the server
    /// replaces nats-server, which allows them.
    pub fn check_exposure(&self, listening: &Config) -> Result<(), Vec<ConfigError>> {
        let refusal = |(listener, address, exposure): (Listener, SocketAddr, Exposure)| {
            let cure = match (exposure, listener) {
                (Exposure::Clear, _) => return None,
                (_, Listener::Admin) => "set admin_token_file, or listen on 127.0.0.1",
                _ if self.security.open => return None,
                (_, Listener::Cluster) => "set cluster_user and cluster_password, use TLS, or set open = yes",
                (_, Listener::Gateway) => "set gateway_user and gateway_password, use TLS, or set open = yes",
                (_, Listener::Leaf) => "set leaf_user and leaf_password or access_file, or set open = yes",
                _ => "set access_file or tls_verify = yes, listen on 127.0.0.1, or set open = yes",
            };
            let message = format!("{address} would be open to anyone who can reach it: {cure}");
            Some(ConfigError { key: listener.key().to_owned(), message })
        };
        let errors: Vec<ConfigError> = self.exposures(listening).into_iter().filter_map(refusal).collect();
        if errors.is_empty() { Ok(()) } else { Err(errors) }
    }

    /// Whether every user of this host can connect without credentials, with all rights in the default
    /// account.
    pub(crate) fn admits_anyone(&self, listening: &Config) -> bool {
        let is_open = |listener| {
            listening.address_of(listener).is_some() && self.exposure(listener) == Some(Exposure::Open)
        };
        !self.access.required(Transport::Tcp) && (is_open(Listener::Nats) || is_open(Listener::Native))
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
