//! Auth callout (ADR-26 of NATS): what a service is asked of a client, and what is believed of its answer.

use super::claims::{CalloutAnswer, User};
use super::server::Server;
use super::token::{self, SECOND, Token};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use nkeys::XKey;
use ringbolt_protocol::headers;
use ringbolt_protocol::nats::COMPATIBLE_VERSION;
use ringbolt_shard::AccountId;
use ringbolt_shard::auth::{Denial, Login, Transport};
use ringbolt_shard::control::SystemMessage;
use ringbolt_shard::internal::reserved::{CALLOUT, SERVER_INBOX};
use serde_json::{Value, json};

/// Who is asked, and for which key.
#[derive(Clone, Debug)]
pub struct Question {
    pub account: AccountId,
    pub issuer: String,
    /// If there is one, the question is sealed for it.
    pub xkey: String,
    /// Made for this question: an answer is good for no other.
    pub user: String,
}

impl Question {
    /// `sentinel`: the JWT that the client has shown under an operator.
    pub fn ask(
        &self,
        login: &Login,
        sentinel: Option<&Token<User>>,
        server: &Server,
        now: u64,
        until: u64,
    ) -> SystemMessage {
        let (shown, program) = (&login.credentials, &login.program);
        let own_xkey = if self.xkey.is_empty() { String::new() } else { server.xkey.public_key() };
        let mut nats = json!({
            "server_id": {
                "name": server.name, "host": server.host, "id": server.id, "version": COMPATIBLE_VERSION,
                "tags": server.tags, "xkey": own_xkey,
            },
            "user_nkey": self.user,
            "client_info": {
                "host": login.peer.map(|peer| peer.ip()), "id": login.number, "name": program.name,
                "user": sentinel.map_or(shown.name(), |user| &user.sub), "kind": "Client",
                "name_tag": sentinel.map(|user| &user.name), "tags": sentinel.map(|user| &user.nats.tags),
                "type": if login.transport == Transport::WebSocket { "websocket" } else { "nats" },
                "nonce": std::str::from_utf8(&login.challenge).ok().filter(|_| !shown.sig.is_empty()),
            },
            "connect_opts": {
                "jwt": shown.jwt, "nkey": shown.nkey, "auth_token": shown.auth_token, "user": shown.user,
                "pass": shown.pass, "name": program.name, "lang": program.lang, "version": program.version,
                // What a native client has signed is no text: the service could not check it.
                "sig": std::str::from_utf8(&login.challenge).ok().map(|_| &shown.sig),
                "protocol": program.protocol,
            },
            "client_tls": login.secured.as_ref().map(|tls| json!({
                "version": tls.version, "cipher": tls.cipher_suite,
                // Of what a client sends behind its own certificate, not all need have been verified.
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
        let reply = Some(format!("{SERVER_INBOX}{}", self.user));
        SystemMessage { account: self.account, subject: CALLOUT.to_owned(), reply, headers, payload }
    }

    /// The user that an answer names. `may_sign`: whether a key is one of who was asked.
    pub fn answered(
        &self,
        payload: &[u8],
        server: &Server,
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
            Token::<CalloutAnswer>::decode(&String::from_utf8_lossy(opened.as_deref().unwrap_or(payload)))?;
        if opened.is_none() && !may_sign(&answer.iss) {
            return Err("the auth callout response is not signed by the configured issuer".into());
        }
        if answer.sub != self.user || answer.aud != server.id || !answer.is_current(now) {
            return Err("the auth callout response has expired, or its sub or aud is wrong".into());
        }
        // Its words may repeat the password.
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
            .then(|| XKey::from_public_key(&self.xkey).expect("it was checked when it was read"))
    }
}

fn pem(certificate: &[u8]) -> String {
    let lines: String = certificate.chunks(48).map(|line| BASE64_STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}

/// Leaves members out that say nothing, as nats-server does.
pub fn omit_empty(value: &mut Value) {
    if let Value::Object(members) = value {
        members.retain(|_, member| !member.is_null() && *member != "" && *member != json!([]));
        members.values_mut().for_each(omit_empty);
    }
}
