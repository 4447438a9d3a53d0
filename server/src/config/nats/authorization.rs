//! `authorization` and `accounts`: users with their credentials, permissions and accounts.

use super::context::{Context, Single};
use super::language::{Entry, Node, Place, Value};
use super::trade::Trade;
use super::{account_policy, jetstream, operator};
use crate::config::ConfigError;
use ringbolt_shard::auth::{
    Access, Credential, GLOBAL_ACCOUNT, Permissions, Responses, Rule, Rules, Secret, Transports, User,
};
use ringbolt_streams::parse_duration;

/// `authorization { … }`: users of the global account.
pub(super) fn authorization(node: &Node, access: &mut Access, context: &mut Context<'_>) {
    let mut single = (None, None);
    let (mut token, mut default_permissions) = (None, None);
    let mut users = Vec::new();
    for entry in context.block(node) {
        match entry.key.to_ascii_lowercase().as_str() {
            // An empty value counts as unset.
            "user" | "username" => single.0 = context.text(&entry.node).filter(|name| !name.is_empty()),
            "pass" | "password" => single.1 = context.text(&entry.node).filter(|secret| !secret.is_empty()),
            "token" => token = context.text(&entry.node).filter(|secret| !secret.is_empty()),
            // Zero or a negative time selects the default.
            "timeout" if matches!(entry.node.value, Value::Number(..0)) || is_negative(&entry.node) => {}
            "timeout" => match context.seconds(&entry.node) {
                0 => {}
                nanos => context.set("hello_timeout", format!("{nanos}ns"), entry),
            },
            "users" => users.extend(self::users(&entry.node, 0, context)),
            "default_permissions" | "default_permission" | "permissions" => {
                default_permissions = Some(permissions(&entry.node, context));
            }
            "auth_callout" | "auth_hook" if !context.is_let_be(&entry.key) => {
                operator::callout(entry, context);
            }
            "proxy_required" => context.unsupported(entry),
            _ => context.unknown(entry),
        }
    }
    if (single.0.is_some() || single.1.is_some()) && token.is_some() {
        context.wrong(&node.place, "authorization has both a user and a token: remove one".to_owned());
    }
    give_default(&mut users, default_permissions.clone());
    access.add_users(users);
    let (place, (user, password)) = (node.place.clone(), single);
    context.single = Some(Single { place, user, password, token, permissions: default_permissions });
}

/// Adds the single user or token that all clients share. A flag overrides only the matching entry of the
/// file, and a token takes precedence over a user.
pub(super) fn single(access: &mut Access, context: &mut Context<'_>) {
    let (flags, file) = (context.flags, context.single.as_ref());
    let of = |flag: &Option<String>, entry: fn(&Single) -> &Option<String>| {
        flag.clone().filter(|text| !text.is_empty()).or_else(|| entry(file?).clone())
    };
    let password = Secret::new(&of(&flags.password, |file| &file.password).unwrap_or_default());
    let user = match (of(&flags.token, |file| &file.token), of(&flags.user, |file| &file.user)) {
        (Some(token), _) => User::new("", Credential::Token(Secret::new(&token)), 0),
        (None, Some(name)) => User::new(&name, Credential::Password(password), 0),
        (None, None) => {
            // An unset shell variable produces such an empty flag.
            if access.users().is_empty()
                && [&flags.user, &flags.password, &flags.token].iter().any(|flag| flag.is_some())
            {
                let message = "no user or token is set, so clients connect without authentication".to_owned();
                context.warnings.push(ConfigError { key: "-user, -pass, -auth".to_owned(), message });
            }
            return;
        }
    };
    if access.users().is_empty() {
        access.add_user(User { permissions: file.and_then(|file| file.permissions.clone()), ..user });
    } else if let Some(file) = file.filter(|file| file.user.is_some() || file.token.is_some()) {
        let others = if access.users().iter().all(|user| user.account == 0) {
            "a list of users"
        } else {
            "account users"
        };
        context.wrong(
            &file.place.clone(),
            format!("a single user or token conflicts with {others}: remove one"),
        );
    } else {
        let (flag, list) = match user.credential {
            Credential::Token(_) => ("-auth", &mut context.errors),
            _ => ("-user", &mut context.warnings),
        };
        let message =
            "has no effect when the configuration file lists users: remove one or the other".to_owned();
        list.push(ConfigError { key: flag.to_owned(), message });
    }
}

