//! `operator`, `resolver` and `auth_callout`, which authenticate users that the file does not list.

use super::context::Context;
use super::language::{Entry, Node, Place, Surroundings, Value};
use crate::auth::AccountJwt;
use crate::auth::jwt::claims::{Operator, User};
use crate::auth::jwt::token::{self, Token, is_key};
use crate::auth::trust::{CalloutSettings, Directory, Resolver};
use ringbolt_shard::auth::{Access, Delegation, GLOBAL_ACCOUNT};

/// Reads an entry that concerns operators. Returns false for any other key.
pub(super) fn entry(
    key: &str,
    entry: &Entry,
    surroundings: &dyn Surroundings,
    context: &mut Context<'_>,
) -> bool {
    let node = &entry.node;
    match key {
        _ if context.is_let_be(key) => return false,
        "operator" | "operators" | "root" | "roots" | "root_operator" | "root_operators" => {
            context.texts(node).iter().for_each(|text| operator(text, node, surroundings, context));
            context.delegate(Delegation::Operator, entry);
        }
        "trusted" | "trusted_keys" => {
            for sub in keys(node, "O", context) {
                context.trust.operators.push(Token { sub, ..Token::default() });
            }
            context.delegate(Delegation::Operator, entry);
        }
        "resolver" | "account_resolver" | "accounts_resolver" => {
            context.resolver = resolver(node, context).zip(Some(entry.place.clone()));
        }
        "resolver_preload" => context.block(node).iter().for_each(|entry| preload(entry, context)),
        "resolver_pinned_accounts" => context.trust.pinned_accounts = keys(node, "A", context),
        "default_sentinel" => {
            context.trust.sentinel = context.text(node).unwrap_or_default();
            let user = Token::<User>::decode(&context.trust.sentinel).map(|user| user.nats.user_limits);
            if !user.is_ok_and(|terms| terms.bearer_token || terms.are_empty()) {
                context.refuse(node, "must be a user JWT with bearer_token set");
            }
        }
        "server_tags" => {
            context.trust.tags = context.texts(node).iter().map(|tag| tag.to_lowercase()).collect();
            context.set("server_tags", context.trust.tags.join(","), entry);
        }
        _ => return false,
    }
    true
}

fn operator(text: &str, node: &Node, surroundings: &dyn Surroundings, context: &mut Context<'_>) {
    let jwt = if text.starts_with("eyJ") { Ok(text.to_owned()) } else { surroundings.file(text.as_ref()) };
    let read = jwt
        .map_err(|error| error.to_string())
        .and_then(|jwt| Ok(Token::<Operator>::decode(token::in_file(&jwt))?));
    match read {
        Ok(operator) => context.trust.operators.push(operator),
        Err(why) => context.refuse(node, &format!("takes the JWT of an operator, or a file with one: {why}")),
    }
}

fn keys(node: &Node, kind: &str, context: &mut Context<'_>) -> Vec<String> {
    let keys = context.texts(node);
    if !keys.iter().all(|key| is_key(key, kind)) {
        context.refuse(node, &format!("takes public keys that begin with {kind}"));
    }
    keys
}

fn preload(entry: &Entry, context: &mut Context<'_>) {
    let Some(jwt) = context.text(&entry.node) else { return };
    match AccountJwt::read(&jwt) {
        Ok(charter) if charter.token.sub == entry.key => {
            drop(context.trust.preload.insert(entry.key.clone(), jwt));
        }
        read => context.refuse(
            &entry.node,
            &format!(
                "takes the JWT of that account: {}",
                read.err().unwrap_or("the JWT is for another account")
            ),
        ),
    }
}

fn resolver(node: &Node, context: &mut Context<'_>) -> Option<Resolver> {
    let found = match &node.value {
        Value::Text(text) if text.to_ascii_uppercase().starts_with("MEM") => Some(Resolver::Memory),
        Value::Text(text) => {
            let within = text.split_once('(').filter(|(word, _)| word.trim().eq_ignore_ascii_case("url"));
            within.and_then(|(_, rest)| url(rest.strip_suffix(')')?.trim_matches([' ', '"'])))
        }
        Value::Block(entries) => directory(entries, context),
        _ => None,
    };
    if found.is_none() {
        context.refuse(node, "takes MEMORY, URL(https://…), or { type: full or cache, dir: … }");
    }
    found
}

fn url(text: &str) -> Option<Resolver> {
    (text.starts_with("http://") || text.starts_with("https://"))
        .then(|| Resolver::Url(format!("{}/", text.trim_end_matches('/'))))
}

fn directory(entries: &[Entry], context: &mut Context<'_>) -> Option<Resolver> {
    let (mut kind, mut directory) = (String::new(), Directory::default());
    for entry in entries {
        let node = &entry.node;
        match entry.key.to_ascii_lowercase().as_str() {
            "type" => kind = context.text(node)?.to_ascii_lowercase(),
            "dir" => directory.path = context.text(node)?.into(),
            "allow_delete" => directory.allow_delete = context.flag(node),
            "hard_delete" => directory.hard_delete = context.flag(node),
            "limit" => directory.limit = context.number(node).max(0) as usize,
            "ttl" => directory.ttl_nanos = context.seconds(node),
            "interval" => context.trust.resolver_interval_nanos = context.seconds(node),
            "timeout" => {
                context.seconds(node);
                context.without_effect(entry, "a lookup may take as long as the login that needs it");
            }
            _ => context.unknown(entry),
        }
    }
    match kind.as_str() {
        "mem" | "memory" => Some(Resolver::Memory),
        _ if directory.path.as_os_str().is_empty() => None,
        "full" if directory.ttl_nanos == 0 => Some(Resolver::Directory(directory)),
        "cache" => Some(Resolver::Directory(Directory {
            is_cache: true,
            allow_delete: true,
            hard_delete: true,
            ..directory
        })),
        _ => None,
    }
}

