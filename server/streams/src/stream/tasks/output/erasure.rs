//! Removes the output of deleted tasks.

use std::task::{Poll, ready};

use super::channel::{Channel, subject_of};
use super::orphans::Orphans;
use crate::base::task_relay::{ErasedTask, Erasure};
use crate::machine::command::{Command, Purge};
use crate::stream::tasks::erasures::is_protected;
use crate::stream::tasks::site::Site;
use crate::stream::waiters::Waiter;

#[derive(Debug, Default)]
pub struct Progress {
    next_task: usize,
    /// The proposal number of the last purge of this pass, or 0.
    command: u64,
    /// The number of the search for orphans that this erasure waits for.
    search: Option<u64>,
}

impl Channel {
    /// Whether the channel may yet store something for the task with this origin. Its view can be older than
    /// the task's end, until the ledger's notice or the channel's next review.
    pub fn may_write_for(&self, origin: u64) -> bool {
        match &self.view {
            None => self.asked > self.answered,
            Some(view) if view.origin != origin => self.asked > self.answered,
            Some(view) => view.end.is_none() || self.proposed.is_some() || self.replay.is_some(),
        }
    }
}

/// Is ready after a pass that has found no output, and no writer.
pub fn erase<'a>(
    erasure: &Erasure,
    progress: &mut Progress,
    channel_of: impl Fn(&str) -> Option<&'a Channel>,
    orphans: &mut Orphans,
    site: &mut Site<'_, '_>,
) -> Poll<()> {
    // Without the records, nothing says which output is that of a tenant or of an id.
    let is_unrecorded = |task: &ErasedTask| task.origin == 0 && site.machine.messages.count > 0;
    if !erasure.tenant.is_empty() || erasure.tasks.iter().any(is_unrecorded) {
        ready!(orphans.remove(&mut progress.search, site));
    }
    loop {
        while let Some(task) = erasure.tasks.get(progress.next_task) {
            if channel_of(&task.id).is_some_and(|channel| channel.may_write_for(task.origin)) {
                return Poll::Pending;
            }
            let filter = subject_of(&task.id, task.origin);
            if site.machine.messages.count_of(&filter) > 0 {
                if is_protected(site) {
                    return Poll::Pending;
                }
                let purge = Command::Purge(Purge { filter, ..Purge::default() });
                progress.command = site.log.propose(site.turn.clock.unix, &purge, Waiter::Nobody);
            }
            progress.next_task += 1;
            ready!(site.turn.budget.take(8));
        }
        match progress.command {
            0 => return Poll::Ready(()),
            command if site.log.has_applied(command) => {
                *progress = Progress { search: progress.search, ..Progress::default() }
            }
            _ => return Poll::Pending,
        }
    }
}