/// Finds the listed user that `no_auth_user` names.
pub(super) fn unnamed(
    (name, place): &(String, Place),
    access: &Access,
    context: &mut Context<'_>,
) -> Option<u32> {
    let user = access.users().iter().find(|user| user.name == *name && context.names.contains(name));
    if user.is_none() {
        context.wrong(place, format!("no_auth_user: user '{name}' is not defined: add it to a users list"));
    }
    user.map(|user| user.number)
}

/// `accounts { NAME: { users: […] } }`. Each account has its own subject space.
pub(super) fn accounts(node: &Node, access: &mut Access, context: &mut Context<'_>) {
    let mut trade = Trade::default();
    // An entry that is used as a variable is not an account.
    for account in context.block(node).iter().filter(|account| !account.is_named) {
        if account.key == GLOBAL_ACCOUNT {
            context.wrong(
                &account.place,
                format!("{GLOBAL_ACCOUNT} is reserved for the global account: rename it"),
            );
            continue;
        }
        let Some(number) = access.add_account(&account.key) else {
            return context.wrong(&account.place, "there are too many accounts".to_owned());
        };
        // An account of a bare list has only users.
        let entries: &[Entry] = match &account.node.value {
            Value::List(_) => {
                let users = users(&account.node, number, context);
                access.add_users(users);
                continue;
            }
            _ => context.block(&account.node),
        };
        let mut members = Vec::new();
        let mut default_permissions = None;
        for entry in entries {
            match entry.key.to_ascii_lowercase().as_str() {
                "users" => members.extend(users(&entry.node, number, context)),
                "default_permissions" => default_permissions = Some(permissions(&entry.node, context)),
                "nkey" => drop(context.text(&entry.node)),
                "exports" => trade.exports(number, &entry.node, context),
                "imports" => trade.imports(number, &entry.node, context),
                "jetstream" => access.allow_streams(number, jetstream::account(entry, context)),
                "mappings" | "maps" | "limits" | "msg_trace" | "trace_dest" => {
                    account_policy::entry(entry, number, access, context);
                }
                _ => context.unknown(entry),
            }
        }
        give_default(&mut members, default_permissions);
        access.add_users(members);
    }
    trade.settle(access, context);
}

fn give_default(users: &mut [User], default: Option<Permissions>) {
    for user in users.iter_mut().filter(|user| user.permissions.is_none()) {
        user.permissions.clone_from(&default);
    }
}

fn users(node: &Node, account: u16, context: &mut Context<'_>) -> Vec<User> {
    let Value::List(nodes) = &node.value else {
        context.wrong(&node.place, "users must be a list: [{ user: …, password: … }]".to_owned());
        return Vec::new();
    };
    nodes.iter().filter_map(|node| user(node, account, context)).collect()
}

fn user(node: &Node, account: u16, context: &mut Context<'_>) -> Option<User> {
    let (mut name, mut password, mut nkey, mut own_permissions) = (None, None, None, None);
    let [mut ways, mut leaf_ways] = [Transports::ALL; 2];
    for entry in context.block(node) {
        match entry.key.to_ascii_lowercase().as_str() {
            "user" | "username" => name = context.text(&entry.node),
            "pass" | "password" => password = context.text(&entry.node),
            "nkey" => nkey = context.text(&entry.node),
            "permissions" | "permission" | "authorization" => {
                own_permissions = Some(permissions(&entry.node, context));
            }
            "allowed_connection_types" | "connection_types" | "clients" => {
                [ways, leaf_ways] = ways_of(&entry.node, context);
            }
            _ => context.unknown(entry),
        }
    }
    let (name, credential) = match (name, nkey) {
        (Some(name), None) => (name, Credential::Password(Secret::new(&password.unwrap_or_default()))),
        (None, Some(key)) if is_user_key(&key) => (key, Credential::Nkey),
        (None, Some(_)) => {
            context.wrong(&node.place, "nkey is not the public key of a user (U…)".to_owned());
            return None;
        }
        _ => {
            context.wrong(&node.place, "a user entry needs exactly one of user and nkey".to_owned());
            return None;
        }
    };
    if name.is_empty() || !context.names.insert(name.clone()) {
        let message = if name.is_empty() {
            "a user name must not be empty".to_owned()
        } else {
            format!("user '{name}' is defined twice: remove or rename one")
        };
        context.wrong(&node.place, message);
        return None;
    }
    context
        .trust
        .leaf_transports
        .extend(([ways, leaf_ways] != [Transports::ALL; 2]).then(|| (name.clone(), leaf_ways)));
    Some(User { permissions: own_permissions, ways, ..User::new(&name, credential, account) })
}

