//! What an account's JWT says about users that are not connected.
//!
//! The server has no list of JWT users, and must not store a user's JWT, which may be a bearer token. A
//! schedule therefore notes how its author's rights came about, and the account's current JWT shows whether
//! they would still come about that way.

use super::{Grant, Permissions};
use ringbolt_streams::task_protocol::JwtIssue;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct JwtAuthority {
    /// For a public key, or `*` for all: the Unix time in seconds up to which its JWTs are revoked.
    pub revocations: BTreeMap<String, i64>,
    /// The keys that may sign users.
    pub signers: BTreeMap<String, Scope>,
    /// Those of a user that has none of its own.
    pub default_permissions: Option<Permissions>,
}

/// The permissions that a signing key gives its users.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Scope {
    /// A template counts as a wildcard in an allow rule, and is left out of the deny rules.
    pub permissions: Option<Permissions>,
    /// A hash of the templates that can concern tasks, or 0. They need the user's JWT, so any change of them
    /// counts as a loss of the right.
    pub templates: u32,
}

impl JwtAuthority {
    /// 0 if the user was never revoked.
    pub(crate) fn revoked_until(&self, user: &str) -> i64 {
        self.revocations.get(user).max(self.revocations.get("*")).copied().unwrap_or(0)
    }

    /// Describes a connected user with these permissions.
    pub(crate) fn issue_of(&self, grant: &Grant, permissions: Option<&Permissions>) -> JwtIssue {
        JwtIssue {
            revoked_until: self.revoked_until(&grant.user),
            signer: grant.issuer.clone(),
            templates: self.signers.get(&grant.issuer).map_or(0, |scope| scope.templates),
            has_defaults: permissions == self.default_permissions.as_ref(),
        }
    }

    pub(crate) fn has_lost_signer(&self, issue: &JwtIssue) -> bool {
        !issue.signer.is_empty() && !self.signers.contains_key(&issue.signer)
    }

    /// Whether a user that could publish to a subject still can. The rules in its own JWT never change.
    /// `charge` gets the number of rules that are compared.
    pub(crate) fn may_publish(&self, issue: &JwtIssue, subject: &str, charge: impl FnOnce(usize)) -> bool {
        let Some(scope) = self.signers.get(&issue.signer) else { return true };
        let defaults = self.default_permissions.as_ref().filter(|_| issue.has_defaults);
        (scope.templates == 0 || scope.templates == issue.templates)
            && scope.permissions.as_ref().or(defaults).is_none_or(|permissions| {
                charge(permissions.publish.count());
                permissions.may_publish(subject)
            })
    }
}
