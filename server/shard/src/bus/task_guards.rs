//! Applies the rules of a link to the tasks that cross it, and checks the authors of schedules.

use super::Bus;
use super::tracing::recording::Rewritten;
use crate::auth::{Delegation, Rules, TaskObserver};
use crate::base::ids::AccountId;
use crate::base::task_requests::is_task_request;
use crate::budget::steps::steps_of_rules;
use crate::cluster::filter::Filter;
use crate::cluster::link::Link;
use crate::event::turn::Turn;
use crate::message::{Message, Publication, parsed_prefix};
use ringbolt_streams::task_protocol::{Author, AuthorRight, DENIED, UserKind};

/// A copy of a task request that names the capabilities which these publish rules deny, if it needs that.
pub fn with_denials(
    rules: &Rules,
    subject: &str,
    request: &Publication<'_>,
    turn: &mut Turn<'_>,
) -> Option<Rewritten> {
    if rules.deny.is_empty() || !is_task_request(subject) {
        return None;
    }
    turn.charge(4 * steps_of_rules(rules.deny.len(), subject.len()));
    let denied = rules.denials_for(subject, parsed_prefix(request.parts().0))?;
    Some(Rewritten::new(request, &[(DENIED, denied.as_bytes())], turn))
}

/// Whether a message shows a task that the user of an accepted leaf link may not see.
pub fn is_hidden_from(link: &Link, message: &Message<'_>, turn: &mut Turn<'_>) -> bool {
    if link.is_trusted || !link.incoming.has_rules() {
        return false;
    }
    turn.charge(link.incoming.steps());
    let observer = TaskObserver { publish: &link.incoming.0, subscribe: &link.outgoing.0 };
    // The hub cannot tell whether the subscriber behind the link has named the task.
    !observer.may_see(message.subject, parsed_prefix(message.publication.parts().0), true)
        || !observer.may_carry(message.subject)
}

impl Bus {
    /// Why an author could not create its schedule in this account now.
    pub fn author_fault(
        &mut self,
        account: AccountId,
        author: &Author,
        turn: &mut Turn<'_>,
    ) -> Option<String> {
        let right = author.right.as_ref()?;
        let name = &author.user;
        let accounts = self.accounts.access().accounts();
        let own = if self.accounts.name(account) == right.account {
            Some(account)
        } else {
            turn.charge(accounts.len() / 4);
            accounts.iter().find(|own| own.name == right.account).map(|own| AccountId(own.number))
        };
        if let UserKind::Jwt { revoked_until } = right.kind {
            // An importing account is loaded only once one of its users has logged in.
            let is_revoked = self.accounts.revoked_until(own?, name) > revoked_until;
            return is_revoked.then(|| format!("user {name:?} is revoked"));
        }
        let Some(own) = own.filter(|&own| own == account || self.accounts.is_exported(own, &right.subject))
        else {
            return Some(format!("account {:?} does not import {}", right.account, right.subject));
        };
        let is_permitted = match right.kind == UserKind::Leaf {
            true => self.leaf_user_has(name, right, turn),
            false => self.user_has(own, name, right, turn),
        };
        match is_permitted {
            Some(true) => None,
            Some(false) => Some(format!("user {name:?} may not publish to {}", right.subject)),
            None => Some(format!("user {name:?} does not exist")),
        }
    }

    /// `None` if there is no such user.
    fn user_has(
        &mut self,
        account: AccountId,
        name: &str,
        right: &AuthorRight,
        turn: &mut Turn<'_>,
    ) -> Option<bool> {
        let access = self.accounts.access();
        // Without logins, anyone has the right.
        if access.delegation == Delegation::None && access.users().is_empty() {
            return Some(true);
        }
        let Some(permissions) = &self.find_user(account, name, turn)?.permissions else { return Some(true) };
        turn.charge(steps_of_rules(permissions.publish.count(), right.subject.len()));
        Some(permissions.may_publish(&right.subject))
    }

    fn leaf_user_has(&self, name: &str, right: &AuthorRight, turn: &mut Turn<'_>) -> Option<bool> {
        let settings = &self.sinks.links.settings;
        // In a cluster, only some nodes may accept leaf nodes, and the others do not know their users.
        let Some(listener) = &settings.leaf_listener else {
            return settings.routes.is_some().then_some(true);
        };
        let access = &listener.access;
        turn.charge(access.users().len() / 4);
        let user = access.users().iter().find(|user| user.name == name)?;
        access.account(user.account).filter(|own| own.name == right.account)?;
        Some(user.permissions.as_ref().is_none_or(|own| Filter(own.publish.clone()).allows(&right.subject)))
    }
}
