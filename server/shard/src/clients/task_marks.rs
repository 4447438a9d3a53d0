//! Adds to a message of tasks what only its sender's shard knows: the capabilities that the user is denied,
//! the author of a schedule or a signal, and the capability of a worker's progress. All dialects and links
//! pass here.

use super::sender::Sender;
use crate::auth::{Method, User};
use crate::base::task_requests::{GROUP_PREFIX, is_task_request};
use crate::budget::steps::steps_of_text;
use crate::bus::Bus;
use crate::bus::tracing::recording::Rewritten;
use crate::cluster::link::Link;
use crate::event::turn::Turn;
use crate::message::Publication;
use crate::router::subjects::SubjectId;
use ringbolt_protocol::headers;
use ringbolt_streams::task_protocol::{
    AUTHORS, Author, AuthorRight, CAPABILITY, CRON, EVENTS, ID, QUESTION, SIGNAL, SIGNAL_ID, UserKind, Verb,
};

/// What a leaf node says about authors must leave room for the link's own user.
const CLAIMED_BYTES_MAX: usize = 2 << 10;

impl Sender {
    /// Whether a message without task headers may need a mark, as a `list` does, or a subject that an import
    /// renames to a task request.
    #[inline]
    pub fn may_need_task_mark(&self, subject: SubjectId, bus: &mut Bus) -> bool {
        self.principal.rights.as_ref().is_some_and(|rights| {
            rights.hides_tasks && is_task_request(bus.accounts.namespace(self.account).subjects.text(subject))
                || !rights.permissions.publish.deny.is_empty()
                    && bus.accounts.may_become_task_request(self.account, subject)
        })
    }

    /// A copy of a client's permitted message with its mark, if it needs one.
    pub fn with_task_mark(
        &self,
        publication: &Publication<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Option<Rewritten> {
        let authored = authored_request(publication, bus).map(|(_, subject)| {
            let listed = self.principal.user.and_then(|number| bus.accounts.access().user(number));
            let author = self.author(listed, UserKind::Client, subject, bus);
            with_authors(publication, author.as_slice(), turn)
        });
        let subject = bus.accounts.namespace(self.account).subjects.text(publication.subject);
        if authored.is_none() && subject.starts_with(EVENTS) {
            return self.with_capability(publication, bus, turn);
        }
        let has_imports = bus.accounts.imports.involves(self.account);
        let Some(rights) = self.principal.rights.as_ref().filter(|own| own.hides_tasks || has_imports) else {
            return authored;
        };
        let request = &authored.as_ref().map_or(*publication, |copy| copy.of(publication));
        bus.with_denials(&rights.permissions.publish, request, turn).or(authored)
    }

    /// The same for a message from a link. `user` is the configured user with which the peer has logged in.
    pub fn with_task_mark_of_link(
        &self,
        (link, user): (&Link, Option<&User>),
        publication: &Publication<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Option<Rewritten> {
        let authored = authored_request(publication, bus)
            .map(|request| self.with_authors_of_link((link, user), request, publication, bus, turn));
        let request = &authored.as_ref().map_or(*publication, |copy| copy.of(publication));
        bus.with_denials(&link.incoming.0, request, turn).or(authored)
    }

    fn with_authors_of_link(
        &self,
        (link, user): (&Link, Option<&User>),
        (verb, subject): (Verb, String),
        publication: &Publication<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Rewritten {
        let block = publication.parts().0;
        let bytes = headers::find(block, AUTHORS).map_or(0, <[u8]>::len);
        let is_ignored =
            link.is_leaf() && bytes > CLAIMED_BYTES_MAX || verb == Verb::Signal && !link.is_ringbolt;
        let mut authors = if is_ignored { Vec::new() } else { Author::read_all(block) };
        turn.charge(steps_of_text(8 * bytes));
        for author in &mut authors {
            if let Some(right) = author.right.as_mut().filter(|_| link.is_leaf()) {
                bus.accounts.name(publication.account).clone_into(&mut right.account);
            }
            // The peer may have other users than this server, which must not take those for removed ones.
            // Only a leaf node may have another operator.
            let is_jwt = author.right.as_ref().is_some_and(|right| matches!(right.kind, UserKind::Jwt(_)));
            if (link.is_leaf() || !is_jwt) && bus.author_fault(publication.account, author, turn).is_some() {
                author.right = None;
            }
        }
        if link.is_leaf() {
            authors.extend(self.author(user, UserKind::Leaf, subject, bus));
        }
        with_authors(publication, &authors, turn)
    }

    /// `listed` is the configured user of this kind, if the connection has one. That of a token has no name.
    fn author(&self, listed: Option<&User>, kind: UserKind, subject: String, bus: &Bus) -> Option<Author> {
        let (name, kind) = match self.principal.grant() {
            Some(grant) => {
                let authority = bus.accounts.jwt_authorities.get(&self.account.0);
                let authority = authority.filter(|_| grant.method == Method::Jwt);
                let permissions = self.principal.permissions().map(|own| &**own);
                (&grant.user, authority.map(|own| UserKind::Jwt(own.issue_of(grant, permissions))))
            }
            None => (&listed?.name, Some(kind)),
        };
        let account = bus.accounts.name(self.account).to_owned();
        let right = kind.map(|kind| AuthorRight { account, subject, kind });
        (!name.is_empty()).then(|| Author { user: name.clone(), right })
    }

    /// A plain NATS worker may not name the capability in its progress. Most have only one.
    fn with_capability(&self, event: &Publication<'_>, bus: &Bus, turn: &mut Turn<'_>) -> Option<Rewritten> {
        if headers::find(event.parts().0, CAPABILITY).is_some() {
            return None;
        }
        let group = bus.stream_hooks.as_ref()?.members.only_group(self.id.slot, GROUP_PREFIX)?;
        Some(Rewritten::new(event, &[(CAPABILITY, group.replace('~', ".").as_bytes())], turn))
    }
}

/// The verb and the subject of a message that creates a schedule or is a signal. An import may give such a
/// request any subject, so there its headers tell.
fn authored_request(publication: &Publication<'_>, bus: &mut Bus) -> Option<(Verb, String)> {
    let Publication { account, subject, .. } = *publication;
    let is_request = publication.reply.is_some();
    let is_exported = bus.accounts.exports(account, subject);
    let has = |name| is_exported && headers::find(publication.parts().0, name).is_some();
    let text = bus.accounts.namespace(account).subjects.text(subject);
    let verb = match Verb::of(text) {
        Some((verb @ (Verb::Schedule | Verb::Signal), _)) => verb,
        _ if !is_exported => return None,
        _ if has(CRON) => Verb::Schedule,
        _ if has(AUTHORS) || is_request && has(ID) && [SIGNAL, SIGNAL_ID, QUESTION].into_iter().any(has) => {
            Verb::Signal
        }
        _ => return None,
    };
    Some((verb, text.to_owned()))
}

/// Replaces any authors that the message names.
fn with_authors(request: &Publication<'_>, authors: &[Author], turn: &mut Turn<'_>) -> Rewritten {
    Rewritten::new(request, &[(AUTHORS, Author::write_all(authors).as_bytes())], turn)
}
