//! Finds the links that name a deletion's expired tasks.
//!
//! A parent that waits for long keeps the id and the result of a child whose own records have expired, so no
//! record of that child leads to the link. A link is rewritten at its child's end, and the stream is ordered
//! by age. So such links are among the few records at the start that have outlived `max_age`.

use std::task::{Poll, ready};

use super::batch::STORE_IS_FULL;
use super::state::Deletion;
use crate::base::task_protocol::{CAPABILITY, ID, STATE, TENANT, split_record};
use crate::base::task_relay::header_text;
use crate::machine::command::Command;
use crate::stream::tasks::records::{State, deleted_link_headers};
use crate::stream::tasks::site::{Site, read_in_order};
use crate::stream::tasks::status::submission_of;

/// The id of the expired child, and the headers that replace its link.
type Link = (String, Vec<u8>);

impl Deletion {
    /// Advances `next_record` to the next such link.
    pub(super) fn find_link(&mut self, site: &mut Site<'_, '_>) -> Poll<Option<Link>> {
        let max_age = site.machine.config.max_age;
        // An erasure also finds the links to tasks that were purged, or that expired under a lower limit.
        let reads_all = self.request.erases && (self.is_of_tenant() || self.has_absent);
        while let Some(entry) = ready!(site.machine.messages.at_least(self.next_record))
            && (reads_all || max_age > 0 && site.nanos_to_age(entry, max_age as u64) == 0)
        {
            self.next_record = entry.sequence;
            if let Some((token, "child")) = split_record(site.machine.messages.subject(entry))
                && let Some(parent) = token.split_once('~').map(|(parent, _)| parent.to_owned())
                && let Some(link) = ready!(self.replacement(&parent, site))
            {
                return Poll::Ready(Some(link));
            }
            self.next_record += 1;
            ready!(site.turn.budget.take(2));
        }
        Poll::Ready(None)
    }

    fn replacement(&self, parent: &str, site: &mut Site<'_, '_>) -> Poll<Option<Link>> {
        site.turn.budget.charge(8);
        let request = &self.request;
        let link = ready!(read_in_order(&mut site.machine.messages, Some(self.next_record)));
        let text = |name| link.and_then(|link| header_text(link.parts().0, name)).unwrap_or_default();
        let is_selected = if self.is_of_tenant() {
            text(TENANT) == request.tenant
        } else {
            self.selection.get(text(ID)).is_some()
        };
        if !is_selected || !request.reaches(text(CAPABILITY)) {
            return Poll::Ready(None);
        }
        // Without an end and without records, a child counts as canceled.
        let headers =
            deleted_link_headers(text(CAPABILITY), State::parse(text(STATE)).unwrap_or(State::Canceled));
        let id = text(ID).to_owned();
        submission_of(&id, site.machine).map(|child| (child.parent != parent).then_some((id, headers)))
    }

    pub(super) fn forget_links(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        while let Some((_, headers)) = ready!(self.find_link(site)) {
            if site.conditions.lacks_log_space() {
                STORE_IS_FULL.clone_into(&mut self.obstacle);
                return Poll::Pending;
            }
            site.log_command(&Command::ForgetChild(self.next_record, headers[..].into()));
            self.next_record += 1;
            ready!(site.turn.budget.take(32));
        }
        Poll::Ready(())
    }
}