/// The transports that a user may use as a client, and as a leaf node.
fn ways_of(node: &Node, context: &mut Context<'_>) -> [Transports; 2] {
    const WAYS: [&str; 7] =
        ["STANDARD", "WEBSOCKET", "LEAFNODE", "LEAFNODE_WS", "MQTT", "MQTT_WS", "IN_PROCESS"];
    let nodes = match &node.value {
        Value::List(nodes) => nodes.as_slice(),
        _ => std::slice::from_ref(node),
    };
    if nodes.is_empty() {
        return [Transports::ALL; 2];
    }
    let mut ways = [Transports::NONE; 2];
    for node in nodes {
        let Some(name) = context.text(node) else { continue };
        match WAYS.iter().position(|way| way.eq_ignore_ascii_case(&name)) {
            Some(way @ (0 | 2)) => ways[way / 2].plain = true,
            Some(way @ (1 | 3)) => ways[way / 2].websocket = true,
            Some(4) => ways[0].mqtt = true,
            Some(5) => ways[0].mqtt_websocket = true,
            Some(_) => {}
            None => {
                let known = WAYS.join(", ");
                context
                    .wrong(&node.place, format!("'{name}' is not a connection type: write one of {known}"));
            }
        }
    }
    ways
}

fn is_user_key(key: &str) -> bool {
    key.starts_with('U') && nkeys::KeyPair::from_public_key(key).is_ok()
}

pub(super) fn permissions(node: &Node, context: &mut Context<'_>) -> Permissions {
    let mut permissions = Permissions::default();
    for entry in context.block(node) {
        match entry.key.to_ascii_lowercase().as_str() {
            "publish" | "pub" | "import" => permissions.publish = rules(&entry.node, context),
            "subscribe" | "sub" | "export" => permissions.subscribe = rules(&entry.node, context),
            "allow_responses" | "publish_allow_responses" => {
                permissions.responses = responses(&entry.node, context);
            }
            _ => context.unknown(entry),
        }
    }
    let Rules { allow, deny } = &permissions.publish;
    if allow.iter().flatten().chain(deny).any(|rule| rule.group.is_some()) {
        context.wrong(&node.place, "a publish permission cannot have a queue group: remove it".to_owned());
    }
    if permissions.responses.is_some() && permissions.publish.allow.is_none() {
        // The user may then publish only responses.
        permissions.publish.allow = Some(Vec::new());
    }
    permissions
}

/// A pattern, a list of them, or a block of `allow` and `deny`.
fn rules(node: &Node, context: &mut Context<'_>) -> Rules {
    let Value::Block(entries) = &node.value else {
        return Rules { allow: Some(patterns(node, context)), deny: Vec::new() };
    };
    let mut rules = Rules::default();
    for entry in entries {
        match entry.key.to_ascii_lowercase().as_str() {
            "allow" => rules.allow = Some(patterns(&entry.node, context)),
            "deny" => rules.deny = patterns(&entry.node, context),
            _ => context.unknown(entry),
        }
    }
    rules
}

fn patterns(node: &Node, context: &mut Context<'_>) -> Vec<Rule> {
    let nodes = match &node.value {
        Value::List(nodes) => nodes.as_slice(),
        _ => std::slice::from_ref(node),
    };
    let mut rules = Vec::new();
    for node in nodes {
        let Some(text) = context.text(node) else { continue };
        match Rule::parse(&text) {
            Some(rule) => rules.push(rule),
            None => {
                context
                    .wrong(&node.place, format!("'{text}' is not valid: write SUBJECT or 'SUBJECT QUEUE'"));
            }
        }
    }
    rules
}

fn responses(node: &Node, context: &mut Context<'_>) -> Option<Responses> {
    if let Value::Bool(wanted) = node.value {
        return wanted.then_some(Responses::DEFAULT);
    }
    let mut responses = Responses::DEFAULT;
    for entry in context.block(node) {
        match entry.key.to_ascii_lowercase().as_str() {
            // For both limits, 0 selects the default and a negative value means no limit.
            "max" | "max_msgs" | "max_messages" | "max_responses" => match context.number(&entry.node) {
                0 => {}
                count => responses.messages_max = u32::try_from(count).ok(),
            },
            "expires" | "expiration" | "ttl" if is_negative(&entry.node) => responses.nanos_max = None,
            "expires" | "expiration" | "ttl" => match context.seconds(&entry.node) {
                0 => {}
                nanos => responses.nanos_max = Some(nanos),
            },
            _ => context.unknown(entry),
        }
    }
    Some(responses)
}

fn is_negative(time: &Node) -> bool {
    matches!(&time.value, Value::Text(text) if text.strip_prefix('-').and_then(parse_duration) > Some(0))
}
