//! Decodes NATS JWTs (versions 1 and 2) and verifies their signatures. A token is verified against its own
//! `iss`; the caller must decide whether that key is trusted.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use nkeys::KeyPair;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

pub const TOKEN_BYTES_MAX: usize = 1 << 20;
pub const SECOND: u64 = 1_000_000_000;
const KEY_LENGTH: usize = 56;
/// Claims that must be objects. serde would also accept an array of their values.
const OBJECTS: [&str; 8] =
    ["nats", "pub", "sub", "resp", "limits", "template", "default_permissions", "authorization"];

/// An error message. It is static so that it cannot leak any part of a token.
pub type AuthError = &'static str;

/// A type of NATS claims.
pub trait Kind: DeserializeOwned + Default {
    /// The required `nats.type`; empty for any.
    const TYPE: &str;
    /// The nkey prefixes allowed in `sub` and in `iss`.
    const SUBJECTS: &str;
    const ISSUERS: &str;
}

/// Times are Unix seconds. Zero or less means unset.
#[derive(Clone, PartialEq, Default, Debug, Deserialize)]
#[serde(default)]
pub struct Token<K> {
    pub sub: String,
    pub iss: String,
    pub aud: String,
    pub name: String,
    pub iat: i64,
    pub nbf: i64,
    pub exp: i64,
    pub nats: K,
}

impl<K: Kind> Token<K> {
    pub fn decode(text: &str) -> Result<Token<K>, AuthError> {
        let claims = verified(text)?;
        if !K::TYPE.is_empty() && claims["nats"]["type"] != K::TYPE {
            return Err("the JWT has the wrong nats.type");
        }
        let token: Token<K> =
            serde_json::from_value(claims).map_err(|_| "a claim of the JWT has a wrong type")?;
        let has_keys = is_key(&token.iss, K::ISSUERS) && is_key(&token.sub, K::SUBJECTS);
        has_keys.then_some(token).ok_or("the JWT's iss or sub is the wrong type of key")
    }

    /// As Unix time in nanoseconds.
    pub fn expiry(&self) -> Option<u64> {
        (self.exp > 0).then(|| (self.exp as u64).saturating_mul(SECOND))
    }

    pub fn has_expired(&self, now: u64) -> bool {
        self.expiry().is_some_and(|at| at <= now)
    }

    pub fn is_current(&self, now: u64) -> bool {
        !self.has_expired(now) && self.nbf <= (now / SECOND) as i64
    }
}

/// Verifies the signature and returns the claims in the layout of version 2.
pub fn verified(text: &str) -> Result<Value, AuthError> {
    const MALFORMED: AuthError = "the JWT is malformed";
    let text = without_newline(text);
    let parts: Vec<&str> = text.splitn(4, '.').collect();
    let (&[header, body, signature], true) = (&*parts, text.len() <= TOKEN_BYTES_MAX) else {
        return Err(MALFORMED);
    };
    let object = |part| {
        let value: Value = serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(part).ok()?).ok()?;
        normalize_like_go(value, false).filter(Value::is_object)
    };
    let (head, mut claims) = object(header).zip(object(body)).ok_or(MALFORMED)?;
    let (algorithm, signed) = match claims["nats"]["version"].as_u64() {
        _ if claims.get("type").is_some() => {
            upgrade(&mut claims).ok_or(MALFORMED)?;
            ("ed25519", body)
        }
        Some(2) => ("ed25519-nkey", &text[..header.len() + 1 + body.len()]),
        _ => return Err("the JWT version is not supported: use 1 or 2"),
    };
    let header_is =
        |key: &str, word: &str| head[key].as_str().is_some_and(|value| value.eq_ignore_ascii_case(word));
    if !header_is("typ", "JWT") || !header_is("alg", algorithm) {
        return Err("the JWT header has an unsupported typ or alg");
    }
    let signature = BASE64_URL_SAFE_NO_PAD.decode(signature).map_err(|_| MALFORMED)?;
    let is_signed =
        claims["iss"].as_str().is_some_and(|issuer| verifies(issuer, signed.as_bytes(), &signature));
    is_signed.then_some(claims).ok_or("the JWT signature is invalid")
}

