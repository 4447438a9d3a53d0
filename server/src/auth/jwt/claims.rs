//! The claims of operator, account and user JWTs, named as in `nats-io/jwt`. A limit of -1 means unlimited,
//! and a missing limit is 0.

use super::token::{Kind, Token};
use ringbolt_streams::AccountLimits;
use serde::Deserialize;
use std::collections::BTreeMap;

#[derive(Clone, PartialEq, Default, Debug, Deserialize)]
#[serde(default)]
pub struct Operator {
    pub signing_keys: Vec<String>,
    pub system_account: String,
    pub account_server_url: String,
    /// Accounts and users must be signed with signing keys, not identity keys.
    pub strict_signing_key_usage: bool,
}

#[derive(Clone, PartialEq, Default, Debug, Deserialize)]
#[serde(default)]
pub struct Account {
    pub imports: Vec<Import>,
    pub exports: Vec<Export>,
    pub limits: Limits,
    pub signing_keys: Vec<SigningKey>,
    pub revocations: Revocations,
    pub default_permissions: UserLimits,
    pub authorization: Callout,
    pub tags: Vec<String>,
    pub mappings: BTreeMap<String, serde_json::Value>,
    pub trace: Option<Trace>,
}

#[derive(Clone, PartialEq, Default, Debug, Deserialize)]
#[serde(default)]
pub struct Trace {
    pub dest: String,
    /// In percent. 0 means 100.
    pub sampling: u8,
}

#[derive(Clone, PartialEq, Default, Debug, Deserialize)]
#[serde(default)]
pub struct Limits {
    pub subs: i64,
    pub payload: i64,
    pub conn: i64,
    pub leaf: i64,
    pub imports: i64,
    pub exports: i64,
    pub wildcards: bool,
    pub disallow_bearer: bool,
    #[serde(flatten)]
    pub untiered: StreamLimits,
    /// By replica count: `r1`, `r3`. Claim names are lowercased when they are read.
    pub tiered_limits: BTreeMap<String, StreamLimits>,
}

#[derive(Clone, PartialEq, Default, Debug, Deserialize)]
#[serde(default)]
pub struct StreamLimits {
    mem_storage: i64,
    disk_storage: i64,
    streams: i64,
    consumer: i64,
    max_ack_pending: i64,
    mem_max_stream_bytes: i64,
    disk_max_stream_bytes: i64,
    max_bytes_required: bool,
}

impl StreamLimits {
    fn to_limits(&self) -> AccountLimits {
        let or_unlimited = |most: i64| if most > 0 { most } else { -1 };
        AccountLimits {
            max_memory: self.mem_storage,
            max_storage: self.disk_storage,
            max_streams: self.streams,
            max_consumers: self.consumer,
            max_ack_pending: or_unlimited(self.max_ack_pending),
            memory_max_stream_bytes: or_unlimited(self.mem_max_stream_bytes),
            storage_max_stream_bytes: or_unlimited(self.disk_max_stream_bytes),
            max_bytes_required: self.max_bytes_required,
        }
    }
}

fn has_storage(limits: &AccountLimits) -> bool {
    limits.max_memory != 0 || limits.max_storage != 0
}

impl Limits {
    /// An account without any storage has no streams. With tiers, these are the sums of their storage.
    pub fn streams(&self) -> Option<AccountLimits> {
        let add = |one: i64, other: i64| if one.min(other) < 0 { -1 } else { one.saturating_add(other) };
        let limits = self.tiers().map_or(self.untiered.to_limits(), |tiers| AccountLimits {
            max_memory: tiers.values().map(|tier| tier.max_memory).fold(0, add),
            max_storage: tiers.values().map(|tier| tier.max_storage).fold(0, add),
            ..AccountLimits::NONE
        });
        Some(limits).filter(has_storage)
    }

    /// By number of replicas. If a JWT has untiered limits too, its tiers apply only if `R1` is among them.
    pub fn tiers(&self) -> Option<BTreeMap<u8, AccountLimits>> {
        let tiers: BTreeMap<_, _> = self
            .tiered_limits
            .iter()
            .filter_map(|(name, own)| Some((name.strip_prefix('r')?.parse().ok()?, own.to_limits())))
            .collect();
        let applies = tiers.contains_key(&1) || !has_storage(&self.untiered.to_limits());
        (applies && !tiers.is_empty()).then_some(tiers)
    }
}

#[derive(Clone, PartialEq, Debug, Deserialize)]
#[serde(untagged)]
pub enum SigningKey {
    Plain(String),
    /// Users issued by this key get the template's limits and must have none of their own.
    Scoped {
        kind: ScopeKind,
        key: String,
        #[serde(default)]
        template: Box<UserLimits>,
    },
}

#[derive(Clone, PartialEq, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScopeKind {
    UserScope,
}

/// Maps a key, or `*` for all, to a time. Tokens issued at or before it are revoked.
#[derive(Clone, PartialEq, Default, Debug, Deserialize)]
pub struct Revocations(pub(crate) BTreeMap<String, i64>);

