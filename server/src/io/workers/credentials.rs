//! Verifies passwords and nkey signatures. [`super::verification_pool`] provides the threads.

use crate::auth::jwt::token::is_signed;
use ringbolt_shard::auth::{Access, Credential, Secret, User, Verification};
use std::collections::{HashMap, HashSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The secrets that matched each hash, so that clients stay connected when a reload rehashes their password.
#[derive(Default)]
pub struct VerifiedSecrets(Mutex<HashMap<String, String>>);

impl VerifiedSecrets {
    fn secrets(&self) -> MutexGuard<'_, HashMap<String, String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn check(&self, verification: &Verification) -> bool {
        let is_valid = verify(verification);
        if let (true, Verification::Bcrypt { hash, secret }) = (is_valid, verification) {
            self.secrets().insert(hash.clone(), secret.clone());
        }
        is_valid
    }

    /// Drops the entries for hashes that `access` does not use.
    pub fn retain_for(&self, access: &Access) {
        let hash = |user: &User| match &user.credential {
            Credential::Password(Secret::Bcrypt(hash)) | Credential::Token(Secret::Bcrypt(hash)) => {
                Some(hash.clone())
            }
            _ => None,
        };
        let hashes: HashSet<String> = access.users().iter().filter_map(hash).collect();
        self.secrets().retain(|hash, _| hashes.contains(hash));
    }

    /// Whether both values stand for the same secret. For a hash, this is known only if a client has logged
    /// in with it.
    pub fn is_same_secret(&self, before: &Secret, now: &Secret) -> bool {
        let known = match before {
            Secret::Plain(secret) => Some(secret.clone()),
            Secret::Bcrypt(hash) => self.secrets().get(hash).cloned(),
        };
        match (known, now) {
            (Some(secret), Secret::Plain(now)) => secret == *now,
            (Some(secret), Secret::Bcrypt(hash)) => {
                self.check(&Verification::Bcrypt { hash: hash.clone(), secret })
            }
            (None, _) => false,
        }
    }
}

fn verify(verification: &Verification) -> bool {
    match verification {
        Verification::Bcrypt { hash, secret } => bcrypt::verify(secret, hash).unwrap_or(false),
        Verification::Signature { public_key, message, signature } => {
            is_signed(public_key, message, signature)
        }
        Verification::Plain { .. } | Verification::Login(_) => verification.is_evident(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nkeys::KeyPair;

    #[test]
    fn a_password_is_proven_by_its_hash() {
        let hash = bcrypt::hash("secret", 4).expect("a hash");
        let credential =
            |secret: &str| Verification::Bcrypt { hash: hash.clone(), secret: secret.to_owned() };
        assert!(verify(&credential("secret")));
        assert!(!verify(&credential("Secret")));
        assert!(!verify(&Verification::Bcrypt { hash: "$2a$".to_owned(), secret: "x".to_owned() }));
    }

    #[test]
    fn a_key_is_proven_by_its_signature_of_the_nonce() {
        let user = KeyPair::new_user();
        let signature = user.sign(b"nonce").expect("a signature");
        let encode = |bytes: &[u8]| base64::Engine::encode(&base64::engine::general_purpose::STANDARD, bytes);
        let credential = |nonce: &str, signature: String| Verification::Signature {
            public_key: user.public_key(),
            message: nonce.into(),
            signature,
        };
        assert!(verify(&credential("nonce", encode(&signature))));
        assert!(!verify(&credential("other", encode(&signature))));
        assert!(!verify(&credential("nonce", "?".to_owned())));
    }
}
