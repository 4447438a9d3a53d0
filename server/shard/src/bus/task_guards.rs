//! Applies the rules of a link to the tasks that cross it, and checks the authors of schedules.

use super::Bus;
use super::tracing::recording::Rewritten;
use crate::auth::{Rules, TaskObserver};
use crate::base::ids::AccountId;
use crate::base::task_requests::{BARRED, is_task_request};
use crate::budget::steps::steps_of_rules;
use crate::cluster::filter::Filter;
use crate::cluster::link::Link;
use crate::control::ControlEvent;
use crate::event::turn::Turn;
use crate::message::{Message, Publication, parsed_prefix};
use ringbolt_protocol::headers;
use ringbolt_streams::task_protocol::{AUTHORS, Author, AuthorRight, DENIED, UNLOADED_ACCOUNT, UserKind};

/// A copy of a task request that names the capabilities which these publish rules deny, if it needs that.
pub fn with_denials(
    rules: &Rules,
    subject: &str,
    request: &Publication<'_>,
    turn: &mut Turn<'_>,
) -> Option<Rewritten> {
    if rules.count() == 0 || !is_task_request(subject) {
        return None;
    }
    turn.charge(4 * steps_of_rules(rules.count(), subject.len()));
    let denied = rules.denials_for(subject, parsed_prefix(request.parts().0))?;
    Some(Rewritten::new(request, &[(DENIED, denied.as_bytes())], turn))
}

/// A copy without the sender's name and rules, for a service or subscribers of another account. Only the
/// destination of an import shows that its message is no task request.
pub fn without_task_marks(message: &Publication<'_>, turn: &mut Turn<'_>) -> Option<Rewritten> {
    let marks = [AUTHORS, DENIED, BARRED];
    let has_marks = marks.iter().any(|name| headers::find(message.parts().0, name).is_some());
    has_marks.then(|| Rewritten::new(message, &marks.map(|name| (name, &b""[..])), turn))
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
    /// Like [`with_denials`], also for a subject that an import turns into a task request.
    pub fn with_denials(
        &mut self,
        rules: &Rules,
        request: &Publication<'_>,
        turn: &mut Turn<'_>,
    ) -> Option<Rewritten> {
        let account = request.account;
        let is_imported =
            rules.count() > 0 && self.accounts.may_become_task_request(account, request.subject);
        let subject = self.accounts.namespace(account).subjects.text(request.subject);
        if !is_imported || is_task_request(subject) {
            return with_denials(rules, subject, request, turn);
        }
        let (subject, imports) = (subject.to_owned(), &self.accounts.imports);
        turn.charge(steps_of_rules(imports.of(account).len(), subject.len()));
        let mut copy: Option<Rewritten> = None;
        for renamed in imports.renamed_requests(account, &subject, rules) {
            turn.charge(imports.of(account).len() * steps_of_rules(rules.count(), subject.len()));
            if renamed.rules.bars_task_request(&renamed.subject) {
                return Some(Rewritten::new(request, &[(BARRED, b"true")], turn));
            }
            let marked = &copy.as_ref().map_or(*request, |copy| copy.of(request));
            copy = with_denials(&renamed.rules, &renamed.subject, marked, turn).or(copy);
        }
        copy
    }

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
        if own.is_none() && matches!(right.kind, UserKind::Jwt(_)) {
            // Otherwise an importing account is loaded only once one of its users has logged in.
            turn.effects.notices.push(ControlEvent::StreamAccount(right.account.as_str().into()));
            return Some(UNLOADED_ACCOUNT.to_owned());
        }
        let Some(own) = own.filter(|&own| own == account || self.accounts.is_exported(own, &right.subject))
        else {
            return Some(format!("account {:?} does not import {}", right.account, right.subject));
        };
        let is_permitted = match &right.kind {
            UserKind::Client => self.user_has(own, name, right, turn),
            UserKind::Leaf => self.leaf_user_has(name, right, turn),
            UserKind::Jwt(issue) => {
                let authority = self.accounts.jwt_authorities.get(&own.0)?;
                if authority.revoked_until(name) > issue.revoked_until {
                    return Some(format!("user {name:?} is revoked"));
                } else if authority.has_lost_signer(issue) {
                    return Some(format!("the signing key of user {name:?} was removed"));
                }
                let charge = |rules| turn.charge(steps_of_rules(rules, right.subject.len()));
                Some(authority.may_publish(issue, &right.subject, charge))
            }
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
        if !access.has_logins() {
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
