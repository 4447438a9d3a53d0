//! JWTs that say anything, signed by anybody: made without the server's own code.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use nkeys::KeyPair;
use serde_json::{Value, json};

pub const HEADER: &str = r#"{"typ":"JWT","alg":"ed25519-nkey"}"#;
/// When a token is issued that does not say so.
pub const ISSUED: i64 = 1000;

pub fn now() -> i64 {
    std::time::UNIX_EPOCH.elapsed().expect("it is later").as_secs() as i64
}

pub fn base64(bytes: impl AsRef<[u8]>) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

pub fn sign(key: &KeyPair, message: impl AsRef<[u8]>) -> String {
    base64(key.sign(message.as_ref()).expect("a seed"))
}

pub fn seal(header: &str, claims: &str, signer: &KeyPair) -> String {
    let signed = format!("{}.{}", base64(header), base64(claims));
    format!("{signed}.{}", sign(signer, &signed))
}

pub fn claims_of(jwt: &str) -> Value {
    let body = BASE64_URL_SAFE_NO_PAD.decode(jwt.split('.').nth(1).expect("a JWT")).expect("base64");
    serde_json::from_slice(&body).expect("JSON")
}

/// With the members of `more`, also within members.
pub fn with(mut base: Value, more: &Value) -> Value {
    let (Some(members), true) = (more.as_object(), base.is_object()) else { return more.clone() };
    members.iter().for_each(|(name, value)| base[name] = with(base[name].take(), value));
    base
}

/// Without limits, unless it says so. What `said` has beside the claims that all JWTs have goes into `nats`.
pub fn jwt(kind: &str, subject: &str, signer: &KeyPair, said: &Value) -> String {
    let free = json!({ "subs": -1, "data": -1, "payload": -1 });
    let more = json!({ "conn": -1, "leaf": -1, "imports": -1, "exports": -1, "wildcards": true });
    let nats = match kind {
        "account" => json!({ "limits": with(free, &more) }),
        "user" => free,
        _ => json!({}),
    };
    let mut nats = with(with(nats, &json!({ "type": kind, "version": 2 })), said);
    let mut claims = json!({ "iss": signer.public_key(), "sub": subject, "iat": ISSUED });
    for name in ["iat", "exp", "nbf", "name", "aud"] {
        nats.as_object_mut()
            .expect("an object")
            .remove(name)
            .into_iter()
            .for_each(|value| claims[name] = value);
    }
    (claims["jti"], claims["nats"]) = (json!(claims["iat"].to_string()), nats);
    seal(HEADER, &claims.to_string(), signer)
}

/// What a `.creds` file holds.
#[derive(Clone)]
pub struct Creds {
    pub jwt: String,
    pub key: KeyPair,
}

impl Creds {
    pub fn new(signer: &KeyPair, said: &Value) -> Creds {
        let key = KeyPair::new_user();
        Creds { jwt: jwt("user", &key.public_key(), signer, said), key }
    }

    pub fn plain(signer: &KeyPair) -> Creds {
        Creds::new(signer, &json!({}))
    }

    pub fn options(&self, nonce: &str) -> Value {
        json!({ "jwt": self.jwt, "sig": sign(&self.key, nonce) })
    }

    pub fn file(&self) -> String {
        let block =
            |title: &str, text: &str| format!("-----BEGIN {title}-----\n{text}\n------END {title}------\n");
        block("NATS USER JWT", &self.jwt) + &block("USER NKEY SEED", &self.key.seed().expect("a seed"))
    }
}

/// An operator and its system account.
pub struct Operator {
    pub key: KeyPair,
    pub signer: KeyPair,
    pub system: KeyPair,
    system_signer: KeyPair,
}

impl Operator {
    pub fn new() -> Operator {
        Operator {
            key: KeyPair::new_operator(),
            signer: KeyPair::new_operator(),
            system: KeyPair::new_account(),
            system_signer: KeyPair::new_account(),
        }
    }

    pub fn account(&self, key: &KeyPair, said: &Value) -> String {
        jwt("account", &key.public_key(), &self.signer, said)
    }

    pub fn administrator(&self) -> Creds {
        Creds::new(&self.system_signer, &json!({ "issuer_account": self.system.public_key() }))
    }

    /// A `nats.conf` in which it says that, and these accounts are known.
    pub fn file(&self, said: &Value, resolver: &str, accounts: &[String]) -> String {
        let own =
            json!({ "signing_keys": [self.signer.public_key()], "system_account": self.system.public_key() });
        let operator = jwt("operator", &self.key.public_key(), &self.key, &with(own, said));
        let export =
            json!({ "subject": "$SYS.REQ.ACCOUNT.*.*", "type": "service", "account_token_position": 4 });
        let system = json!({ "signing_keys": [self.system_signer.public_key()], "exports": [export] });
        let system = self.account(&self.system, &system);
        let preload: String = accounts
            .iter()
            .chain([&system])
            .map(|jwt| format!("{}: {jwt}\n", claims_of(jwt)["sub"]))
            .collect();
        format!("operator: {operator}\nresolver: {resolver}\nresolver_preload {{\n{preload}}}\n")
    }
}
