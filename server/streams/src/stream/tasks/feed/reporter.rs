//! The progress of one session on the queue's side.

use std::collections::VecDeque;

use crate::base::task_relay::{Order, QueueLimits, Report};
use crate::stream::tasks::session::Session;

#[derive(Debug)]
pub struct Reporter {
    pub session: Session<Order, Report>,
    /// The limits as last reported, with a version in place of those of the tenants.
    pub limits: Option<(QueueLimits, u64)>,
    /// The hash of the next tenant with a bookmark to report, until the ledger knows all.
    pub next_tenant: Option<u64>,
    /// Whether completed tasks keep their input, as last reported.
    pub keeps: bool,
    /// Whether the queue has a worker, as last reported.
    pub is_served: bool,
    /// The next sequence to list.
    pub next_job: u64,
    /// The last command that was proposed before the session, which its first listing must cover.
    pub earlier_command: u64,
    /// The batch that has completed the first listing.
    pub listed_in: Option<u64>,
    /// The ledger has confirmed that batch.
    pub is_reconciled: bool,
    /// The batch of each note that was sent, or 0 if it needed no report.
    pub notes: VecDeque<u64>,
    pub removal_in: Option<u64>,
}
