//! The users that a `websocket` or `mqtt` block has for its own listener.

use super::authorization;
use super::context::Context;
use super::language::{Entry, Node, Place};
use ringbolt_shard::auth::{Access, Credential, Delegation, Secret, User};

#[derive(Clone, Default, Debug)]
pub struct ListenerUsers {
    /// The single user or token from the section's own `authorization` block.
    user: Option<(User, Place)>,
    no_auth_user: Option<(String, Place)>,
}

impl ListenerUsers {
    /// Reads an entry about users. Returns false for any other key. `timeout` is the setting for logins.
    pub(super) fn entry(
        &mut self,
        key: &str,
        entry: &Entry,
        timeout: &'static str,
        context: &mut Context<'_>,
    ) -> bool {
        let place = Some(entry.place.clone());
        match key {
            "authorization" | "authentication" => self.user = user(&entry.node, timeout, context).zip(place),
            "no_auth_user" => self.no_auth_user = some_text(&entry.node, context).zip(place),
            _ => return false,
        }
        true
    }

    /// The user for clients without credentials, and the listener's only user. Call this once all other users
    /// are known.
    pub(super) fn settle(
        &mut self,
        section: &str,
        access: &Access,
        context: &mut Context<'_>,
    ) -> (Option<u32>, Option<User>) {
        let unnamed =
            self.no_auth_user.as_ref().and_then(|named| authorization::unnamed(named, access, context));
        match self.user.take() {
            Some((_, place)) if !context.names.is_empty() || access.delegation == Delegation::Operator => {
                context.wrong(
                    &place,
                    format!("{section} user or token conflicts with a users list: remove one"),
                );
                (unnamed, None)
            }
            own => (unnamed, own.map(|(user, _)| user)),
        }
    }
}

/// Sets a time. 0 selects the default.
pub(super) fn time_to(key: &'static str, entry: &Entry, context: &mut Context<'_>) {
    let nanos = context.seconds(&entry.node);
    if nanos > 0 {
        context.set(key, format!("{nanos}ns"), entry);
    }
}

/// Reads the section's `authorization { … }`. A token takes precedence over a user.
fn user(node: &Node, timeout: &'static str, context: &mut Context<'_>) -> Option<User> {
    let (mut name, mut password, mut token) = (None, None, None);
    for entry in context.block(node) {
        match entry.key.to_ascii_lowercase().as_str() {
            "user" | "username" => name = some_text(&entry.node, context),
            "pass" | "password" => password = some_text(&entry.node, context),
            "token" => token = some_text(&entry.node, context),
            "timeout" => time_to(timeout, entry, context),
            _ => context.unknown(entry),
        }
    }
    Some(match token {
        Some(token) => User::new("", Credential::Token(Secret::new(&token)), 0),
        None => User::new(&name?, Credential::Password(Secret::new(&password.unwrap_or_default())), 0),
    })
}

pub(super) fn some_text(node: &Node, context: &mut Context<'_>) -> Option<String> {
    context.text(node).filter(|name| !name.is_empty())
}
