//! Matches credentials against the configured users.

use super::grant::{Delegation, Method};
use super::tls::CertificateNames;
use super::verification::{UserMatch, Verification};
use super::{Access, ConnectionType, Credential, Secret, Transports, User};
use ringbolt_protocol::nats::connect::Credentials;

impl Access {
    /// How a login is checked. Where certificates are mapped, an nkey user needs one but is found by its key.
    pub(crate) fn method(
        &self,
        shown: &Credentials,
        names: Option<&CertificateNames>,
        transport: impl Into<ConnectionType>,
    ) -> Method {
        let is_nkey_user = || {
            names.is_some()
                && !shown.nkey.is_empty()
                && self.users.iter().any(|user| user.credential == Credential::Nkey)
        };
        if self.by_certificate.has(transport) && !is_nkey_user() {
            Method::Certificate
        } else {
            Method::of(shown)
        }
    }

    /// Finds the user that the credentials or certificate names select. `challenge` is the nonce to be
    /// signed.
    pub fn claim(
        &self,
        shown: &Credentials,
        challenge: &[u8],
        names: Option<&CertificateNames>,
        transport: impl Into<ConnectionType>,
    ) -> UserMatch {
        let transport = transport.into();
        let is_mapped = self.method(shown, names, transport) == Method::Certificate;
        let user = if is_mapped {
            let user = names.and_then(|names| self.user_of_certificate(names, transport));
            user.filter(|user| matches!(user.credential, Credential::Password(_)))
                .ok_or("the certificate matches no user")
        } else if shown.name_nobody() {
            self.unnamed(transport).and_then(|number| self.user(number)).ok_or("no credentials")
        } else {
            self.users.iter().find(|user| self.is_named(user, shown, transport)).ok_or("no such user")
        };
        if self.delegates(user.ok(), shown) {
            return UserMatch::Delegated;
        }
        let user = match user {
            Ok(user) if shown.name_nobody() && !is_mapped => return UserMatch::User(user.number),
            Ok(user) => user,
            Err(why) => return UserMatch::Nobody(why),
        };
        let verification = match &user.credential {
            Credential::Password(known) => comparison(known, &shown.pass),
            Credential::Token(known) => comparison(known, &shown.auth_token),
            Credential::Nkey => Verification::Signature {
                public_key: user.name.clone(),
                message: challenge.to_vec(),
                signature: shown.sig.clone(),
            },
        };
        UserMatch::Unproven(user.number, verification)
    }

    fn is_named(&self, user: &User, shown: &Credentials, transport: ConnectionType) -> bool {
        match user.credential {
            Credential::Nkey => user.name == shown.nkey,
            _ if !shown.nkey.is_empty() || !user.ways.has(transport) => false,
            Credential::Token(_) => !shown.auth_token.is_empty(),
            // Certificate users have an empty password, which must not admit other clients.
            Credential::Password(_) if shown.pass.is_empty() && self.by_certificate != Transports::NONE => {
                false
            }
            Credential::Password(_) => user.name == shown.user && !user.name.is_empty(),
        }
    }

    /// Whether the auth service handles this login. `user` is the configured user that it names, if any.
    fn delegates(&self, user: Option<&User>, shown: &Credentials) -> bool {
        match &self.delegation {
            Delegation::None => false,
            Delegation::Operator => true,
            Delegation::Oidc if shown.auth_token.starts_with("eyJ") => true,
            Delegation::Oidc => user.is_none() && !(shown.jwt.is_empty() && shown.auth_token.is_empty()),
            Delegation::Callout { auth_users, accounts } => {
                let account = self.account(user.map_or(0, |user| user.account));
                debug_assert!(account.is_some(), "the user's account exists");
                let is_meant =
                    accounts.is_empty() || account.is_some_and(|account| accounts.contains(&account.name));
                is_meant && !user.is_some_and(|user| auth_users.contains(&user.name))
            }
        }
    }
}

fn comparison(known: &Secret, said: &str) -> Verification {
    match known {
        Secret::Plain(known) => Verification::Plain { known: known.clone(), secret: said.to_owned() },
        Secret::Bcrypt(hash) => Verification::Bcrypt { hash: hash.clone(), secret: said.to_owned() },
    }
}
