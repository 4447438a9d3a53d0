//! Validates an account JWT, and checks users and imports against it.

use super::claims::{
    Account, Activation, Export, Import, SigningKey, User, UserLimits, account_of, to_limit,
};
use super::templates;
use super::token::{AuthError, Token, is_key};
use crate::auth::trust::Trust;
use ringbolt_shard::CloseReason;
use ringbolt_shard::auth::account_links::contains;
use ringbolt_shard::auth::account_policy::{
    AccountPolicy, Destination, MAPPINGS_MAX, SubjectMapping, TraceSampling, is_trace_destination,
};
use ringbolt_shard::auth::jwt_authority::{JwtAuthority, Scope};
use ringbolt_shard::auth::{Denial, Grant, LinkKind, Mapping, Method, import_mapping};
use serde::Deserialize;

/// Limits imports and exports separately, because their overlap checks are quadratic.
const IMPORTS_EXPORTS_MAX: usize = 1024;

#[derive(Debug)]
pub struct AccountJwt {
    pub jwt: String,
    pub token: Token<Account>,
    pub imports: Vec<AccountImport>,
    pub policy: AccountPolicy,
}

#[derive(Debug)]
pub struct AccountImport {
    pub kind: LinkKind,
    pub exporter: String,
    /// The exporter's subject, and its mapping in the importing account.
    pub subject: String,
    pub name: Mapping,
    pub activation: Option<Token<Activation>>,
    pub allows_trace: bool,
}

impl AccountJwt {
    pub fn read(jwt: &str) -> Result<AccountJwt, AuthError> {
        let token = Token::<Account>::decode(jwt)?;
        let Account { imports, exports, limits, signing_keys, default_permissions, authorization, .. } =
            &token.nats;
        let is_within = |count: usize, limit: i64| {
            count <= IMPORTS_EXPORTS_MAX && (*limits == Default::default() || count <= to_limit(limit))
        };
        if !is_within(imports.len(), limits.imports) || !is_within(exports.len(), limits.exports) {
            return Err("the account has too many imports or exports");
        }
        let has_keys = signing_keys.iter().all(|signer| is_key(signer.key(), "A"))
            && authorization.auth_users.iter().all(|user| is_key(user, "U"))
            && (authorization.xkey.is_empty() || nkeys::XKey::from_public_key(&authorization.xkey).is_ok());
        if !has_keys {
            return Err("the account JWT contains a key of the wrong type");
        }
        default_permissions.permissions()?;
        check_exports(exports, limits.wildcards || limits.exports == -1 || *limits == Default::default())?;
        let imports = imports
            .iter()
            .map(|import| parse_import(import, &token.sub))
            .collect::<Result<Vec<AccountImport>, AuthError>>()?;
        let services = imports.iter().filter(|import| import.kind == LinkKind::Service);
        let local = |import: &AccountImport| {
            import_mapping::link(import.kind, 0, &import.subject, 0, &import.name).pattern
        };
        if overlap(&services.map(|import| (&*import.exporter, local(import))).collect::<Vec<_>>()) {
            return Err("the account's service imports overlap");
        }
        Ok(AccountJwt { jwt: jwt.to_owned(), policy: parse_policy(&token.nats)?, token, imports })
    }

    pub fn signer(&self, key: &str) -> Option<&SigningKey> {
        self.token.nats.signing_keys.iter().rfind(|signer| signer.key() == key)
    }

    /// Whether `key` may sign on behalf of this account.
    pub fn accepts_issuer(&self, key: &str, trust: &Trust) -> bool {
        let is_lax = trust
            .operator_of(&self.token.iss)
            .is_some_and(|operator| !operator.nats.strict_signing_key_usage);
        self.signer(key).is_some() || key == self.token.sub && is_lax
    }

    /// What the shards need to judge the users that are not connected.
    pub(crate) fn authority(&self, trust: &Trust) -> JwtAuthority {
        let Token { sub, nats, .. } = &self.token;
        let own = self.accepts_issuer(sub, trust).then(|| (sub.clone(), Scope::default()));
        let signers = nats.signing_keys.iter().map(|signer| {
            (signer.key().to_owned(), signer.template().map(templates::scope).unwrap_or_default())
        });
        JwtAuthority {
            revocations: nats.revocations.0.clone(),
            signers: own.into_iter().chain(signers).collect(),
            default_permissions: nats.default_permissions.permissions().ok().flatten(),
        }
    }

