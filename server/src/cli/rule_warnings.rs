//! The rules of users that may not do what they were written for. A misspelt allow rule only refuses
//! requests, so `check-config` warns of it. A misspelt deny rule lets them pass, and is an error.

use crate::config::{Config, ConfigError};
use ringbolt_protocol::tasks::Verb;
use ringbolt_protocol::tasks::subjects::split_request;
use ringbolt_shard::auth::{Access, Rule};
use std::collections::BTreeSet;

/// Why a rule that looks like one for tasks matches nothing of theirs.
fn misspelling(Rule { pattern, .. }: &Rule) -> Option<String> {
    let first = pattern.split('.').next().unwrap_or_default();
    let is_alike = |rest: &str| matches!(rest, "" | "S") || rest.len() <= 5 && rest.contains("AP");
    if first.to_ascii_uppercase().strip_prefix("$TASK").is_some_and(is_alike)
        && !matches!(first, "$TASK" | "$TASKAPI")
    {
        return Some(format!("their subjects start with $TASKAPI, not with {first}"));
    }
    let (verb, _) = split_request(pattern)?;
    let verbs = || Vec::from_iter(Verb::ALL.iter().map(|verb| verb.name())).join(", ");
    (!matches!(verb, "*" | ">") && Verb::parse(verb).is_none())
        .then(|| format!("tasks have no verb '{verb}': write one of {}", verbs()))
}

pub(super) fn check_deny_rules(config: &Config) -> Result<(), Vec<ConfigError>> {
    let mut messages = BTreeSet::new();
    for user in config.access.users().iter().chain(config.links.leaf_users.iter().map(|(user, _)| user)) {
        for rule in user.permissions.iter().flat_map(|own| &own.publish.deny) {
            let (pattern, name) = (&rule.pattern, &user.name);
            messages.extend(misspelling(rule).map(|why| {
                format!("the deny rule {pattern} of user '{name}' denies no task request, because {why}")
            }));
        }
    }
    let error = |message| ConfigError { key: "access_file".to_owned(), message };
    if messages.is_empty() { Ok(()) } else { Err(messages.into_iter().map(error).collect()) }
}

/// A warning for each misspelt allow rule.
pub(super) fn of_unknown_verbs(access: &Access) -> BTreeSet<String> {
    let mut warnings = BTreeSet::new();
    for user in access.users() {
        for rule in user.permissions.iter().flat_map(|own| own.publish.allow.iter().flatten()) {
            let (pattern, name) = (&rule.pattern, &user.name);
            warnings.extend(misspelling(rule).map(|why| {
                format!("warning: the rule {pattern} of user '{name}' allows no task request, because {why}")
            }));
        }
    }
    warnings
}

/// A warning for each user that has lost task requests with the upgrade from version 0.6.0.
pub(super) fn of_withdrawn_requests(access: &Access) -> impl Iterator<Item = String> {
    access.users().iter().filter_map(|user| {
        let requests = Vec::from_iter(user.permissions.as_ref()?.withdrawn_task_requests());
        (!requests.is_empty()).then(|| {
            format!(
                "warning: user '{}' may no longer send {}, because rules for $JS.API and $TASK grant no task \
                 requests; if it uses tasks, allow the requests that it needs",
                user.name,
                requests.join(", ")
            )
        })
    })
}
