//! What is left to be checked of credentials.

use super::grant::Login;
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;

/// A proof that another thread checks.
#[derive(Clone, PartialEq, Eq)]
pub enum Verification {
    Plain {
        known: String,
        secret: String,
    },
    Bcrypt {
        hash: String,
        secret: String,
    },
    Signature {
        public_key: String,
        message: Vec<u8>,
        signature: String,
    },
    /// For the authority, which answers by a decree.
    Login(Box<Login>),
}

impl Verification {
    /// Whether it is a plain secret, and the right one. How long this takes tells nothing of that.
    pub fn is_evident(&self) -> bool {
        let Verification::Plain { known, secret } = self else { return false };
        known.as_bytes().ct_eq(secret.as_bytes()).into()
    }
}

impl std::fmt::Debug for Verification {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(match self {
            Verification::Plain { .. } => "Plain",
            Verification::Bcrypt { .. } => "Bcrypt",
            Verification::Signature { .. } => "Signature",
            Verification::Login(_) => "Login",
        })
    }
}

/// What a verification found.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Verdict {
    Proven,
    Unproven,
}

/// What credentials lead to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum UserMatch {
    /// And why.
    Nobody(&'static str),
    /// The number of a user.
    User(u32),
    /// That user, if it can be verified.
    Unproven(u32, Verification),
    /// The authority decides.
    Delegated,
}

impl UserMatch {
    pub const WRONG: &str = "wrong password, token or signature";

    /// With a plain secret compared at once.
    pub fn compared(self) -> UserMatch {
        match self {
            UserMatch::Unproven(user, verification) if verification.is_evident() => UserMatch::User(user),
            UserMatch::Unproven(_, Verification::Plain { .. }) => UserMatch::Nobody(UserMatch::WRONG),
            claim => claim,
        }
    }
}
