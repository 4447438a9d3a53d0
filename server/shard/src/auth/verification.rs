//! Credential checks and their results.

use super::grant::Login;
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;

/// A check that runs on another thread.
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
    /// For the auth service, which answers with a control command.
    Login(Box<Login>),
}

impl Verification {
    /// Whether this is a correct plain secret. The comparison takes constant time.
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

/// The result of a verification.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Verdict {
    Proven,
    Unproven,
}

/// The result of looking up credentials.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum UserMatch {
    /// No user matches, for this reason.
    Nobody(&'static str),
    /// The number of a user.
    User(u32),
    /// This user, if the verification succeeds.
    Unproven(u32, Verification),
    /// The auth service decides.
    Delegated,
}

impl UserMatch {
    pub const WRONG: &str = "wrong password, token or signature";

    /// Resolves a plain secret immediately.
    pub fn compared(self) -> UserMatch {
        match self {
            UserMatch::Unproven(user, verification) if verification.is_evident() => UserMatch::User(user),
            UserMatch::Unproven(_, Verification::Plain { .. }) => UserMatch::Nobody(UserMatch::WRONG),
            claim => claim,
        }
    }
}
