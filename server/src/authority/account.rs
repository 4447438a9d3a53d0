//! The JWT of an account, checked in itself, and what it grants: to users, and to accounts that import.

use super::claims::{Account, Activation, Export, Import, SigningKey, Terms, User, account_of, most};
use super::templates;
use super::token::{Fault, Token, is_key};
use super::trust::Trust;
use ringbolt_shard::CloseReason;
use ringbolt_shard::auth::account_links::contains;
use ringbolt_shard::auth::{Denial, Grant, LinkKind, Mapping, Method, import_mapping};

/// Imports of an account, and its exports: each is compared with the others.
const TRADES_MAX: usize = 1024;

#[derive(Debug)]
pub struct Charter {
    pub jwt: String,
    pub token: Token<Account>,
    pub imports: Vec<Wish>,
}

/// An import.
#[derive(Debug)]
pub struct Wish {
    pub kind: LinkKind,
    pub exporter: String,
    /// As the exporter calls it, and the importer.
    pub subject: String,
    pub name: Mapping,
    pub activation: Option<Token<Activation>>,
}

impl Charter {
    pub fn read(jwt: &str) -> Result<Charter, Fault> {
        let token = Token::<Account>::decode(jwt)?;
        let Account { imports, exports, limits, signing_keys, default_permissions, authorization, .. } =
            &token.nats;
        let is_within = |count: usize, limit: i64| {
            count <= TRADES_MAX && (*limits == Default::default() || count <= most(limit))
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
        let imports =
            imports.iter().map(|import| wish(import, &token.sub)).collect::<Result<Vec<Wish>, Fault>>()?;
        let services = imports.iter().filter(|wish| wish.kind == LinkKind::Service);
        let local = |wish: &Wish| import_mapping::link(wish.kind, 0, &wish.subject, 0, &wish.name).pattern;
        if overlap(&services.map(|wish| (&*wish.exporter, local(wish))).collect::<Vec<_>>()) {
            return Err("the account's service imports overlap");
        }
        Ok(Charter { jwt: jwt.to_owned(), token, imports })
    }

    pub fn signer(&self, key: &str) -> Option<&SigningKey> {
        self.token.nats.signing_keys.iter().rfind(|signer| signer.key() == key)
    }

    /// Whether a key signs for it.
    pub fn is_signed_for_by(&self, key: &str, trust: &Trust) -> bool {
        let is_lax = trust
            .operator_of(&self.token.iss)
            .is_some_and(|operator| !operator.nats.strict_signing_key_usage);
        self.signer(key).is_some() || key == self.token.sub && is_lax
    }

    /// What a user has in this account, which has that number, and by which terms.
    pub fn grant(
        &self,
        number: u16,
        user: &Token<User>,
        method: Method,
        trust: &Trust,
        now: u64,
    ) -> Result<(Grant, Terms), Denial> {
        let (account, deny) = (&self.token, |reason, why| Err(Denial::new(reason, why)));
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
        if !self.is_signed_for_by(&user.iss, trust) {
            return deny(CloseReason::Disowned, "the user's issuer is not a signing key of the account");
        }
        let terms = self.terms_of(user)?;
        if terms.bearer_token && account.nats.limits.disallow_bearer {
            return Err("the account does not allow bearer tokens".into());
        }
        let mut grant = grant(number, user, method, &terms)?;
        if grant.permissions.is_none() {
            grant.permissions = account.nats.default_permissions.permissions()?;
        }
        grant.subscriptions_max = grant.subscriptions_max.min(most(account.nats.limits.subs));
        grant.payload_bytes_max = grant.payload_bytes_max.min(most(account.nats.limits.payload));
        [account.expiry(), operator.expiry()]
            .into_iter()
            .for_each(|at| grant.end_by(at, CloseReason::AccountExpired));
        Ok((grant, terms))
    }

    fn terms_of(&self, user: &Token<User>) -> Result<Terms, Fault> {
        let Some(template) = self.signer(&user.iss).and_then(SigningKey::template) else {
            return Ok(user.nats.terms.clone());
        };
        if !user.nats.terms.are_empty() {
            return Err("a user issued by a scoped signing key must not set permissions or limits");
        }
        let [publish, sub] =
            [&template.publish, &template.sub].map(|list| templates::fill(list, user, &self.token));
        let [subs, payload] = [template.subs, template.payload].map(|limit| limit.or(Some(-1)));
        Ok(Terms { publish: publish?, sub: sub?, subs, payload, ..template.clone() })
    }

    /// Whether it lets that account have what it wishes for.
    pub fn exports(&self, wish: &Wish, importer: &str, trust: &Trust, now: u64) -> bool {
        let covers = |export: &&Export| {
            kind(&export.kind) == Ok(wish.kind) && contains(&export.subject, &wish.subject)
        };
        let admits = |export: &Export| match export.account_token_position {
            0 if export.token_req => wish.activation.as_ref().is_some_and(|token| {
                let is_own = self.is_signed_for_by(&token.iss, trust);
                is_own && token.is_current(now) && !export.revocations.cover(token)
            }),
            0 => true,
            place => wish.subject.split('.').nth(place - 1) == Some(importer),
        };
        // nats-server asks any one of those that cover it: here all must agree.
        let mut covering = self.token.nats.exports.iter().filter(covers).peekable();
        covering.peek().is_some() && covering.all(admits)
    }
}

/// What terms grant, whatever the account says.
pub fn grant(account: u16, user: &Token<User>, method: Method, terms: &Terms) -> Result<Grant, Fault> {
    let is_called = method == Method::Callout;
    // nats-server heeds no limits of a callout's users, and so services leave them out.
    let limit = |limit: Option<i64>| match limit.unwrap_or(0) {
        0 if is_called => usize::MAX,
        limit => most(limit),
    };
    Ok(Grant {
        account,
        method,
        issuer: user.iss.clone(),
        user: if is_called && !user.name.is_empty() { &user.name } else { &user.sub }.clone(),
        permissions: terms.permissions()?,
        subscriptions_max: limit(terms.subs),
        payload_bytes_max: limit(terms.payload),
        expiry: user.expiry().map(|at| (at, CloseReason::Expired)),
    })
}

fn kind(name: &str) -> Result<LinkKind, Fault> {
    match name {
        "stream" => Ok(LinkKind::Stream),
        "service" => Ok(LinkKind::Service),
        _ => Err("an import or export is neither stream nor service"),
    }
}

fn check_exports(exports: &[Export], may_be_wild: bool) -> Result<(), Fault> {
    for export in exports {
        kind(&export.kind)?;
        let pattern = import_mapping::pattern(&export.subject).ok_or("an export has no subject")?;
        if pattern.has_wildcard() && !may_be_wild {
            return Err("the account's limits do not allow wildcard exports");
        }
        if export
            .account_token_position
            .checked_sub(1)
            .is_some_and(|place| pattern.tokens().nth(place) != Some("*"))
        {
            return Err("account_token_position does not point at a * in the export's subject");
        }
    }
    let all: Vec<_> = exports.iter().map(|export| (&*export.kind, export.subject.clone())).collect();
    if overlap(&all) { Err("exports overlap") } else { Ok(()) }
}

/// Whether one pattern contains another of its group.
fn overlap(patterns: &[(&str, String)]) -> bool {
    patterns.iter().enumerate().any(|(place, (group, one))| {
        patterns[..place]
            .iter()
            .any(|(of, other)| of == group && (contains(one, other) || contains(other, one)))
    })
}

fn wish(import: &Import, importer: &str) -> Result<Wish, Fault> {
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
    Ok(Wish { kind, exporter: import.account.clone(), subject: subject.to_owned(), name, activation })
}
