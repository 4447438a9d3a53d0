//! Removes the schedules of a deleted tenant, and waits out the firings of deleted tasks.

use std::task::{Poll, ready};

use super::firings::{Firings, may_submit_again, report};
use super::plan::{FIRING, PLAN, UNREADABLE, split, subject, tenant_of};
use crate::base::task_relay::Erasure;
use crate::stream::tasks::erasures::{is_protected, release};
use crate::stream::tasks::site::{Site, read_in_order};
use crate::stream::tasks::tombstones::Tombstones;

#[derive(Debug, Default)]
pub struct Progress {
    /// The proposal number of the last command before the tenant's plans were refused.
    closed_at: Option<u64>,
    next: u64,
    /// The key and the sequence of the plan that is being removed, and the proposal number of that.
    removed: Option<(String, u64, u64)>,
}

pub fn erase(
    erasure: &Erasure,
    progress: &mut Progress,
    firings: &Firings,
    tombstones: &mut Tombstones,
    site: &mut Site<'_, '_>,
) -> Poll<()> {
    for task in &erasure.tasks {
        if ready!(may_submit_again(&task.id, site)) {
            return Poll::Pending;
        }
    }
    if erasure.tenant.is_empty() {
        return Poll::Ready(());
    }
    ready!(tombstones.close_tenant((&erasure.tenant, &erasure.capability), &mut progress.closed_at, site));
    loop {
        if let Some((key, plan, command)) = &progress.removed {
            let messages = &site.machine.messages;
            // Firings without a plan are dropped. One that was submitted may still add its task, which the
            // deletion must find.
            let is_firing = firings.is_busy_with(key) || messages.count_of(&subject(FIRING, key)) > 0;
            if !site.log.has_applied(*command) || is_firing && messages.count_of(&subject(PLAN, key)) == 0 {
                return Poll::Pending;
            }
            progress.next = *plan;
            progress.removed = None;
        }
        let Some(entry) = ready!(site.machine.messages.at_least(progress.next)) else {
            return Poll::Ready(());
        };
        // Its plan may have been removed for this deletion before a leader changed.
        if let Some((FIRING, key)) = split(site.machine.messages.subject(entry))
            && site.machine.messages.count_of(&subject(PLAN, key)) == 0
        {
            return Poll::Pending;
        }
        let is_selected = |key: &str| {
            erasure.capability.is_empty()
                || key.split_once('.').is_some_and(|(_, own)| own == erasure.capability)
        };
        if let Some((PLAN, key)) = split(site.machine.messages.subject(entry))
            && is_selected(key)
        {
            let key = key.to_owned();
            let plan = ready!(read_in_order(&mut site.machine.messages, Some(entry.sequence)));
            // A damaged plan never fires again, and its bytes may be the tenant's.
            let is_damaged = plan.is_none();
            if is_damaged || plan.and_then(tenant_of) == Some(&erasure.tenant) {
                if is_protected(site) {
                    return Poll::Pending;
                }
                if is_damaged {
                    let text = format_args!("is removed with a tenant, because {UNREADABLE}");
                    report(&key, text, site.machine, site.turn);
                }
                progress.removed = Some((key, entry.sequence, release(vec![entry.sequence], site)));
            }
        }
        progress.next = entry.sequence + 1;
        ready!(site.turn.budget.take(8));
    }
}
