//! Publish permissions for the subjects of this server's JetStream domain, which stand for local subjects.
//!
//! A client needs the right to both subjects. A leaf node needs only the right to the subject on the wire,
//! but a rule that denies the local subject applies to it too.
//!
//! With gateways, the name of each cluster works like a domain. That cluster does not know the client, so the
//! client's own server applies the rules that deny the local subject.

use crate::auth::Permissions;
use crate::base::reserved::split_api_prefix;
use crate::base::task_requests::is_task_request;

const API: &str = "$JS.API.";
/// These follow the domain's prefix whole, while an API request loses its own prefix.
const BUCKETS: [&str; 2] = ["$KV.", "$OBJ."];

#[derive(Debug)]
pub struct Domain {
    /// `$JS.DOMAIN.API.`, if the server has a domain.
    prefix: Option<Box<str>>,
    is_for_leaf: bool,
    has_gateways: bool,
}

impl Domain {
    /// Returns `None` if no subject stands for another.
    pub fn new(name: &str, is_for_leaf: bool, has_gateways: bool) -> Option<Box<Domain>> {
        let prefix = (!name.is_empty()).then(|| format!("$JS.{name}.API.").into());
        (prefix.is_some() || has_gateways).then(|| Box::new(Domain { prefix, is_for_leaf, has_gateways }))
    }

    pub fn may_publish(&self, permissions: &Permissions, subject: &str) -> bool {
        if is_task_request(subject) {
            return permissions.may_publish(subject);
        }
        let is_permitted = |other: String| permissions.may_publish(&other);
        let local = self.local_subject(subject);
        if permissions.denies_publish(local.as_deref().unwrap_or(subject)) {
            false
        } else if self.is_for_leaf {
            permissions.may_publish(subject) || self.domain_subject(subject).is_some_and(is_permitted)
        } else {
            let is_own = self.prefix.as_deref().is_some_and(|prefix| subject.starts_with(prefix));
            permissions.may_publish(subject) && local.filter(|_| is_own).is_none_or(is_permitted)
        }
    }

    /// What a subject of the domain, or of a cluster, stands for.
    pub fn local_subject(&self, subject: &str) -> Option<String> {
        let rest = match self.has_gateways {
            true => split_api_prefix(subject)?.1,
            false => subject.strip_prefix(self.prefix.as_deref()?)?,
        };
        Some(if is_of_bucket(rest) { rest.to_owned() } else { format!("{API}{rest}") })
    }

    fn domain_subject(&self, local: &str) -> Option<String> {
        let rest = if is_of_bucket(local) { local } else { local.strip_prefix(API)? };
        Some(format!("{}{rest}", self.prefix.as_ref()?))
    }

    pub fn bytes(&self) -> usize {
        size_of::<Domain>() + self.prefix.as_ref().map_or(0, |prefix| prefix.len())
    }
}

fn is_of_bucket(subject: &str) -> bool {
    BUCKETS.iter().any(|prefix| subject.starts_with(prefix))
}
