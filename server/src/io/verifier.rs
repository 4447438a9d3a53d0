//! Checks proofs of identity, for as long as that takes: see [`super::offload`] for where.

use crate::authority::token::is_signed;
use ringbolt_shard::auth::{Access, Credential, Secret, User, Verification};
use std::collections::{HashMap, HashSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// What hashes were proven by, so that who said it goes on when it is hashed anew.
#[derive(Default)]
pub struct Proven(Mutex<HashMap<String, String>>);

impl Proven {
    fn secrets(&self) -> MutexGuard<'_, HashMap<String, String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn check(&self, verification: &Verification) -> bool {
        let proven = is_proven(verification);
        if let (true, Verification::Bcrypt { hash, secret }) = (proven, verification) {
            self.secrets().insert(hash.clone(), secret.clone());
        }
        proven
    }

    /// Forgets what is of no use with this access.
    pub fn keep_for(&self, access: &Access) {
        let hash = |user: &User| match &user.credential {
            Credential::Password(Secret::Bcrypt(hash)) | Credential::Token(Secret::Bcrypt(hash)) => {
                Some(hash.clone())
            }
            _ => None,
        };
        let hashes: HashSet<String> = access.users().iter().filter_map(hash).collect();
        self.secrets().retain(|hash, _| hashes.contains(hash));
    }

    /// Whether two settings are of one secret, as far as somebody has said it.
    pub fn says_same(&self, before: &Secret, now: &Secret) -> bool {
        let said = match before {
            Secret::Plain(secret) => Some(secret.clone()),
            Secret::Bcrypt(hash) => self.secrets().get(hash).cloned(),
        };
        match (said, now) {
            (Some(secret), Secret::Plain(now)) => secret == *now,
            (Some(secret), Secret::Bcrypt(hash)) => {
                self.check(&Verification::Bcrypt { hash: hash.clone(), secret })
            }
            (None, _) => false,
        }
    }
}

fn is_proven(verification: &Verification) -> bool {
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
        let proof = |secret: &str| Verification::Bcrypt { hash: hash.clone(), secret: secret.to_owned() };
        assert!(is_proven(&proof("secret")));
        assert!(!is_proven(&proof("Secret")));
        assert!(!is_proven(&Verification::Bcrypt { hash: "$2a$".to_owned(), secret: "x".to_owned() }));
    }

    #[test]
    fn a_key_is_proven_by_its_signature_of_the_nonce() {
        let user = KeyPair::new_user();
        let signature = user.sign(b"nonce").expect("a signature");
        let encode = |bytes: &[u8]| base64::Engine::encode(&base64::engine::general_purpose::STANDARD, bytes);
        let proof = |nonce: &str, signature: String| Verification::Signature {
            public_key: user.public_key(),
            message: nonce.into(),
            signature,
        };
        assert!(is_proven(&proof("nonce", encode(&signature))));
        assert!(!is_proven(&proof("other", encode(&signature))));
        assert!(!is_proven(&proof("nonce", "?".to_owned())));
    }
}
