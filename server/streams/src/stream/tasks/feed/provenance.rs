//! Tells the ledger what it needs to decide on a job without a record. The reports about jobs have a released
//! format, so this goes into a report of its own, and only where a record can be missing.

use super::reporter::Reporter;
use crate::base::task_protocol::{TENANT, is_token};
use crate::base::task_relay::{JobName, Order, Provenance, Report, header_text};
use crate::machine::bookmarks::RESTORED;
use crate::machine::command::Command;
use crate::stream::tasks::erasures::release;
use crate::stream::tasks::session::Session;
use crate::stream::tasks::site::Site;
use crate::stream::waiters::Waiter;

const RELEASED_MAX: usize = 1024;

#[derive(Clone, Copy)]
pub struct Source {
    /// The ledger has yet to hear of some jobs. Later ones are its own or a client's.
    is_listing: bool,
    restored_until: u64,
}

impl Source {
    pub fn of(reporter: &Reporter, site: &Site<'_, '_>) -> Source {
        let is_listing = reporter.listed_in.is_none();
        Source {
            is_listing,
            restored_until: if is_listing { site.machine.restored_until().unwrap_or(0) } else { 0 },
        }
    }

    /// `block` has the headers of the job.
    pub fn report(self, job: &JobName, block: &[u8], session: &mut Session<Order, Report>, now: u64) {
        if !self.is_listing && job.ticket != 0 {
            return;
        }
        let tenant = header_text(block, TENANT).filter(|name| is_token(name)).unwrap_or_default();
        let is_restored = job.sequence <= self.restored_until;
        if is_restored || !tenant.is_empty() {
            let provenance = Provenance { sequence: job.sequence, tenant: tenant.into(), is_restored };
            session.push_lazily(Report::Provenance(provenance), 0, now);
        }
    }
}

/// Call this once the ledger has compared all jobs. Those that stay have records, like any others.
/// `dropped` are those that have none.
pub fn forget_restore(dropped: &[u64], site: &mut Site<'_, '_>) {
    if site.machine.restored_until().is_some() {
        dropped.chunks(RELEASED_MAX).for_each(|portion| _ = release(portion.to_vec(), site));
        let command = Command::Bookmarks(vec![RESTORED.change(None)]);
        site.log.propose(site.turn.clock.unix, &command, Waiter::Nobody);
    }
}
