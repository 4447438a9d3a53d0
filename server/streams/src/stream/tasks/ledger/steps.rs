//! Stores the suspension with which a worker has ended a step.

use std::task::{Poll, ready};

use ringbolt_protocol::headers::one_line;

use super::overrun;
use super::proposals::Purpose;
use super::state::Ledger;
use super::submissions::{agreed_time, new_ticket};
use super::task::Place;
use super::wakes::wake;
use crate::base::codes;
use crate::base::error::Error;
use crate::base::task_protocol::{CHECKPOINT, CHILD_LINKS, INPUT, NOTE};
use crate::base::task_relay::{Parts, header_text, key_of};
use crate::base::task_run::Run;
use crate::machine::command::Message;
use crate::stream::tasks::answers::Refusal;
use crate::stream::tasks::clock_lag::Lag;
use crate::stream::tasks::records::{HEADER_BYTES_MAX, failure, input_headers};
use crate::stream::tasks::site::Site;
use crate::stream::tasks::step::{Condition, Step};

pub fn check_size(payload: &[u8], site: &Site<'_, '_>) -> Result<(), Refusal> {
    let text = "message size exceeds maximum allowed";
    Ok(Error::new(codes::MESSAGE_TOO_LARGE, text)
        .when(payload.len() > site.machine.config.max_msg_size as usize)?)
}

impl Ledger {
    /// Stores the state and the condition with which a worker has ended a step.
    pub(super) fn suspend(
        &mut self,
        place: Place,
        (result, job): &(Parts, Parts),
        site: &mut Site<'_, '_>,
    ) -> Poll<()> {
        let Ok(unix) = agreed_time(site) else { return Poll::Pending };
        let condition = match read_suspension(result, unix, site) {
            Ok(condition) => condition,
            Err(refusal) => {
                let text = format!("the suspension is invalid: {}", refusal.description());
                self.proposals.end(
                    &mut self.table,
                    place,
                    &failure("rejected", &one_line(&text)),
                    Purpose::Record,
                    site,
                );
                return Poll::Ready(());
            }
        };
        let id = &self.table.task(place).id;
        let note_bytes = header_text(result.headers(), NOTE).map_or(0, str::len);
        if ready!(overrun::fails(id, result.payload().len() + note_bytes, &[CHECKPOINT], site)) {
            self.proposals.end(&mut self.table, place, &overrun::no_room_for("state"), Purpose::Record, site);
            return Poll::Ready(());
        }
        let has_input = ready!(site.machine.task_record(id, INPUT)).is_some();
        let (links, _) = ready!(site.machine.task_series(id, CHILD_LINKS, &mut site.turn.budget));
        let step = ready!(Step::of(id, site));
        let Some(mut step) = self.intact(place, step, site) else { return Poll::Ready(()) };
        step.winner = Run::of_result(result.headers(), step.ticket).or(step.winner);
        step.suspend(condition, new_ticket(site), links);
        step.key = key_of(job.headers());
        wake(&self.table, place, &mut step, unix, site);
        // A client of version 0.3.0 has stored the input only in the job, which now leaves its queue.
        let headers = &input_headers(&self.table[place.queue].capability, job.headers().len());
        let mut contents =
            Vec::from_iter((!has_input).then_some(Message { subject: INPUT, headers, payload: &job.whole }));
        contents.push(Message { subject: CHECKPOINT, headers: b"", payload: result.payload() });
        self.proposals.propose_step(&mut self.table, place, &step, &contents, None, site);
        Poll::Ready(())
    }
}

fn read_suspension(result: &Parts, unix: u64, site: &Site<'_, '_>) -> Result<Condition, Refusal> {
    if result.headers().len() > HEADER_BYTES_MAX {
        return Err(Refusal::invalid(format!("the headers have more than {HEADER_BYTES_MAX} bytes")));
    }
    check_size(result.payload(), site)?;
    let mut condition = Condition::read(result.headers(), unix)?;
    if let Some(lag) = Lag::of(site) {
        let until = Condition::read(result.headers(), unix.saturating_add(lag.most))?.until;
        condition.later_clock = until.map(|until| lag.later_clock(unix, until));
    }
    Ok(condition)
}
