//! What a grant rests on. The same function says what it comes to at a login and after every change.

use super::account;
use super::claims::{Terms, User, account_of};
use super::oidc;
use super::registry::Registry;
use super::token::Token;
use ringbolt_shard::CloseReason;
use ringbolt_shard::auth::{Denial, Grant, Method};

/// Signatures are checked by now; nothing else is.
#[derive(Clone, Debug)]
pub enum Basis {
    Jwt(Box<Token<User>>),
    /// The user that a service has named, and under an operator the one that the client came as.
    Callout {
        user: Box<Token<User>>,
        sentinel: Option<Box<Token<User>>>,
    },
    Oidc(serde_json::Value),
}

pub fn account_key(user: &Token<User>) -> &str {
    account_of(&user.nats.issuer_account, &user.iss)
}

impl Basis {
    /// The JWTs that accounts of an operator must vouch for; that of its own account first.
    pub fn users(&self) -> impl Iterator<Item = &Token<User>> {
        let both = match self {
            Basis::Jwt(user) => [Some(&**user), None],
            Basis::Callout { user, sentinel: Some(sentinel) } => [Some(&**user), Some(&**sentinel)],
            Basis::Callout { .. } | Basis::Oidc(_) => [None, None],
        };
        both.into_iter().flatten()
    }

    /// Whether its account has a service say who such a client is.
    pub fn calls_out(&self, registry: &Registry) -> bool {
        let Basis::Jwt(user) = self else { return false };
        let answering =
            registry.charter(account_key(user)).map(|charter| &charter.token.nats.authorization.auth_users);
        answering.is_some_and(|users| !users.is_empty() && !users.contains(&user.sub))
    }

    pub fn grant(&self, registry: &Registry, now: u64) -> Result<(Grant, Terms), Denial> {
        let disowned = |why| Denial::new(CloseReason::Disowned, why);
        let numbered = |name: &str| {
            Ok::<_, Denial>(registry.entries.get(name).ok_or(disowned("account not found"))?.number)
        };
        match self {
            Basis::Jwt(user) => of_account(user, Method::Jwt, registry, now),
            Basis::Callout { user, sentinel: Some(sentinel) } => {
                let (of_sentinel, _) = of_account(sentinel, Method::Jwt, registry, now)?;
                let (asked, own) = (account_key(sentinel), account_key(user));
                let allowed = &registry
                    .charter(asked)
                    .expect("it has granted")
                    .token
                    .nats
                    .authorization
                    .allowed_accounts;
                if own != asked && !allowed.iter().any(|key| key == own || key == "*") {
                    return Err(disowned("the account is not in the auth callout's allowed_accounts"));
                }
                let (mut grant, terms) = of_account(user, Method::Callout, registry, now)?;
                of_sentinel.expiry.into_iter().for_each(|(at, reason)| grant.end_by(Some(at), reason));
                Ok((grant, terms))
            }
            Basis::Callout { user, sentinel: None } => {
                let is_trusted =
                    registry.trust.callout.as_ref().is_some_and(|callout| callout.issuer == user.iss);
                if !is_trusted || !user.nats.issuer_account.is_empty() {
                    return Err(disowned("the user JWT is not signed by the auth callout issuer"));
                }
                check_time(user, now)?;
                let terms = user.nats.terms.clone();
                Ok((account::grant(numbered(&user.aud)?, user, Method::Callout, &terms)?, terms))
            }
            Basis::Oidc(claims) => {
                let settings = registry.trust.oidc.as_ref().ok_or(disowned("oidc is not configured"))?;
                let (user, role, expiry) = oidc::holder(claims, settings, now).map_err(disowned)?;
                let role = &settings.roles[role];
                let grant = Grant {
                    account: numbered(&role.account)?,
                    user: user.to_owned(),
                    issuer: settings.issuer.clone(),
                    method: Method::Oidc,
                    permissions: role.permissions.clone(),
                    subscriptions_max: usize::MAX,
                    payload_bytes_max: usize::MAX,
                    expiry: Some((expiry, CloseReason::Expired)),
                };
                Ok((grant, Terms::default()))
            }
        }
    }
}

fn of_account(
    user: &Token<User>,
    method: Method,
    registry: &Registry,
    now: u64,
) -> Result<(Grant, Terms), Denial> {
    check_time(user, now)?;
    let (key, pinned) = (account_key(user), &registry.trust.pinned_accounts);
    let charter =
        registry.charter(key).ok_or(Denial::new(CloseReason::AccountExpired, "account not found"))?;
    if !pinned.is_empty() && !pinned.iter().any(|one| one == key) {
        return Err("the account is not among resolver_pinned_accounts".into());
    }
    charter.grant(registry.entries[key].number, user, method, &registry.trust, now)
}

fn check_time(user: &Token<User>, now: u64) -> Result<(), Denial> {
    user.is_current(now)
        .then_some(())
        .ok_or_else(|| Denial::new(CloseReason::Expired, "the user has expired, or is not valid yet"))
}
