//! Decides on the jobs that have no record.
//!
//! The records are the only truth, so such a job is normally the remains of a task that was deleted, and is
//! dropped. Two kinds of job are *adopted* as tasks instead: those that a client of version 0.3.0 has stored
//! before their record, and those that have outlived a purge of the records. See
//! [`crate::machine::task_eras`].

use std::task::{Poll, ready};

use super::proposals::Purpose;
use super::state::Ledger;
use crate::base::task_protocol::{FINAL, SUBMITTED};
use crate::base::task_relay::{JobEvent, JobName, Order};
use crate::machine::command::{Message, TaskRecords};
use crate::machine::task_eras::TICKET_BITS;
use crate::stream::tasks::damage::{Damage, LOST_REASON};
use crate::stream::tasks::records::{Submission, failure};
use crate::stream::tasks::site::Site;

impl Ledger {
    /// If the job gets a record, any event besides its arrival waits for that.
    pub(super) fn on_unrecorded_job(
        &mut self,
        key: usize,
        job: &JobName,
        event: &JobEvent,
        site: &mut Site<'_, '_>,
    ) -> Poll<()> {
        let submitted = ready!(site.machine.task_record(&job.id, SUBMITTED)).unwrap_or(0);
        if self.losses.contains(submitted) {
            return Poll::Pending;
        }
        let queue = &self.table[key];
        let provenance = queue.link.as_ref().map(|link| &link.provenance);
        let provenance = provenance.filter(|it| it.sequence == job.sequence).cloned().unwrap_or_default();
        let is_of_this_era = job.ticket >> TICKET_BITS == site.machine.task_era();
        let is_restored = provenance.is_restored || site.machine.restored_until().is_some();
        let is_adopted = job.ticket == 0 || !is_of_this_era && !is_restored;
        // After a repair, its caller learns of the loss, and a repeat of its submission starts nothing.
        let is_lost = is_of_this_era && !provenance.is_restored && !site.machine.counters.lost.is_empty();
        if !is_adopted && !is_lost {
            self.drop_stray(key, job, matches!(event, JobEvent::Stored(_)), site);
            return Poll::Ready(());
        }
        let (deadline, progress) = match event {
            JobEvent::Stored(deadline) => (*deadline, Poll::Ready(())),
            _ => (None, Poll::Pending),
        };
        let (capability, tenant) = (queue.capability.clone(), provenance.tenant);
        let submission = Submission { capability, tenant, ticket: job.ticket, ..Submission::default() };
        let headers = &submission.record(deadline);
        let mut stored = vec![Message { subject: SUBMITTED, headers, payload: b"" }];
        let end = (!is_adopted).then(|| failure(LOST_REASON, &Damage::LATER_RECORDS.to_string()));
        stored.extend(end.as_deref().map(|headers| Message { subject: FINAL, headers, payload: b"" }));
        let records = TaskRecords { id: &job.id, submitted, stored, ..TaskRecords::default() };
        let purpose = Purpose::Adopt(job.clone(), queue.epoch);
        self.proposals.propose(&mut self.table, key, records, purpose, site);
        progress
    }

    /// The log names no id, because the task may have been erased.
    fn drop_stray(&mut self, key: usize, job: &JobName, is_arrival: bool, site: &mut Site<'_, '_>) {
        let queue = &mut self.table[key];
        queue.order(Order::Drop { sequence: job.sequence, has_outcome: false });
        queue.counts.stray_jobs += u64::from(is_arrival);
        if queue.link.as_mut().is_some_and(|link| !std::mem::replace(&mut link.has_strays, true)) {
            let (account, capability) = (&site.machine.birth.account, &queue.capability);
            let what =
                "a job that has no task, as after a restore; the metric task_stray_jobs counts them all";
            site.turn
                .host
                .log(true, format_args!("the queue of {capability} in account {account:?} drops {what}"));
        }
    }
}
