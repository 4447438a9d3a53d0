//! The credentials of the admin listener: the configured ones, and a token that the server makes.
//!
//! That token is only in memory, so it needs no directory, and ends with the process.

use crate::config::{AdminCredentials, Role};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use sha2::{Digest, Sha256};
use std::fmt;

/// Whom the listener admits over TCP. A reload changes it.
#[derive(Debug)]
pub(super) struct Admission {
    pub credentials: AdminCredentials,
    /// An administrator's token, for the link to the live page.
    pub own_token: OwnToken,
    /// The pages of a reader need a credential too.
    pub guards_readers: bool,
}

impl Admission {
    pub fn new() -> Admission {
        Admission {
            credentials: AdminCredentials::default(),
            own_token: OwnToken::new(),
            guards_readers: false,
        }
    }

    /// Whoever replaces the administrator's token also means to end the links that were handed out.
    pub fn change(&mut self, credentials: AdminCredentials, guards_readers: bool) {
        let [before, now] = [&self.credentials, &credentials].map(|all| &all.tokens[Role::Operator as usize]);
        if now.as_ref().is_some_and(|now| !before.as_ref().is_some_and(|before| before.equals(now))) {
            self.own_token = OwnToken::new();
        }
        (self.credentials, self.guards_readers) = (credentials, guards_readers);
    }
}

pub(super) struct OwnToken(pub String);

impl OwnToken {
    pub fn new() -> OwnToken {
        let mut random = [0; 32];
        aws_lc_rs::rand::fill(&mut random).expect("the kernel has random numbers");
        OwnToken(BASE64_URL_SAFE_NO_PAD.encode(random))
    }

    /// Compares digests, so the time taken reveals nothing about the token.
    pub fn is(&self, shown: &[u8]) -> bool {
        Sha256::digest(&self.0) == Sha256::digest(shown)
    }
}

/// The token stays out of logs.
impl fmt::Debug for OwnToken {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("OwnToken")
    }
}
