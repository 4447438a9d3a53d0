//! Reads the settings of the WebSocket listener.

use super::parse::{Reader, YES_OR_NO};
use super::{Cookies, Listener, TlsSettings, WebSocket};
use ringbolt_protocol::websocket::origin::{Origin, Origins};
use ringbolt_protocol::websocket::upgrade::Rules;
use std::collections::BTreeMap;
use std::net::SocketAddr;

impl Reader<'_> {
    /// `native` is true if another listener serves the native protocol.
    pub(super) fn websocket(
        &mut self,
        native: bool,
        tls: &BTreeMap<Listener, TlsSettings>,
    ) -> Option<WebSocket> {
        let address = self.optional_address("websocket");
        let origins = self.sites("websocket_origins");
        let handshake_nanos_max = self.duration("websocket_handshake_timeout");
        let advertise = Some(self.text("websocket_advertise")).filter(|text| !text.is_empty());
        let [compression, demo] =
            ["websocket_compression", "websocket_demo"].map(|key| self.choice(key, YES_OR_NO));
        if demo && !(native && address.is_some()) {
            self.fail(
                "websocket_demo",
                "needs the native protocol and websocket: give both an address".to_owned(),
            );
        }
        let [hello_timeout_nanos, ping_interval_nanos] =
            ["websocket_hello_timeout", "websocket_ping_interval"]
                .map(|key| (!self.text(key).is_empty()).then(|| self.duration(key)));
        let secured = tls.contains_key(&Listener::WebSocket);
        // With TLS, the browser has checked the name against the certificate.
        let checks_host = origins.same && origins.allowed.is_empty() && !secured && !self.is_of_nats();
        let rules = Rules { origins, native, secured, compression, headers: String::new() };
        Some(WebSocket {
            address: address?,
            advertise,
            rules,
            checks_host,
            handshake_nanos_max,
            hello_timeout_nanos,
            ping_interval_nanos,
            cookies: Cookies::default(),
            demo,
        })
    }

    /// Checks that the listeners have distinct ports, and that at least one accepts clients.
    pub(super) fn reachable(
        &mut self,
        [native, nats, websocket, mqtt, admin]: [Option<SocketAddr>; 5],
        by_unix: bool,
    ) {
        self.apart(&[
            ("native", native),
            ("nats", nats),
            ("websocket", websocket),
            ("mqtt", mqtt),
            ("admin", admin),
        ]);
        if native.or(nats).or(websocket).or(mqtt).is_none() && !by_unix {
            let message =
                "all client listeners are off: give native, nats, native_unix, websocket or mqtt an address";
            self.fail("native", message.to_owned());
        }
    }

    /// The origins that may connect: `*`, or `same`, a list of sites, or both. With both, both checks apply.
    fn sites(&mut self, key: &str) -> Origins {
        let text = self.text(key);
        let mut origins = Origins::default();
        let names: Vec<&str> = text.split(',').map(str::trim).filter(|name| !name.is_empty()).collect();
        if names == ["*"] {
            return origins;
        }
        if names.is_empty() {
            self.fail(key, "is empty: write *, same, or https://example.org".to_owned());
        }
        for name in names {
            match Origin::parse(name) {
                _ if name == "same" => origins.same = true,
                Some(origin) => origins.allowed.push(origin),
                None => {
                    self.fail(
                        key,
                        format!("'{name}' is not an origin: write https://example.org, same, or * alone"),
                    );
                }
            }
        }
        origins
    }
}
