//! Publish permissions for the subjects of this server's JetStream domain, which stand for local subjects.
//!
//! A client needs the right to both subjects. A leaf node needs only the right to the subject on the wire,
//! but a rule that denies the local subject applies to it too.

use crate::auth::Permissions;

const API: &str = "$JS.API.";
/// These follow the domain's prefix whole, while an API request loses its own prefix.
const BUCKETS: [&str; 2] = ["$KV.", "$OBJ."];

#[derive(Debug)]
pub struct Domain {
    /// `$JS.DOMAIN.API.`
    prefix: Box<str>,
    is_for_leaf: bool,
}

impl Domain {
    pub fn new(name: &str, is_for_leaf: bool) -> Box<Domain> {
        Box::new(Domain { prefix: format!("$JS.{name}.API.").into(), is_for_leaf })
    }

    pub fn may_publish(&self, permissions: &Permissions, subject: &str) -> bool {
        let is_permitted = |other: String| permissions.may_publish(&other);
        if self.is_for_leaf {
            let is_denied =
                permissions.denies_publish(self.local_subject(subject).as_deref().unwrap_or(subject));
            !is_denied
                && (permissions.may_publish(subject)
                    || self.domain_subject(subject).is_some_and(is_permitted))
        } else {
            permissions.may_publish(subject) && self.local_subject(subject).is_none_or(is_permitted)
        }
    }

    /// What a subject of the domain stands for.
    pub fn local_subject(&self, subject: &str) -> Option<String> {
        let rest = subject.strip_prefix(&*self.prefix)?;
        Some(if is_of_bucket(rest) { rest.to_owned() } else { format!("{API}{rest}") })
    }

    fn domain_subject(&self, local: &str) -> Option<String> {
        let rest = if is_of_bucket(local) { local } else { local.strip_prefix(API)? };
        Some(format!("{}{rest}", self.prefix))
    }

    pub fn bytes(&self) -> usize {
        size_of::<Domain>() + self.prefix.len()
    }
}

fn is_of_bucket(subject: &str) -> bool {
    BUCKETS.iter().any(|prefix| subject.starts_with(prefix))
}
