//! Gives a child or a scheduled task another id if a task of another capability has its own. A child whose
//! id follows from its parent's gets one if any task outside its family has.
//!
//! Ids are unique per account, and anyone can predict these two kinds. So a user with the right to submit to
//! one capability could otherwise stop the schedules and the parents of all others.

use std::task::{Poll, ready};

use aws_lc_rs::digest::{SHA256, digest};
use compact_str::{CompactString, format_compact};

use super::state::Ledger;
use crate::base::task_protocol::{SUBMITTED, TOKEN_BYTES_MAX};
use crate::machine::bookmarks::SUFFIX_SECRET;
use crate::stream::tasks::request::Request;
use crate::stream::tasks::site::Site;
use crate::stream::tasks::status::submission_of;

impl Ledger {
    /// Replaces the id of the first request if necessary, and returns whether it has.
    pub(super) fn substitute_id(&mut self, site: &mut Site<'_, '_>) -> Poll<bool> {
        let Some(id) = ready!(self.substitute_for(&self.requests[0], site)) else {
            return Poll::Ready(false);
        };
        if SUFFIX_SECRET.get(&site.machine.counters.positions).is_none() {
            site.set_bookmarks(vec![SUFFIX_SECRET.change(Some(site.machine.birth.seed))]);
        }
        let request = &mut self.requests[0];
        self.request_bytes -= request.bytes();
        request.id = id;
        request.has_derived_id = false;
        self.request_bytes += request.bytes();
        Poll::Ready(true)
    }

    fn substitute_for(&self, request: &Request, site: &mut Site<'_, '_>) -> Poll<Option<CompactString>> {
        let stored = SUFFIX_SECRET.get(&site.machine.counters.positions);
        let suffix = suffix_for(request, stored.unwrap_or(site.machine.birth.seed));
        let whole = format_compact!("{}-{suffix}", request.id);
        let id = if whole.len() <= TOKEN_BYTES_MAX { whole } else { suffix };
        site.turn.budget.charge(16);
        // The other task may have expired since an earlier request got the substitute.
        if self.proposals.locks(&id) || ready!(site.machine.task_record(&id, SUBMITTED)).is_some() {
            return Poll::Ready(Some(id));
        }
        let holder = ready!(submission_of(&request.id, site.machine));
        let is_sibling = !request.parent.is_empty() && holder.parent == request.parent;
        let is_foreign = !holder.capability.is_empty() && holder.capability != request.capability;
        // Only the record `submitted` names the parent. Without it, the holder may be this very child.
        let is_stranger = follows_from_parent(request)
            && holder.damage.is_none()
            && ready!(site.machine.task_record(&request.id, SUBMITTED)).is_some();
        Poll::Ready(((is_foreign || is_stranger) && !is_sibling).then_some(id))
    }
}

/// Whether an id has the form `PARENT-STEP-NAME` that clients give a child. A program may have chosen any
/// other id to keep work from running twice, and must be told that it is taken.
fn follows_from_parent(Request { id, parent, .. }: &Request) -> bool {
    let rest = id.strip_prefix(&**parent).filter(|_| !parent.is_empty());
    let parts = rest.and_then(|rest| rest.strip_prefix('-')?.split_once('-'));
    parts.is_some_and(|(step, _)| step.parse::<u64>().is_ok())
}

/// Each repeat gets the same suffix. It depends on the stream's secret, so nobody can compute it, and on the
/// capability and the parent, so no request for another task gets it.
fn suffix_for(Request { capability, parent, id, .. }: &Request, seed: u64) -> CompactString {
    let hash = digest(&SHA256, format!("{seed} {capability} {parent} {id}").as_bytes());
    let first = hash.as_ref().first_chunk().expect("a digest has 32 bytes");
    format_compact!("{:016x}", u64::from_be_bytes(*first))
}
