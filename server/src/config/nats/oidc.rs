//! `oidc { … }`, which nats-server does not have: the accepted token issuers and the permissions of roles.

use super::authorization::permissions;
use super::context::Context;
use super::language::{Entry, Surroundings};
use crate::auth::Keys;
use crate::auth::trust::{Oidc, Role};
use ringbolt_shard::auth::{Delegation, GLOBAL_ACCOUNT};

pub(super) fn oidc(section: &Entry, surroundings: &dyn Surroundings, context: &mut Context<'_>) {
    let mut oidc = Oidc { claim: "sub".to_owned(), ..Oidc::default() };
    for entry in context.block(&section.node) {
        let text = match entry.key.to_ascii_lowercase().as_str() {
            "issuer" => &mut oidc.issuer,
            "audience" => &mut oidc.audience,
            "jwks" => &mut oidc.jwks,
            "claim" => &mut oidc.claim,
            "roles" => {
                oidc.roles = context.block(&entry.node).iter().map(|entry| role(entry, context)).collect();
                continue;
            }
            _ => {
                context.unknown(entry);
                continue;
            }
        };
        *text = context.text(&entry.node).unwrap_or_default();
    }
    if [&oidc.issuer, &oidc.audience, &oidc.jwks].iter().any(|text| text.is_empty()) || oidc.roles.is_empty()
    {
        context.refuse(&section.node, "requires issuer, audience, jwks and roles");
    } else if !oidc.is_remote() {
        let text = surroundings.file(oidc.jwks.as_ref()).map_err(|error| error.to_string());
        let keys = text.and_then(|text| Ok(Keys::read(&text)?));
        if let Some(why) = keys
            .map_or_else(Some, |keys| keys.is_empty().then(|| "the key set has no signing key".to_owned()))
        {
            context.wrong(&section.place, format!("jwks must be a JWKS file or an https:// URL: {why}"));
        }
    }
    context.trust.oidc = Some(oidc);
    context.delegate(Delegation::Oidc, section);
}

fn role(section: &Entry, context: &mut Context<'_>) -> Role {
    let mut role = Role { name: section.key.clone(), account: GLOBAL_ACCOUNT.to_owned(), permissions: None };
    for entry in context.block(&section.node) {
        match entry.key.to_ascii_lowercase().as_str() {
            "account" => role.account = context.text(&entry.node).unwrap_or_default(),
            "permissions" => role.permissions = Some(permissions(&entry.node, context)),
            _ => context.unknown(entry),
        }
    }
    role
}
