//! The trust settings: operators, resolver, auth callout and OpenID Connect.

use super::jwt::claims::Operator;
use super::jwt::token::{SECOND, Token};
use ringbolt_shard::auth::{Permissions, Transports};
use std::collections::BTreeMap;
use std::path::PathBuf;

const RESOLVER_INTERVAL_NANOS: u64 = 60 * SECOND;

#[derive(Clone, PartialEq, Default)]
pub struct Trust {
    pub operators: Vec<Token<Operator>>,
    pub resolver: Resolver,
    /// Account JWTs, by public key.
    pub preload: BTreeMap<String, String>,
    /// If not empty, only users of these accounts and the system account may connect.
    pub pinned_accounts: Vec<String>,
    /// The default JWT for clients that send none.
    pub sentinel: String,
    pub callout: Option<CalloutSettings>,
    pub oidc: Option<Oidc>,
    /// The server tags reported in system messages.
    pub tags: Vec<String>,
    /// Other servers may have account JWTs that this one lacks.
    pub has_peers: bool,
    pub has_routes: bool,
    /// How often a full resolver compares its accounts with those of its peers. 0 selects the default.
    pub resolver_interval_nanos: u64,
    /// The local accounts of leaf remotes, which are loaded without waiting for a login.
    pub remote_accounts: Vec<String>,
    /// The transports over which a user with `allowed_connection_types` may connect as a leaf node.
    pub leaf_transports: BTreeMap<String, Transports>,
}

/// Omits the sentinel, which is a bearer token.
impl std::fmt::Debug for Trust {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Trust").field("resolver", &self.resolver).finish_non_exhaustive()
    }
}

/// The source of account JWTs.
#[derive(Clone, PartialEq, Default, Debug)]
pub enum Resolver {
    #[default]
    Memory,
    /// The account key is appended to this URL.
    Url(String),
    Directory(Directory),
}

#[derive(Clone, PartialEq, Default, Debug)]
pub struct Directory {
    pub path: PathBuf,
    /// A cache looks up missing accounts through the system account, and evicts the oldest.
    pub is_cache: bool,
    pub allow_delete: bool,
    /// If false, a deleted account's file is renamed.
    pub hard_delete: bool,
    /// The maximum number of files, and the lifetime of cache entries. 0 means unlimited.
    pub limit: usize,
    pub ttl_nanos: u64,
}

/// An auth callout on a server without an operator.
#[derive(Clone, PartialEq, Default, Debug)]
pub struct CalloutSettings {
    /// The key that signs responses.
    pub issuer: String,
    /// The account in which requests are published.
    pub account: String,
    pub xkey: String,
}

#[derive(Clone, PartialEq, Default, Debug)]
pub struct Oidc {
    pub issuer: String,
    pub audience: String,
    /// A file or a URL.
    pub jwks: String,
    /// The claim that lists roles. The first entry of `roles` that it contains applies.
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
    /// `None` unless this is a full resolver with peers.
    pub fn sync_interval_nanos(&self) -> Option<u64> {
        let is_full = matches!(self.resolver, Resolver::Directory(Directory { is_cache: false, .. }));
        let interval = Some(self.resolver_interval_nanos).filter(|&nanos| nanos > 0);
        (is_full && self.has_peers).then(|| interval.unwrap_or(RESOLVER_INTERVAL_NANOS))
    }

    /// The operator on whose behalf `key` may sign accounts.
    pub fn operator_of(&self, key: &str) -> Option<&Token<Operator>> {
        self.operators.iter().find(|Token { sub, nats, .. }| {
            sub == key && !nats.strict_signing_key_usage || nats.signing_keys.iter().any(|own| own == key)
        })
    }
}

impl Oidc {
    /// Whether `jwks` is a URL. Only HTTPS counts, because anyone on the path could forge keys over HTTP.
    pub fn is_remote(&self) -> bool {
        self.jwks.starts_with("https://")
    }
}
