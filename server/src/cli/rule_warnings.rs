//! The rules of users that `check-config` warns of, because they can have no effect.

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
