//! Whose word the authority takes: what the settings say of operators, callouts and OpenID Connect.

use super::claims::Operator;
use super::token::Token;
use ringbolt_shard::auth::Permissions;
use std::collections::BTreeMap;
use std::path::PathBuf;

#[derive(Clone, PartialEq, Default)]
pub struct Trust {
    pub operators: Vec<Token<Operator>>,
    pub resolver: Resolver,
    /// JWTs of accounts, by key.
    pub preload: BTreeMap<String, String>,
    /// If there are some, only users of these and of the system account may connect.
    pub pinned_accounts: Vec<String>,
    /// The JWT of clients that show none.
    pub sentinel: String,
    pub callout: Option<CalloutSettings>,
    pub oidc: Option<Oidc>,
    /// What this server is to those who ask.
    pub tags: Vec<String>,
}

/// The sentinel is a bearer token.
impl std::fmt::Debug for Trust {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Trust").field("resolver", &self.resolver).finish_non_exhaustive()
    }
}

/// Where the JWTs of accounts come from.
#[derive(Clone, PartialEq, Default, Debug)]
pub enum Resolver {
    #[default]
    Memory,
    /// Behind it stands the key.
    Url(String),
    Directory(Directory),
}

#[derive(Clone, PartialEq, Default, Debug)]
pub struct Directory {
    pub path: PathBuf,
    /// What it lacks is asked for in the system account, and what is oldest makes room.
    pub is_cache: bool,
    pub allow_delete: bool,
    /// Otherwise a file is renamed.
    pub hard_delete: bool,
    /// Files, and how long those of a cache count; 0: no limit.
    pub limit: usize,
    pub ttl_nanos: u64,
}

/// A callout without an operator.
#[derive(Clone, PartialEq, Default, Debug)]
pub struct CalloutSettings {
    /// The key that signs answers.
    pub issuer: String,
    /// Where it is asked.
    pub account: String,
    pub xkey: String,
}

#[derive(Clone, PartialEq, Default, Debug)]
pub struct Oidc {
    pub issuer: String,
    pub audience: String,
    /// A file or a URL.
    pub jwks: String,
    /// The claim that names a role, or several: the first of these counts that it names.
    pub claim: String,
    pub roles: Vec<Role>,
}

#[derive(Clone, PartialEq, Default, Debug)]
pub struct Role {
    pub name: String,
    pub account: String,
    pub permissions: Option<Permissions>,
}

impl Trust {
    /// The operator for which a key may sign accounts.
    pub fn operator_of(&self, key: &str) -> Option<&Token<Operator>> {
        self.operators.iter().find(|Token { sub, nats, .. }| {
            sub == key && !nats.strict_signing_key_usage || nats.signing_keys.iter().any(|own| own == key)
        })
    }
}

impl Oidc {
    /// Whether its keys are at a URL. Without TLS anybody on the way could be the provider.
    pub fn is_remote(&self) -> bool {
        self.jwks.starts_with("https://")
    }
}
