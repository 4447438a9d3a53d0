//! The verified identity behind a grant. One function computes the grant, both at login and after every
//! change.

use super::jwt::account_validation;
use super::jwt::claims::{User, UserLimits, account_of};
use super::jwt::token::Token;
use super::oidc;
use super::registry::Registry;
use ringbolt_shard::CloseReason;
use ringbolt_shard::auth::{Denial, Grant, Method};

/// Only the signatures have been verified.
#[derive(Clone, Debug)]
pub enum Identity {
    Jwt(Box<Token<User>>),
    /// The user issued by the callout and, in operator mode, the user that the client connected as.
    Callout {
        user: Box<Token<User>>,
        sentinel: Option<Box<Token<User>>>,
    },
    Oidc(serde_json::Value),
}

pub fn account_key(user: &Token<User>) -> &str {
    account_of(&user.nats.issuer_account, &user.iss)
}

impl Identity {
    /// The user JWTs that need an operator's account. The first determines the client's account.
    pub fn users(&self) -> impl Iterator<Item = &Token<User>> {
        let both = match self {
            Identity::Jwt(user) => [Some(&**user), None],
            Identity::Callout { user, sentinel: Some(sentinel) } => [Some(&**user), Some(&**sentinel)],
            Identity::Callout { .. } | Identity::Oidc(_) => [None, None],
        };
        both.into_iter().flatten()
    }

    /// Whether the account delegates this user's login to an auth callout.
    pub fn uses_callout(&self, registry: &Registry) -> bool {
        let Identity::Jwt(user) = self else { return false };
        let answering = registry
            .account_jwt(account_key(user))
            .map(|account_jwt| &account_jwt.token.nats.authorization.auth_users);
        answering.is_some_and(|users| !users.is_empty() && !users.contains(&user.sub))
    }

    pub fn grant(&self, registry: &Registry, now: u64) -> Result<(Grant, UserLimits), Denial> {
        let disowned = |cause| Denial::new(CloseReason::Disowned, cause);
        let numbered = |name: &str| {
            Ok::<_, Denial>(registry.entries.get(name).ok_or(disowned("account not found"))?.number)
        };
        match self {
            Identity::Jwt(user) => of_account(user, Method::Jwt, registry, now),
            Identity::Callout { user, sentinel: Some(sentinel) } => {
                let (of_sentinel, _) = of_account(sentinel, Method::Jwt, registry, now)?;
                let (asked, own) = (account_key(sentinel), account_key(user));
                let allowed = &registry
                    .account_jwt(asked)
                    .expect("the sentinel's account is loaded")
                    .token
                    .nats
                    .authorization
                    .allowed_accounts;
                if own != asked && !allowed.iter().any(|key| key == own || key == "*") {
                    return Err(disowned("the account is not in the auth callout's allowed_accounts"));
                }
                let (mut grant, user_limits) = of_account(user, Method::Callout, registry, now)?;
                of_sentinel.expiry.into_iter().for_each(|(at, reason)| grant.end_by(Some(at), reason));
                Ok((grant, user_limits))
            }
            Identity::Callout { user, sentinel: None } => {
                let is_trusted =
                    registry.trust.callout.as_ref().is_some_and(|callout| callout.issuer == user.iss);
                if !is_trusted || !user.nats.issuer_account.is_empty() {
                    return Err(disowned("the user JWT is not signed by the auth callout issuer"));
                }
                check_time(user, now)?;
                let user_limits = user.nats.user_limits.clone();
                Ok((
                    account_validation::grant(numbered(&user.aud)?, user, Method::Callout, &user_limits)?,
                    user_limits,
                ))
            }
            Identity::Oidc(claims) => {
                let settings = registry.trust.oidc.as_ref().ok_or(disowned("oidc is not configured"))?;
                let (user, role, expiry) = oidc::validate_claims(claims, settings, now).map_err(disowned)?;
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
                Ok((grant, UserLimits::default()))
            }
        }
    }
}

fn of_account(
    user: &Token<User>,
    method: Method,
    registry: &Registry,
    now: u64,
) -> Result<(Grant, UserLimits), Denial> {
    check_time(user, now)?;
    let (key, pinned) = (account_key(user), &registry.trust.pinned_accounts);
    let account_jwt =
        registry.account_jwt(key).ok_or(Denial::new(CloseReason::AccountExpired, "account not found"))?;
    if !pinned.is_empty() && !pinned.iter().any(|one| one == key) {
        return Err("the account is not among resolver_pinned_accounts".into());
    }
    account_jwt.grant(registry.entries[key].number, user, method, &registry.trust, now)
}

fn check_time(user: &Token<User>, now: u64) -> Result<(), Denial> {
    user.is_current(now)
        .then_some(())
        .ok_or_else(|| Denial::new(CloseReason::Expired, "the user has expired, or is not valid yet"))
}
