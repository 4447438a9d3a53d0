//! Tells whether a submission would be refused even if its queue existed, so that a refusal creates no queue.

use super::state::Ledger;
use super::submissions::{Start, check_records, check_size, times_of};
use crate::base::task_protocol::STREAM;
use crate::context::turn::Turn;
use crate::machine::task_eras::TICKET_BITS;
use crate::stream::tasks::answers::Refusal;
use crate::stream::tasks::records::Submission;
use crate::stream::tasks::request::Request;
use crate::stream::tasks::site::Site;

impl Ledger {
    /// The checks of [`Ledger::start`] that need no queue.
    pub(super) fn try_start(
        &self,
        request: &Request,
        start: &Start,
        site: &mut Site<'_, '_>,
    ) -> Result<(), Refusal> {
        times_of(request, site)?;
        let submission = self.submission_for(request, start, &request.headers, site);
        let bytes = measure_job(request, &submission, site.turn)?;
        let room = request.shortage.clone().map_or_else(|| check_records(bytes, u64::MAX, site), Err);
        room.map_err(|error| site.turn.report_refusal(&site.machine.birth.account, STREAM, error).into())
    }
}

/// The same for an account that has no stream `TASKS`.
pub fn try_first(request: &Request, turn: &Turn<'_>) -> Result<(), Refusal> {
    if !request.parent.is_empty() {
        return Err(request.run.map_or_else(|| Refusal::no_task(&request.parent), |_| Refusal::superseded()));
    }
    let submission = Submission {
        ticket: 1 << (TICKET_BITS - 1),
        has_fixed_deadline: request.lifetime.is_some(),
        named_deadline: request.deadline,
        tenant: request.tenant.clone(),
        ..Submission::default()
    };
    Ok(check_size(measure_job(request, &submission, turn)?, u64::MAX, turn)?)
}

/// Checks a task's deadline, and returns the size of its job.
fn measure_job(request: &Request, submission: &Submission, turn: &Turn<'_>) -> Result<u64, Refusal> {
    let unix = turn.clock.unix;
    if turn.expiry_time() > 0 && !turn.is_time_vague() {
        request.check_lifetime(request.begin(unix) - unix)?;
    }
    Ok((submission.job_headers(&request.id, unix, &request.headers).len() + request.input.len()) as u64)
}
