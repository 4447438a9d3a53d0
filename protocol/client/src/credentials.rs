//! Credentials, and the PROOF frame that presents them.

use crate::error::{Error, Result};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use nkeys::KeyPair;
use ringbolt_protocol::native::control::{Challenge, Proof};
use std::fmt;

/// What a client logs in with. Unused fields are empty.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Credentials {
    pub user: String,
    pub password: String,
    /// The server's token, or one from an OpenID Connect provider.
    pub token: String,
    /// A user JWT. It needs `seed` unless it is a bearer token.
    pub jwt: String,
    /// The secret of an nkey, starting with `SU`.
    pub seed: String,
}

impl Credentials {
    /// Parses a `.creds` file, or a file with only an nkey seed or a bearer JWT.
    pub fn parse(text: &str) -> Result<Credentials> {
        let find = |prefix| {
            let mut lines = text.split(['\r', '\n']).map(str::trim);
            lines.find(|line| line.starts_with(prefix) && !line.contains(' ')).unwrap_or_default().to_owned()
        };
        let credentials = Credentials { jwt: find("eyJ"), seed: find("SU"), ..Credentials::default() };
        if credentials.key()?.is_none() && credentials.jwt.is_empty() {
            return Err(Error::Invalid("the credentials contain neither a user JWT nor a user seed".into()));
        }
        Ok(credentials)
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Credentials::default()
    }

    pub(crate) fn key(&self) -> Result<Option<KeyPair>> {
        if self.seed.is_empty() {
            return Ok(None);
        }
        let seed = self.seed.trim();
        let key = (seed.len() == 58).then(|| KeyPair::from_seed(seed).ok()).flatten();
        let reason = "invalid nkey seed: expected 58 characters that start with SU and have a valid checksum";
        key.map(Some).ok_or_else(|| Error::Invalid(reason.into()))
    }

    pub(crate) fn prove(&self, challenge: &Challenge<'_>, send: impl FnOnce(Proof<'_>)) -> Result<()> {
        let key = self.key()?;
        let signature = key.as_ref().map(|key| key.sign(&challenge.message())).transpose();
        let signature = signature.map_err(|error| Error::Invalid(format!("cannot sign: {error}")))?;
        send(Proof {
            correlation_id: 0,
            user: &self.user,
            password: &self.password,
            token: &self.token,
            nkey: &key.filter(|_| self.jwt.is_empty()).map(|key| key.public_key()).unwrap_or_default(),
            jwt: &self.jwt,
            signature: &BASE64_URL_SAFE_NO_PAD.encode(signature.unwrap_or_default()),
        });
        Ok(())
    }
}

/// Omits the secrets.
impl fmt::Debug for Credentials {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Credentials").field("user", &self.user).finish_non_exhaustive()
    }
}
