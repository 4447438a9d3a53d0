//! Auth callout (NATS ADR-26): encodes the request and validates the response.

use super::jwt::claims::{CalloutResponse, User};
use super::jwt::token::{self, SECOND, Token};
use super::server_keys::ServerKeys;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use nkeys::XKey;
use ringbolt_protocol::headers;
use ringbolt_protocol::nats::COMPATIBLE_VERSION;
use ringbolt_shard::AccountId;
use ringbolt_shard::auth::{Denial, Login, Transport};
use ringbolt_shard::control::SystemMessage;
use ringbolt_shard::internal::reserved::CALLOUT;
use serde_json::{Value, json};

/// One request to a callout service.
#[derive(Clone, Debug)]
pub struct CalloutRequest {
    pub account: AccountId,
    pub issuer: String,
    /// The service's encryption key, or empty for an unencrypted request.
    pub xkey: String,
    /// A fresh key, so that a response cannot be replayed for another request.
    pub user: String,
}

impl CalloutRequest {
    /// `sentinel` is the JWT that the client presented in operator mode.
    pub fn encode(
        &self,
        login: &Login,
        sentinel: Option<&Token<User>>,
        server: &ServerKeys,
        now: u64,
        until: u64,
    ) -> SystemMessage {
        let (credentials, program) = (&login.credentials, &login.program);
        let own_xkey = if self.xkey.is_empty() { String::new() } else { server.xkey.public_key() };
        let client_type = match login.transport {
            _ if login.is_mqtt => "mqtt",
            Transport::WebSocket => "websocket",
            _ => "nats",
        };
        let mut nats = json!({
            "server_id": {
                "name": server.name, "host": server.host, "id": server.id, "version": COMPATIBLE_VERSION,
                "tags": server.tags, "xkey": own_xkey, "cluster": server.cluster(),
            },
            "user_nkey": self.user,
            "client_info": {
                "host": login.peer.map(|peer| peer.ip()), "id": login.number, "name": program.name,
                "user": sentinel.map_or(credentials.name(), |user| &user.sub),
                "kind": if login.is_leaf { "Leafnode" } else { "Client" },
                "name_tag": sentinel.map(|user| &user.name), "tags": sentinel.map(|user| &user.nats.tags),
                "type": client_type, "mqtt_id": login.is_mqtt.then_some(&program.name),
                "nonce": std::str::from_utf8(&login.challenge).ok().filter(|_| !credentials.sig.is_empty()),
            },
            "connect_opts": {
                "jwt": credentials.jwt, "nkey": credentials.nkey, "auth_token": credentials.auth_token,
                "user": credentials.user, "pass": credentials.pass,
                "name": program.name, "lang": program.lang, "version": program.version,
                // A native client signs a binary challenge, which the service could not verify.
                "sig": std::str::from_utf8(&login.challenge).ok().map(|_| &credentials.sig),
                "protocol": program.protocol,
            },
            "client_tls": login.secured.as_ref().map(|tls| json!({
                "version": tls.version, "cipher": tls.cipher_suite,
                // Only the leaf: other certificates that the client sent may be unverified.
                "verified_chains": tls.certificate_der.as_ref().map(|own| [[pem(own)]]),
            })),
        });
        omit_empty(&mut nats);
        let expiry = until.div_ceil(SECOND);
        let claims =
            json!({ "sub": self.issuer, "aud": "nats-authorization-request", "exp": expiry, "nats": nats });
        let (mut payload, mut headers) =
            (token::encode("authorization_request", claims, &server.key, now).into_bytes(), Vec::new());
        if let Some(service) = self.service_key() {
            payload = server.xkey.seal(&payload, &service).expect("the server has its seed");
            headers::with(b"", &[("Nats-Server-Xkey", own_xkey.as_bytes())], &mut headers);
        }
        let reply = Some(server.inbox(&self.user));
        SystemMessage { account: self.account, subject: CALLOUT.to_owned(), reply, headers, payload }
    }

    /// Validates a response and returns its user. `may_sign` tests whether a key belongs to the service.
    pub fn handle_response(
        &self,
        payload: &[u8],
        server: &ServerKeys,
        may_sign: impl Fn(&str) -> bool,
        now: u64,
    ) -> Result<Token<User>, Denial> {
        if payload.is_empty() {
            return Err("the auth callout rejected the login".into());
        }
        let opened = self
            .service_key()
            .filter(|_| !payload.starts_with(b"eyJ"))
            .map(|service| server.xkey.open(payload, &service));
        let opened =
            opened.transpose().map_err(|_| "cannot decrypt the auth callout response: check xkey")?;
        let answer =
            Token::<CalloutResponse>::decode(&String::from_utf8_lossy(opened.as_deref().unwrap_or(payload)))?;
        if opened.is_none() && !may_sign(&answer.iss) {
            return Err("the auth callout response is not signed by the configured issuer".into());
        }
        if answer.sub != self.user || answer.aud != server.id || !answer.is_current(now) {
            return Err("the auth callout response has expired, or its sub or aud is wrong".into());
        }
        // The service's error is omitted because it may contain the password.
        if !answer.nats.error.is_empty() {
            return Err("the auth callout rejected the login".into());
        }
        let user = Token::<User>::decode(&answer.nats.jwt)?;
        if user.sub == self.user {
            Ok(user)
        } else {
            Err("the auth callout's user JWT is not for the request's user_nkey".into())
        }
    }

    fn service_key(&self) -> Option<XKey> {
        (!self.xkey.is_empty())
            .then(|| XKey::from_public_key(&self.xkey).expect("the xkey was validated on load"))
    }
}

fn pem(certificate: &[u8]) -> String {
    let lines: String = certificate.chunks(48).map(|line| BASE64_STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}

/// Removes null and empty members, as nats-server does.
pub fn omit_empty(value: &mut Value) {
    if let Value::Object(members) = value {
        members.retain(|_, member| !member.is_null() && *member != "" && *member != json!([]));
        members.values_mut().for_each(omit_empty);
    }
}
