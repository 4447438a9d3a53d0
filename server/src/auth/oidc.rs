//! Validates OpenID Connect tokens (RFC 7519) against the provider's published keys (RFC 7517).

use super::jwt::token::{AuthError, SECOND, without_newline};
use super::trust::Oidc;
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, Validation};
use serde_json::Value;

/// How far the provider's clock may be ahead.
const LEEWAY: u64 = 30 * SECOND;
/// Keys without an id cannot be told apart, and each costs a signature check.
const KEYS_TRIED_MAX: usize = 4;

pub enum Unverified {
    NotJwt,
    /// Newer keys may verify the token.
    ByTheseKeys(AuthError),
}

/// The end of an attempt to read the provider's keys.
pub struct KeysRead {
    /// The location of the JWKS.
    pub from: String,
    /// `None` if the attempt has failed.
    pub keys: Option<Keys>,
    /// The number in the last request for keys before the attempt began.
    pub request: u64,
}

/// Each key with its id and allowed algorithms. A token never chooses the algorithm.
#[derive(Default)]
pub struct Keys(Vec<(Option<String>, DecodingKey, Validation)>);

impl Keys {
    /// Parses a JWKS. Skips symmetric keys and keys that are not for signatures.
    pub fn read(text: &str) -> Result<Keys, AuthError> {
        let set: Value = serde_json::from_str(text).map_err(|_| "the JWKS is not valid JSON")?;
        let usable = |jwk: &Value| {
            let jwk: Jwk = serde_json::from_value(jwk.clone()).ok()?;
            let signs =
                jwk.common.public_key_use.as_ref().is_none_or(|usage| *usage == PublicKeyUse::Signature);
            let key = DecodingKey::from_jwk(&jwk)
                .ok()
                .filter(|key| signs && key.family() != AlgorithmFamily::Hmac)?;
            let mut validation = match jwk.common.key_algorithm {
                Some(algorithm) => Validation::new(Algorithm::try_from(algorithm).ok()?),
                None => Validation::new_for_family(key.family()),
            };
            // `validate_claims` checks these for each grant, with the current time and settings.
            (validation.validate_exp, validation.validate_nbf, validation.validate_aud) =
                (false, false, false);
            Some((jwk.common.key_id, key, validation))
        };
        Ok(Keys(
            set["keys"].as_array().ok_or("the JWKS has no 'keys' array")?.iter().filter_map(usable).collect(),
        ))
    }

    /// Verifies a token's signature and returns its claims.
    pub fn verify(&self, token: &str) -> Result<Value, Unverified> {
        let token = without_newline(token);
        let header = jsonwebtoken::decode_header(token).map_err(|_| Unverified::NotJwt)?;
        let mut named =
            self.0.iter().filter(|(id, ..)| *id == header.kid || header.kid.is_none() && self.0.len() == 1);
        let first =
            named.next().ok_or(Unverified::ByTheseKeys("the token's kid is not in the provider's JWKS"))?;
        let mut decoded = [first].into_iter().chain(named.take(KEYS_TRIED_MAX - 1));
        let data = decoded.find_map(|(_, key, validation)| jsonwebtoken::decode(token, key, validation).ok());
        data.map(|data| data.claims)
            .ok_or(Unverified::ByTheseKeys("the token has an invalid signature or no exp claim"))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Returns the user name, the index of its role, and the expiry as Unix time in nanoseconds.
pub fn validate_claims<'c>(
    claims: &'c Value,
    settings: &Oidc,
    now: u64,
) -> Result<(&'c str, usize, u64), AuthError> {
    let has = |claim: &Value, text: &str| {
        claim == text || claim.as_array().is_some_and(|all| all.iter().any(|one| one == text))
    };
    if claims["iss"] != settings.issuer || !has(&claims["aud"], &settings.audience) {
        return Err("the token's iss or aud does not match oidc.issuer and oidc.audience");
    }
    let time = |claim: &Value| claim.as_f64().map(|seconds| (seconds as u64).saturating_mul(SECOND));
    let has_begun = claims.get("nbf").is_none_or(|claim| time(claim).is_some_and(|at| at <= now + LEEWAY));
    let expiry = time(&claims["exp"])
        .filter(|&at| has_begun && at > now)
        .ok_or("the token has expired, or is not valid yet")?;
    let named =
        claims.get(&settings.claim).or_else(|| claims.pointer(&settings.claim)).unwrap_or(&Value::Null);
    // Only scopes are space-separated (RFC 8693, 4.2): the group "not admin" must not match the role "admin".
    let is_scope = matches!(settings.claim.rsplit('/').next(), Some("scope" | "scp"));
    let scopes = named.as_str().filter(|_| is_scope).unwrap_or_default();
    let role = settings
        .roles
        .iter()
        .position(|role| {
            has(named, &role.name) || scopes.split_ascii_whitespace().any(|scope| scope == role.name)
        })
        .ok_or("the token's role claim matches none of oidc.roles")?;
    Ok((
        claims["sub"].as_str().filter(|name| !name.is_empty()).ok_or("the token has no sub claim")?,
        role,
        expiry,
    ))
}