/// `auth_callout { … }` of `authorization`.
pub(super) fn callout(section: &Entry, context: &mut Context<'_>) {
    let mut callout = CalloutSettings { account: GLOBAL_ACCOUNT.to_owned(), ..CalloutSettings::default() };
    let (mut auth_users, mut accounts) = (Vec::new(), Vec::new());
    for entry in context.block(&section.node) {
        let node = &entry.node;
        match entry.key.to_ascii_lowercase().as_str() {
            "issuer" => callout.issuer = context.text(node).unwrap_or_default(),
            "account" | "acc" => callout.account = context.text(node).unwrap_or_default(),
            "auth_users" | "users" => auth_users = context.texts(node),
            "allowed_accounts" => accounts = context.texts(node),
            "xkey" | "key" => {
                callout.xkey = context.text(node).unwrap_or_default();
                if nkeys::XKey::from_public_key(&callout.xkey).is_err() {
                    context.refuse(node, "takes a public key that begins with X");
                }
            }
            _ => context.unknown(entry),
        }
    }
    if !is_key(&callout.issuer, "A") || auth_users.is_empty() {
        context.refuse(&section.node, "requires issuer (a public account key, A…) and auth_users");
    }
    context.trust.callout = Some(callout);
    context.delegate(Delegation::Callout { auth_users, accounts }, section);
}

/// Combines these sections with the rest of the file, which may name a system account.
pub(super) fn settle(access: &mut Access, system_account: Option<&str>, context: &mut Context<'_>) {
    let (delegation, place) = context.delegation.take().unzip();
    access.delegation = delegation.unwrap_or_default();
    if let Some((Resolver::Url(_) | Resolver::Directory(_), place)) = context.resolver.clone()
        && access.delegation != Delegation::Operator
    {
        context.wrong(&place, "resolver needs an operator".to_owned());
    }
    if let (Some(cookie), None) = (context.jwt_cookie.take(), &place) {
        context.wrong(&cookie, "jwt_cookie needs an operator".to_owned());
    }
    let Some(place) = place else { return };
    if access.delegation == Delegation::Operator {
        return settle_operator(access, system_account, &place, context);
    }
    let trust = &context.trust;
    let roles = trust.oidc.iter().flat_map(|oidc| &oidc.roles).map(|role| &role.account);
    let delegated =
        if let Delegation::Callout { accounts, .. } = &access.delegation { &accounts[..] } else { &[] };
    let mut named = roles.chain(delegated).chain(trust.callout.iter().map(|callout| &callout.account));
    if let Some(name) =
        named.find(|name| access.accounts().iter().all(|account| account.name != **name)).cloned()
    {
        context.wrong(&place, format!("account '{name}' is not defined: add it to accounts"));
    }
}

fn settle_operator(
    access: &mut Access,
    system_account: Option<&str>,
    place: &Place,
    context: &mut Context<'_>,
) {
    let trust = &mut context.trust;
    let said = |of: fn(&Operator) -> &String| {
        trust.operators.iter().map(move |operator| of(&operator.nats)).filter(|text| !text.is_empty())
    };
    let systems: Vec<String> = said(|operator| &operator.system_account).cloned().collect();
    let of_operator = said(|operator| &operator.account_server_url)
        .find_map(|base| url(&format!("{}/accounts", base.trim_end_matches('/'))));
    let resolver = context.resolver.take().map(|(resolver, _)| resolver).or(of_operator);
    let system = system_account.map(str::to_owned).or(systems.first().cloned());
    let rules = [
        (!trust.operators.is_empty(), "operator needs at least one valid JWT or trusted key"),
        (
            access.users().is_empty() && access.accounts().len() == 1,
            "with an operator, users and accounts come from JWTs: remove them from this file",
        ),
        (resolver.is_some(), "operators require an account resolver to be configured"),
        (
            system.is_some() || !matches!(resolver, Some(Resolver::Directory(_))),
            "a resolver with a directory needs a system_account",
        ),
        (
            system.as_ref().is_none_or(|key| is_key(key, "A")),
            "system_account must be a public account key (A…)",
        ),
        (
            system.as_ref().is_none_or(|key| systems.is_empty() || systems.contains(key)),
            "system_account differs from the one in the operator JWT: remove it, or make them match",
        ),
    ];
    trust.resolver = resolver.unwrap_or_default();
    if !trust.pinned_accounts.is_empty() {
        trust.pinned_accounts.extend(system.clone());
    }
    access.system_account = system.and_then(|key| access.add_account(&key));
    rules.iter().filter(|(holds, _)| !holds).for_each(|(_, words)| context.wrong(place, (*words).to_owned()));
}
