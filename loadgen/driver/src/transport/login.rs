//! Credentials, and the exchange that presents them in the NATS and native protocols.

use crate::dialect::{Dialect, native, nats};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use nkeys::KeyPair;
use ringbolt_protocol::native::control::{Control, Hello, Proof, encode_control};
use ringbolt_protocol::native::decode::{Decoded, Frame, decode_frame};
use serde_json::json;
use std::fmt;
use std::sync::Arc;

/// Empty fields are not sent.
#[derive(Default)]
pub struct Credentials {
    pub user: String,
    pub password: String,
    pub token: String,
    pub jwt: String,
    pub key: Option<KeyPair>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Credentials").field("user", &self.user).finish_non_exhaustive()
    }
}

impl Credentials {
    /// The public key to send, and the signature of `message`.
    fn sign(&self, message: &[u8]) -> (String, String) {
        let Some(key) = &self.key else { return Default::default() };
        let signature = URL_SAFE_NO_PAD.encode(key.sign(message).expect("the key has its seed"));
        (if self.jwt.is_empty() { key.public_key() } else { String::new() }, signature)
    }
}

/// A login that waits for the server's nonce.
#[derive(Debug)]
pub(super) struct Login {
    dialect: Dialect,
    credentials: Arc<Credentials>,
    received: Vec<u8>,
    /// Sent before anything else.
    pub out: Vec<u8>,
    /// The credentials are in `out`, so other output may follow.
    pub is_done: bool,
}

impl Login {
    pub fn new(dialect: Dialect, credentials: Arc<Credentials>) -> Login {
        let mut out = Vec::new();
        if dialect == Dialect::Native {
            encode_control(&Control::Hello(Hello { authenticate: true, ..native::HELLO }), &mut out);
        }
        Login { dialect, credentials, received: Vec::new(), out, is_done: false }
    }

    /// Looks for the nonce in the server's first bytes. The dialect's parser reports anything unexpected.
    pub fn observe(&mut self, bytes: &[u8]) {
        if self.is_done {
            return;
        }
        self.received.extend_from_slice(bytes);
        let Credentials { user, password, token, jwt, .. } = &*self.credentials;
        if self.dialect == Dialect::Native {
            let Ok(Decoded::Frame { frame, .. }) = decode_frame(&self.received, &native::LIMITS) else {
                return;
            };
            if let Frame::Control(Control::Challenge(challenge)) = frame {
                let (nkey, signature) = &self.credentials.sign(&challenge.message());
                let proof = Proof { correlation_id: 0, user, password, token, jwt, nkey, signature };
                encode_control(&Control::Proof(proof), &mut self.out);
            }
        } else {
            let Some(info) = nats::info(&self.received) else { return };
            let (nkey, sig) = self.credentials.sign(info["nonce"].as_str().unwrap_or_default().as_bytes());
            let options = json!({
                "user": user, "pass": password, "auth_token": token, "jwt": jwt, "nkey": nkey, "sig": sig,
            });
            self.out.extend_from_slice(nats::connect(options).as_bytes());
        }
        self.is_done = true;
    }
}
