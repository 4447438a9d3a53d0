//! Changes a task's step for a worker or a caller: checkpoints, suspensions and signals.

use std::task::{Poll, ready};

use compact_str::{CompactString, format_compact};
use ringbolt_protocol::headers::one_line;

use super::overrun;
use super::state::{Ledger, Place, Purpose};
use super::submissions::{agreed_time, new_ticket};
use crate::base::codes;
use crate::base::error::Error;
use crate::base::task_protocol::{
    ATTEMPT, CHECKPOINT, CHILD_LINKS, CURRENT_STEP, INPUT, NOTE, OUTPUT, RUNS, SIGNALS, STEP, STREAM,
};
use crate::base::task_relay::{Parts, header_number, header_text, key_of};
use crate::base::task_run::Run;
use crate::machine::command::{Message, TaskRecords};
use crate::stream::tasks::answers::Refusal;
use crate::stream::tasks::clock_lag::Lag;
use crate::stream::tasks::records::{HEADER_BYTES_MAX, failure, input_headers};
use crate::stream::tasks::request::{Request, Verb};
use crate::stream::tasks::signal_notes;
use crate::stream::tasks::site::{Site, read};
use crate::stream::tasks::step::{Condition, SIGNALS_MAX, Step};

/// A changed step, and the kind of record that takes the request's payload.
pub(super) struct StepChange {
    place: Place,
    step: Step,
    content: Option<CompactString>,
    content_headers: Vec<u8>,
}

fn check_size(payload: &[u8], site: &Site<'_, '_>) -> Result<(), Refusal> {
    let text = "message size exceeds maximum allowed";
    Ok(Error::new(codes::MESSAGE_TOO_LARGE, text)
        .when(payload.len() > site.machine.config.max_msg_size as usize)?)
}

/// Whether the records show a later attempt at this step than that of a run.
fn has_later_attempt(id: &str, step: &Step, run: Run, site: &mut Site<'_, '_>) -> Poll<bool> {
    let (_, last) = ready!(site.machine.task_series(id, RUNS, &mut site.turn.budget));
    Poll::Ready(ready!(read(&mut site.machine.messages, last)).is_some_and(|record| {
        let (block, _) = record.parts();
        header_number(block, STEP).unwrap_or(1) == u64::from(step.number)
            && header_number(block, ATTEMPT) > Some(run.attempt)
            && record.time > run.time
    }))
}

impl Ledger {
    /// Decides on `resume`, `checkpoint` or `cut`. Each makes its run the only one that may write a
    /// checkpoint.
    pub(super) fn change_for_run(
        &self,
        request: &Request,
        run: Run,
        place: Place,
        site: &mut Site<'_, '_>,
    ) -> Poll<Result<StepChange, Refusal>> {
        check_size(&request.input, site)?;
        let mut step = ready!(Step::of(&request.id, site))?;
        if step.run.is_some_and(|other| run.is_superseded_by(other, site.turn.clock.unix))
            || ready!(has_later_attempt(&request.id, &step, run, site))
        {
            return Poll::Ready(Err(Refusal::superseded()));
        }
        let content = match request.verb {
            Verb::Checkpoint => Some(CHECKPOINT.into()),
            Verb::Cut => Some(OUTPUT.into()),
            _ => None,
        };
        step.run = Some(run);
        if request.verb == Verb::Checkpoint {
            step.on_checkpoint(request.kept);
        }
        Poll::Ready(Ok(StepChange { place, step, content, content_headers: Vec::new() }))
    }