#[derive(Clone, PartialEq, Default, Debug, Deserialize)]
#[serde(default)]
pub struct Callout {
    pub auth_users: Vec<String>,
    pub allowed_accounts: Vec<String>,
    pub xkey: String,
}

#[derive(Clone, PartialEq, Default, Debug, Deserialize)]
#[serde(default)]
pub struct Export {
    pub subject: String,
    #[serde(rename = "type")]
    pub kind: String,
    pub token_req: bool,
    pub allow_trace: bool,
    pub account_token_position: usize,
    pub revocations: Revocations,
}

#[derive(Clone, PartialEq, Default, Debug, Deserialize)]
#[serde(default)]
pub struct Import {
    pub subject: String,
    pub account: String,
    #[serde(rename = "type")]
    pub kind: String,
    pub token: String,
    pub local_subject: String,
    pub allow_trace: bool,
    /// The deprecated form: a stream's prefix, or the exporter's subject of a service.
    pub to: String,
}

#[derive(Clone, PartialEq, Default, Debug, Deserialize)]
#[serde(default)]
pub struct Activation {
    pub subject: String,
    pub kind: String,
    pub issuer_account: String,
}

#[derive(Clone, PartialEq, Default, Debug, Deserialize)]
#[serde(default)]
pub struct User {
    pub issuer_account: String,
    pub tags: Vec<String>,
    #[serde(flatten)]
    pub user_limits: UserLimits,
}

/// A user's permissions, limits and connection restrictions.
#[derive(Clone, PartialEq, Default, Debug, Deserialize)]
#[serde(default)]
pub struct UserLimits {
    #[serde(rename = "pub")]
    pub publish: Subjects,
    pub sub: Subjects,
    pub resp: Option<Responses>,
    pub subs: Option<i64>,
    pub data: Option<i64>,
    pub payload: Option<i64>,
    pub src: Option<Sources>,
    pub times: Vec<TimeRange>,
    pub times_location: String,
    pub bearer_token: bool,
    pub proxy_required: bool,
    pub allowed_connection_types: Vec<String>,
}

#[derive(Clone, PartialEq, Default, Debug, Deserialize)]
#[serde(default)]
pub struct Subjects {
    pub allow: Option<Vec<String>>,
    pub deny: Vec<String>,
}

#[derive(Clone, PartialEq, Default, Debug, Deserialize)]
#[serde(default)]
pub struct Responses {
    pub max: i64,
    /// In nanoseconds.
    pub ttl: i64,
}

/// CIDR networks.
#[derive(Clone, PartialEq, Debug, Deserialize)]
#[serde(untagged)]
pub enum Sources {
    List(Vec<String>),
    WithCommas(String),
}

/// As `HH:MM:SS`.
#[derive(Clone, PartialEq, Default, Debug, Deserialize)]
#[serde(default)]
pub struct TimeRange {
    pub start: String,
    pub end: String,
}

/// The response of an auth callout service.
#[derive(Clone, PartialEq, Default, Debug, Deserialize)]
#[serde(default)]
pub struct CalloutResponse {
    pub jwt: String,
    pub error: String,
}

/// An operator's signed request to delete accounts.
#[derive(Clone, PartialEq, Default, Debug, Deserialize)]
#[serde(default)]
pub struct Deletion {
    pub accounts: Vec<String>,
}

macro_rules! kinds {
    ($($kind:ty: $name:literal of $subjects:literal by $issuers:literal;)*) => {
        $(impl Kind for $kind {
            const TYPE: &str = $name;
            const SUBJECTS: &str = $subjects;
            const ISSUERS: &str = $issuers;
        })*
    };
}

kinds! {
    Operator: "operator" of "O" by "O";
    Account: "account" of "A" by "O";
    Activation: "activation" of "A" by "A";
    User: "user" of "U" by "A";
    CalloutResponse: "authorization_response" of "U" by "A";
    Deletion: "" of "O" by "O";
}

impl Revocations {
    pub fn cover<K>(&self, token: &Token<K>) -> bool {
        [&*token.sub, "*"].iter().any(|key| self.0.get(*key).is_some_and(|&until| until >= token.iat))
    }
}

impl SigningKey {
    pub fn key(&self) -> &str {
        let (SigningKey::Plain(key) | SigningKey::Scoped { key, .. }) = self;
        key
    }

    pub fn template(&self) -> Option<&UserLimits> {
        if let SigningKey::Scoped { template, .. } = self { Some(template) } else { None }
    }
}

/// The account that a token claims to belong to: `issuer_account`, or else its issuer.
pub fn account_of<'t>(issuer_account: &'t str, issuer: &'t str) -> &'t str {
    if issuer_account.is_empty() { issuer } else { issuer_account }
}

/// Converts -1 to unlimited and other negative values to 0.
pub fn to_limit(limit: i64) -> usize {
    usize::try_from(limit).unwrap_or(if limit == -1 { usize::MAX } else { 0 })
}