/// Clients often send a token as they read it from a file, with its line ending.
pub(crate) fn without_newline(text: &str) -> &str {
    text.trim_end_matches(['\r', '\n'])
}

/// Lowercases names and drops null members, as Go's decoder does. nsc writes JWTs that need this.
/// The names in a map of subjects keep their case.
fn normalize_like_go(value: Value, has_subjects: bool) -> Option<Value> {
    match value {
        Value::Array(items) => items
            .into_iter()
            .map(|item| normalize_like_go(item, false).filter(|item| !item.is_array() && !item.is_null()))
            .collect(),
        Value::Object(members) => {
            let mut read = serde_json::Map::new();
            for (name, value) in members.into_iter().filter(|(_, value)| !value.is_null()) {
                let name =
                    if has_subjects || name.len() == KEY_LENGTH { name } else { name.to_ascii_lowercase() };
                let is_map = !has_subjects && name == "mappings";
                let is_list = !has_subjects && value.is_array() && OBJECTS.contains(&&*name);
                if is_list || read.insert(name, normalize_like_go(value, is_map)?).is_some() {
                    return None;
                }
            }
            Some(read.into())
        }
        other => Some(other),
    }
}

/// Converts version 1 claims, which have another layout and no user limits.
fn upgrade(claims: &mut Value) -> Option<()> {
    let claims = claims.as_object_mut()?;
    let moved = ["type", "tags", "issuer_account"].map(|name| claims.remove_entry(name));
    let nats = claims.entry("nats").or_insert(json!({})).as_object_mut()?;
    let kind = nats.remove("type").map(|kind| ("kind".to_owned(), kind));
    nats.extend(moved.into_iter().flatten().chain(kind));
    for limit in ["subs", "data", "payload"] {
        nats.entry(limit).or_insert(json!(-1));
    }
    Some(())
}

/// Encodes and signs a JWT of the given type, issued at `now`.
pub fn encode(kind: &str, mut claims: Value, issuer: &KeyPair, now: u64) -> String {
    (claims["iss"], claims["iat"]) = (json!(issuer.public_key()), json!(now / SECOND));
    (claims["nats"]["type"], claims["nats"]["version"]) = (json!(kind), json!(2));
    claims["jti"] = json!(format!("{:X}", Sha256::digest(claims.to_string())));
    let parts = [r#"{"typ":"JWT","alg":"ed25519-nkey"}"#, &claims.to_string()]
        .map(|part| BASE64_URL_SAFE_NO_PAD.encode(part));
    let signed = parts.join(".");
    format!("{signed}.{}", sign(issuer, signed.as_bytes()))
}

/// Returns the signature in base64url.
pub fn sign(key: &KeyPair, message: &[u8]) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(key.sign(message).expect("a signing key has its seed"))
}

/// Accepts both base64 alphabets, with or without padding, because clients differ.
pub fn is_signed(key: &str, message: &[u8], signature: &str) -> bool {
    let plain = without_newline(signature).trim_end_matches('=').replace('+', "-").replace('/', "_");
    BASE64_URL_SAFE_NO_PAD.decode(plain).is_ok_and(|signature| verifies(key, message, &signature))
}

fn verifies(key: &str, message: &[u8], signature: &[u8]) -> bool {
    KeyPair::from_public_key(key).is_ok_and(|key| key.verify(message, signature).is_ok())
}

/// Whether `text` is a public nkey with one of the prefixes in `kinds`.
pub fn is_key(text: &str, kinds: &str) -> bool {
    text.starts_with(|first| kinds.contains(first)) && nkeys::from_public_key(text).is_ok()
}

/// Extracts the JWT from a plain or `.creds` file.
pub fn in_file(text: &str) -> &str {
    text.split_whitespace().find(|word| word.starts_with("eyJ")).unwrap_or_default()
}