    /// Decides on a signal that the step has not had. A full store takes one that the task waits for.
    pub(super) fn change_for_signal(
        &self,
        request: &Request,
        mut step: Step,
        place: Place,
        site: &Site<'_, '_>,
    ) -> Result<StepChange, Refusal> {
        check_size(&request.input, site)?;
        let slot =
            step.add_signal(request.signal.as_deref(), request.signal_id, request.question.as_deref())?;
        let note = step.waiting.as_ref().map(|condition| condition.note.clone());
        let is_taken = self.wake(place, &mut step, agreed_time(site)?, site) && step.received.is_some();
        if let Some(number) = request.step.filter(|&number| !is_taken || number != u64::from(step.number)) {
            return Err(Refusal::new(412, format!("step {number} is not waiting for this signal")));
        }
        let config = &site.machine.config;
        let messages = &site.machine.messages;
        let is_full = messages.count >= config.max_msgs as u64 || messages.bytes >= config.max_bytes as u64;
        match &request.shortage {
            _ if is_taken => {}
            Some(error) => return Err(error.clone().into()),
            None if is_full => return Err(Refusal::new(507, format!("stream {STREAM} is full"))),
            None if step.signals.len() > SIGNALS_MAX => {
                return Err(Refusal::new(
                    507,
                    format!("the task has not taken its last {SIGNALS_MAX} signals"),
                ));
            }
            None => {}
        }
        let is_answer = step.received.as_ref().is_some_and(|signal| signal.slot == slot);
        let note = note.filter(|_| is_answer).unwrap_or_default();
        let content_headers = signal_notes::write(&request.user, &note);
        Ok(StepChange { place, step, content: Some(format_compact!("{SIGNALS}{slot}")), content_headers })
    }

    pub(super) fn change_step(
        &mut self,
        request: Box<Request>,
        change: &StepChange,
        site: &mut Site<'_, '_>,
    ) {
        // The request keeps its payload, because it is decided again if the task ends first.
        let payload = &request.input.clone();
        let headers = &change.content_headers;
        let content = change.content.as_ref().map(|subject| Message { subject, headers, payload });
        self.propose_step(change.place, &change.step, content.as_slice(), Some(request), site);
    }

    /// Stores a step behind the records that it refers to.
    pub(super) fn propose_step(
        &mut self,
        place: Place,
        step: &Step,
        contents: &[Message<'_>],
        request: Option<Box<Request>>,
        site: &mut Site<'_, '_>,
    ) {
        let id = &self.task(place).id.clone();
        let (headers, payload) = &step.record();
        let stored = [contents, &[Message { subject: CURRENT_STEP, headers, payload }]].concat();
        let records = TaskRecords { id, submitted: place.position, stored, ..TaskRecords::default() };
        self.propose(place.queue, records, Purpose::Step(id.clone(), request), site);
    }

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
                self.end(place, &failure("rejected", &one_line(&text)), Purpose::Record, site);
                return Poll::Ready(());
            }
        };
        let id = &self.task(place).id;
        let note_bytes = header_text(result.headers(), NOTE).map_or(0, str::len);
        if ready!(overrun::fails(id, result.payload().len() + note_bytes, &[CHECKPOINT], site)) {
            self.end(place, &overrun::no_room_for("state"), Purpose::Record, site);
            return Poll::Ready(());
        }
        let has_input = ready!(site.machine.task_record(id, INPUT)).is_some();
        let (links, _) = ready!(site.machine.task_series(id, CHILD_LINKS, &mut site.turn.budget));
        let step = ready!(Step::of(id, site));
        let Some(mut step) = self.intact(place, step, site) else { return Poll::Ready(()) };
        step.winner = Run::of_result(result.headers(), step.ticket).or(step.winner);
        step.suspend(condition, new_ticket(site), links);
        step.key = key_of(job.headers());
        self.wake(place, &mut step, unix, site);
        // A client of version 0.3.0 has stored the input only in the job, which now leaves its queue.
        let headers = &input_headers(&self.queues[place.queue].capability, job.headers().len());
        let mut contents =
            Vec::from_iter((!has_input).then_some(Message { subject: INPUT, headers, payload: &job.whole }));
        contents.push(Message { subject: CHECKPOINT, headers: b"", payload: result.payload() });
        self.propose_step(place, &step, &contents, None, site);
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