    /// Validates a user JWT against this account, whose id is `number`. Returns the grant and the effective
    /// limits.
    pub fn grant(
        &self,
        number: u16,
        user: &Token<User>,
        method: Method,
        trust: &Trust,
        now: u64,
    ) -> Result<(Grant, UserLimits), Denial> {
        let (account, deny) = (&self.token, |reason, cause| Err(Denial::new(reason, cause)));
        let Some(operator) = trust.operator_of(&account.iss) else {
            return deny(CloseReason::Disowned, "the account is not signed by a trusted operator");
        };
        if !account.is_current(now) || !operator.is_current(now) {
            return deny(
                CloseReason::AccountExpired,
                "the account or its operator has expired, or is not valid yet",
            );
        }
        if account.nats.revocations.cover(user) {
            return deny(CloseReason::Revoked, "the user is revoked");
        }
        if !self.accepts_issuer(&user.iss, trust) {
            return deny(CloseReason::Disowned, "the user's issuer is not a signing key of the account");
        }
        let user_limits = self.limits_of(user)?;
        if user_limits.bearer_token && account.nats.limits.disallow_bearer {
            return Err("the account does not allow bearer tokens".into());
        }
        let mut grant = grant(number, user, method, &user_limits)?;
        if grant.permissions.is_none() {
            grant.permissions = account.nats.default_permissions.permissions()?;
        }
        grant.subscriptions_max = grant.subscriptions_max.min(to_limit(account.nats.limits.subs));
        grant.payload_bytes_max = grant.payload_bytes_max.min(to_limit(account.nats.limits.payload));
        [account.expiry(), operator.expiry()]
            .into_iter()
            .for_each(|at| grant.end_by(at, CloseReason::AccountExpired));
        Ok((grant, user_limits))
    }

    fn limits_of(&self, user: &Token<User>) -> Result<UserLimits, AuthError> {
        let Some(template) = self.signer(&user.iss).and_then(SigningKey::template) else {
            return Ok(user.nats.user_limits.clone());
        };
        if !user.nats.user_limits.are_empty() {
            return Err("a user issued by a scoped signing key must not set permissions or limits");
        }
        let [publish, sub] =
            [&template.publish, &template.sub].map(|list| templates::fill(list, user, &self.token));
        let [subs, payload] = [template.subs, template.payload].map(|limit| limit.or(Some(-1)));
        Ok(UserLimits { publish: publish?, sub: sub?, subs, payload, ..template.clone() })
    }

    /// Whether a trace follows messages through an import from this account. The receiving side decides.
    pub fn allows_trace(&self, import: &AccountImport) -> bool {
        let covers =
            |export: &&Export| export.kind == "service" && contains(&export.subject, &import.subject);
        match import.kind {
            LinkKind::Stream => import.allows_trace,
            LinkKind::Service => {
                self.token.nats.exports.iter().filter(covers).all(|export| export.allow_trace)
            }
        }
    }

    /// Whether this account allows the import.
    pub fn exports(&self, import: &AccountImport, importer: &str, trust: &Trust, now: u64) -> bool {
        let covers = |export: &&Export| {
            kind(&export.kind) == Ok(import.kind) && contains(&export.subject, &import.subject)
        };
        let admits = |export: &Export| match export.account_token_position {
            0 if export.token_req => import.activation.as_ref().is_some_and(|token| {
                let is_own = self.accepts_issuer(&token.iss, trust);
                is_own && token.is_current(now) && !export.revocations.cover(token)
            }),
            0 => true,
            index => import.subject.split('.').nth(index - 1) == Some(importer),
        };
        // nats-server consults an arbitrary matching export. Here all of them must allow it.
        let mut covering = self.token.nats.exports.iter().filter(covers).peekable();
        covering.peek().is_some() && covering.all(admits)
    }
}

/// Builds a grant from the user's limits alone, without those of the account.
pub fn grant(
    account: u16,
    user: &Token<User>,
    method: Method,
    user_limits: &UserLimits,
) -> Result<Grant, AuthError> {
    let is_callout = method == Method::Callout;
    // nats-server ignores the limits of callout users, so services omit them.
    let limit = |limit: Option<i64>| match limit.unwrap_or(0) {
        0 if is_callout => usize::MAX,
        limit => to_limit(limit),
    };
    Ok(Grant {
        account,
        method,
        issuer: user.iss.clone(),
        user: if is_callout && !user.name.is_empty() { &user.name } else { &user.sub }.clone(),
        permissions: user_limits.permissions()?,
        subscriptions_max: limit(user_limits.subs),
        payload_bytes_max: limit(user_limits.payload),
        expiry: user.expiry().map(|at| (at, CloseReason::Expired)),
    })
}

