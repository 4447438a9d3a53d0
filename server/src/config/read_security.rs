//! Reads the security settings.

use super::parse::{Reader, YES_OR_NO};
use super::{AdminCredentials, AdminToken, Audit, GateSettings, Listener, Networks, Security};
use std::time::Duration;

impl Reader<'_> {
    pub(super) fn security(&mut self) -> Security {
        let tokens = self.admin_tokens();
        let names = ["admin_readers", "admin_operators"].map(|key| self.list(key));
        let (threads, watch) = ("tls_handshake_threads", "tls_watch");
        Security {
            open: self.choice("open", YES_OR_NO),
            core_dumps: self.choice("core_dumps", YES_OR_NO),
            access_file: self.path("access_file"),
            auth_plaintext: self.choice("auth_plaintext", YES_OR_NO),
            nats_headers: self.choice("nats_headers", YES_OR_NO),
            audit: self.audit(),
            otlp: self.otlp(),
            admin: AdminCredentials { tokens, names },
            gate: self.gate(),
            handshake_threads: (self.text(threads) != "auto").then(|| self.count(threads, 0, 64)),
            tls_watch: (self.text(watch) != "off").then(|| Duration::from_nanos(self.duration(watch))),
        }
    }

    /// Whoever gets the token for tasks must not gain another role with it, nor a reader the tasks.
    fn admin_tokens(&mut self) -> [Option<AdminToken>; 3] {
        let keys @ [.., tasks_key] =
            ["admin_reader_token_file", "admin_token_file", "admin_tasks_token_file"];
        let tokens =
            keys.map(|key| AdminToken::load(self.path(key)?).map_err(|why| self.fail(key, why)).ok());
        let [others @ .., for_tasks] = &tokens;
        for (key, other) in keys.into_iter().zip(others) {
            if other.as_ref().zip(for_tasks.as_ref()).is_some_and(|(one, other)| one.equals(other)) {
                let cure = "create its own with `ringbolt-server keys new token FILE`";
                self.fail(tasks_key, format!("has the same token as {key}: {cure}"));
            }
        }
        tokens
    }

    fn audit(&mut self) -> Option<Audit> {
        let refuses_when_full = self.choice("audit_full", &[("count", false), ("refuse", true)]);
        let (file, key_file) = (self.path("audit_file"), self.path("audit_key_file"));
        if file.is_some() != key_file.is_some() {
            self.fail(
                "audit_key_file",
                "must be set together with audit_file: create a key with \
                 `ringbolt-server keys new audit FILE`"
                    .to_owned(),
            );
        }
        Some(Audit { file: file?, key_file: key_file?, refuses_when_full })
    }

    fn gate(&mut self) -> GateSettings {
        let (trusted, proxies) = (self.networks("trusted_addresses"), self.networks("proxy_trusted"));
        let proxy_protocol = self.listeners("proxy_protocol");
        if !proxy_protocol.is_empty() && proxies.is_empty() {
            let message = "would let any client forge its address: list the proxies in proxy_trusted, \
                           for example --proxy-trusted 10.0.0.0/8";
            self.fail("proxy_protocol", message.to_owned());
        }
        let mut limit = |key| self.count(key, 0, 10_000_000);
        GateSettings {
            trusted,
            proxies,
            proxy_protocol,
            connections_a_second_max: limit("connections_per_second_max"),
            address_connections_max: limit("address_connections_max"),
            address_connections_a_second_max: limit("address_connections_per_second_max"),
            address_unadmitted_max: limit("address_unadmitted_max"),
            address_failures_a_minute_max: limit("address_failures_per_minute_max"),
            address_requests_a_second_max: limit("address_requests_per_second_max"),
        }
    }

    fn networks(&mut self, key: &str) -> Networks {
        Networks::parse(&self.text(key)).unwrap_or_else(|wrong| {
            self.fail(
                key,
                format!("'{wrong}' is not a network: write a list like 10.0.0.0/8,::1, or *, or none"),
            );
            Networks::default()
        })
    }

    fn listeners(&mut self, key: &str) -> Vec<Listener> {
        let mut listeners = Vec::new();
        for name in self.list(key) {
            match Listener::OF_CLIENTS.into_iter().find(|listener| listener.key() == name) {
                Some(listener) => listeners.push(listener),
                None => self.fail(key, format!("'{name}' is not one of native, nats, websocket, mqtt")),
            }
        }
        listeners
    }
}
