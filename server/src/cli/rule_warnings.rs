//! The rules of users that `check-config` warns of, because they may not do what they were written for.

use ringbolt_protocol::tasks::Verb;
use ringbolt_protocol::tasks::subjects::split_request;
use ringbolt_shard::auth::Access;
use std::collections::BTreeSet;

/// A warning for each publish rule that names a verb which task requests do not have.
pub(super) fn of_unknown_verbs(access: &Access) -> BTreeSet<String> {
    let mut warnings = BTreeSet::new();
    for user in access.users() {
        let Some(rules) = user.permissions.as_ref().map(|own| &own.publish) else { continue };
        for pattern in rules.allow.iter().flatten().chain(&rules.deny).map(|rule| &rule.pattern) {
            if let Some((verb, _)) = split_request(pattern)
                && !matches!(verb, "*" | ">")
                && Verb::parse(verb).is_none()
            {
                let name = &user.name;
                warnings.insert(format!(
                    "warning: the rule {pattern} of user '{name}' matches no request, because tasks have no \
                     verb '{verb}'"
                ));
            }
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