fn kind(name: &str) -> Result<LinkKind, AuthError> {
    match name {
        "stream" => Ok(LinkKind::Stream),
        "service" => Ok(LinkKind::Service),
        _ => Err("an import or export is neither stream nor service"),
    }
}

fn check_exports(exports: &[Export], allows_wildcards: bool) -> Result<(), AuthError> {
    for export in exports {
        kind(&export.kind)?;
        let pattern = import_mapping::pattern(&export.subject).ok_or("an export has no subject")?;
        if pattern.has_wildcard() && !allows_wildcards {
            return Err("the account's limits do not allow wildcard exports");
        }
        if export
            .account_token_position
            .checked_sub(1)
            .is_some_and(|index| pattern.tokens().nth(index) != Some("*"))
        {
            return Err("account_token_position does not point at a * in the export's subject");
        }
    }
    let all: Vec<_> = exports.iter().map(|export| (&*export.kind, export.subject.clone())).collect();
    if overlap(&all) { Err("exports overlap") } else { Ok(()) }
}

/// Whether any pattern contains another in the same group.
fn overlap(patterns: &[(&str, String)]) -> bool {
    patterns.iter().enumerate().any(|(index, (group, one))| {
        patterns[..index]
            .iter()
            .any(|(of, other)| of == group && (contains(one, other) || contains(other, one)))
    })
}

fn parse_policy(account: &Account) -> Result<AccountPolicy, AuthError> {
    if account.mappings.len() > MAPPINGS_MAX {
        return Err("the account has too many mappings");
    }
    let or_all = |percent| if percent == 0 { 100 } else { percent };
    let mut policy = AccountPolicy { stream_tiers: account.limits.tiers(), ..AccountPolicy::default() };
    for (source, list) in &account.mappings {
        let mut destinations = Vec::<Destination>::deserialize(list)
            .or(Err("a mapping is not a list of subjects and weights"))?;
        destinations.iter_mut().for_each(|destination| destination.weight = or_all(destination.weight));
        policy.mappings.push(SubjectMapping::new(source, destinations)?);
    }
    if let Some(trace) = &account.trace {
        if trace.sampling > 100 || !is_trace_destination(trace.dest.as_bytes()) {
            return Err("the account's trace needs a dest without wildcards and a sampling up to 100");
        }
        policy.trace =
            Some(TraceSampling { destination: trace.dest.clone(), percent: or_all(trace.sampling) });
    }
    Ok(policy)
}

fn parse_import(import: &Import, importer: &str) -> Result<AccountImport, AuthError> {
    let kind = kind(&import.kind)?;
    let renamed = |subject, to| (subject, import_mapping::numbered(kind, subject, to).map(Mapping::To));
    let (subject, name) = match (import.to.as_str(), import.local_subject.as_str()) {
        ("", "") => (import.subject.as_str(), Ok(Mapping::Same)),
        ("", local) => renamed(&import.subject, local),
        (prefix, "") if kind == LinkKind::Stream => (import.subject.as_str(), import_mapping::prefix(prefix)),
        (there, "") => renamed(there, &import.subject),
        _ => return Err("an import has both 'to' and 'local_subject'"),
    };
    let name =
        name.ok().filter(|_| import_mapping::pattern(subject).is_some() && is_key(&import.account, "A"));
    let name = name.ok_or("an import has a missing or invalid account, subject or local subject")?;
    let activation =
        (!import.token.is_empty()).then(|| Token::<Activation>::decode(&import.token)).transpose()?;
    let is_for_it = |Token { sub, iss, nats, .. }: &Token<Activation>| {
        let is_between_them = sub == importer && account_of(&nats.issuer_account, iss) == import.account;
        is_between_them && nats.kind == import.kind && contains(&nats.subject, subject)
    };
    if !activation.as_ref().is_none_or(is_for_it) {
        return Err("an activation token does not match its import");
    }
    Ok(AccountImport {
        kind,
        exporter: import.account.clone(),
        subject: subject.to_owned(),
        name,
        activation,
        allows_trace: import.allow_trace,
    })
}
