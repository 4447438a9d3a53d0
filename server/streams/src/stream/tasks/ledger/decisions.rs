//! Decides what to do with a request.
//!
//! Any read of a record may have to wait for the disk, and the decision then starts again. So a decider
//! borrows the ledger's parts without the right to change them, and sends an answer only as its last step.

use std::task::{Poll, ready};

use compact_str::{CompactString, format_compact};
use ringbolt_protocol::headers::{self, ERROR, REASON};

use super::deletion::Deletions;
use super::families::{Families, is_parent_replaced};
use super::losses::Losses;
use super::overrun;
use super::proposals::Proposals;
use super::queue::Queue;
use super::state::Ledger;
use super::steps::check_size;
use super::submissions::{Earlier, Start, agreed_time};
use super::table::Table;
use super::task::Place;
use super::wakes::wake;
use crate::base::error::TOO_MANY_REQUESTS;
use crate::base::task_protocol::{
    ATTEMPT, CAUSES, CHECKPOINT, CHILD_LINKS, FINAL, INPUT, OUTPUT, RUNS, SIGNALS, STEP, STREAM, SUBMITTED,
    decode,
};
use crate::base::task_relay::{Parts, header_number, header_text};
use crate::base::task_run::Run;
use crate::machine::command::Message;
use crate::machine::state::Machine;
use crate::stream::tasks::answers::{Refusal, send_awaited, send_end, send_state};
use crate::stream::tasks::damage::{Damage, read_end, read_record};
use crate::stream::tasks::output::page::Page;
use crate::stream::tasks::records::{State, Submission, job_in};
use crate::stream::tasks::request::{Request, Verb};
use crate::stream::tasks::signal_notes;
use crate::stream::tasks::site::{Site, read};
use crate::stream::tasks::status::submission_of;
use crate::stream::tasks::step::{SIGNALS_MAX, Step};
use crate::stream::tasks::tombstones::Tombstones;
use crate::stream::tasks::waits::Waits;

/// At the memory limit, waits may still take this much.
const WAITS_LOW_MEMORY_BYTES: usize = 1 << 20;
/// Limits the viewers that wait for an account's first output.
const VIEWER_BYTES_MAX: usize = 2 << 20;

/// What to do with a request, once all that decides it has been read.
pub enum Decision {
    Answered,
    Start(Start),
    Wait(Place),
    Cancel(Place),
    /// The status follows the queue's pending reports.
    Flush(Place),
    Read,
    /// The task has had this signal before, or is past the generation to cancel.
    Repeated,
    Change(Box<StepChange>),
    /// The checkpoint does not fit, so its task fails.
    Overrun(Place),
}

/// A changed step, and the kind of record that takes the request's payload.
pub struct StepChange {
    place: Place,
    step: Step,
    content: Option<CompactString>,
    content_headers: Vec<u8>,
}

impl StepChange {
    pub fn propose(
        &self,
        request: Box<Request>,
        table: &mut Table,
        proposals: &mut Proposals,
        site: &mut Site<'_, '_>,
    ) {
        // The request keeps its payload, because it is decided again if the task ends first.
        let payload = &request.input.clone();
        let headers = &self.content_headers;
        let content = self.content.as_ref().map(|subject| Message { subject, headers, payload });
        proposals.propose_step(table, self.place, &self.step, content.as_slice(), Some(request), site);
    }
}

pub struct Decider<'a> {
    table: &'a Table,
    proposals: &'a Proposals,
    deletions: &'a Deletions,
    tombstones: &'a Tombstones,
    losses: &'a Losses,
    waits: &'a Waits,
    families: Families<'a>,
}

impl<'a> Decider<'a> {
    pub fn of(ledger: &'a Ledger) -> Self {
        let Ledger { table, proposals, deletions, tombstones, losses, waits, .. } = ledger;
        let families = Families::new(table, proposals, deletions);
        Decider { table, proposals, deletions, tombstones, losses, waits, families }
    }

    pub fn decide(&self, request: &Request, site: &mut Site<'_, '_>) -> Poll<Result<Decision, Refusal>> {
        let id = &request.id;
        if matches!(request.verb, Verb::Cancel | Verb::Retry | Verb::Signal)
            && self.tombstones.may_precede_any(request.sent, site)
        {
            // The id may have gone to another task since the request was sent.
            self.tombstones.check(request, &ready!(submission_of(id, site.machine)), site)?;
        }
        if let Some(place) = self.table.find(id) {
            return self.decide_unfinished(request, place, site);
        }
        if matches!(request.verb, Verb::Get | Verb::Inspect | Verb::List | Verb::Cancel) {
            return Poll::Ready(Ok(Decision::Read));
        }
        let submitted = ready!(site.machine.task_record(id, SUBMITTED)).unwrap_or(0);
        match ready!(site.machine.task_record(id, FINAL)) {
            Some(end) => self.decide_ended(request, submitted, end, site),
            None if self.losses.contains(submitted) => {
                Poll::Ready(Err(Refusal::new(503, Damage(SUBMITTED).to_string())))
            }
            // A replay that names a generation has seen the task, which has been deleted since.
            None if request.verb.submits() || request.is_replay && request.generation.is_none() => {
                let parent = ready!(self.families.parent_for(request, site))?;
                let ancestors = ready!(self.families.ancestors_for(parent, site));
                Poll::Ready(Ok(Decision::Start(Start { submitted, parent, ancestors, earlier: None })))
            }
            None => Poll::Ready(Err(Refusal::no_task(id))),
        }
    }

    /// `submitted` and `end` are the sequences of the task's records.
    fn decide_ended(
        &self,
        request: &Request,
        submitted: u64,
        end: u64,
        site: &mut Site<'_, '_>,
    ) -> Poll<Result<Decision, Refusal>> {
        let id = &request.id;
        let submission = ready!(submission_of(id, site.machine));
        match &*submission.capability {
            // Only the final record is left. Its result may be that of any capability.
            "" if request.reaches("") || request.is_replay || request.verb == Verb::Submit => {}
            "" => return Poll::Ready(Err(Refusal::unselected(id, &submission))),
            capability => check_capability(request, capability)?,
        }
        check_tenant(request, &submission.tenant)?;
        check_input(request, &submission)?;
        if submission.damage.is_none() {
            ready!(self.families.check_parent(request, (&submission.parent, submission.child), site))?;
        }
        if request.verb.is_of_worker() {
            return Poll::Ready(Err(Refusal::superseded()));
        }
        let is_needed_again = ready!(self.families.is_needed_again(request, end, site))?;
        let record = ready!(read_end(&mut site.machine.messages, end));
        let state = State::of_end(record.0);
        let to = request.reply.within(&site.machine.birth.account);
        match request.verb {
            Verb::Retry if request.generation.is_some_and(|replaced| replaced != submission.generation) => {
                return Poll::Ready(Ok(Decision::Read));
            }
            verb if verb == Verb::Retry || is_needed_again => {
                self.deletions.check_not_covered(id, submitted, &submission)?;
                let parent = ready!(self.families.parent_for(request, site))?;
                let earlier = Box::new(ready!(self.read_earlier(request, submission, end, site))?);
                if request.only_awaited {
                    ready!(self.families.check_awaited(&earlier.submission, site))?;
                }
                let start = Start { submitted, parent, ancestors: Vec::new(), earlier: Some(earlier) };
                return Poll::Ready(Ok(Decision::Start(start)));
            }
            Verb::Signal => {
                let is_repeated =
                    ready!(Step::of(id, site)).is_ok_and(|step| step.has_had_signal(request.signal_id));
                let text =
                    format!("task {:?} takes no signal: it is {}", decode(id.as_bytes()), state.name());
                return Poll::Ready(is_repeated.then_some(Decision::Repeated).ok_or(Refusal::new(412, text)));
            }
            Verb::Output => ready!(page_for(request, site.machine)).send(to, Some(state.name()), site.turn),
            Verb::Submit => send_state(to, id, state, true, site.turn),
            verb => send_end(to, (id, &submission.capability), record, verb == Verb::Call, site.turn),
        }
        Poll::Ready(Ok(Decision::Answered))
    }

    /// Reads the generation that a request replaces. With a damaged record, a retry could repeat finished
    /// steps, and so is refused.
    fn read_earlier(
        &self,
        request: &Request,
        mut submission: Submission,
        end: u64,
        site: &mut Site<'_, '_>,
    ) -> Poll<Result<Earlier, Refusal>> {
        let id = &request.id;
        submission.damage.map_or(Ok(()), Err)?;
        let (block, _) = ready!(read(&mut site.machine.messages, Some(end))).ok_or(Damage(FINAL))?.parts();
        let state = State::of_end(block);
        let is_rejected = headers::find(block, REASON) == Some(b"rejected");
        if header_text(block, ERROR).is_some_and(|error| error == Damage::LATER_RECORDS.to_string()) {
            return Poll::Ready(Err(Damage::LATER_RECORDS.into()));
        }
        let causes =
            header_text(block, CAUSES).unwrap_or_default().split(' ').filter_map(|it| it.parse().ok());
        let causes = causes.collect();
        // The new generation would overwrite a link of the task that now has the parent's id.
        if submission.child > 0
            && ready!(is_parent_replaced(self.proposals, id, (&submission.parent, submission.child), site))
        {
            submission.child = 0;
        }
        let (links, _) = ready!(site.machine.task_series(id, CHILD_LINKS, &mut site.turn.budget));
        let mut step = ready!(Step::kept(id, &submission, site))?.or((links > 0).then(Step::default));
        if let Some(step) = &mut step {
            step.reopen((end, causes), is_rejected, links, site.turn.clock.unix);
        }
        let job =
            if request.verb.submits() { None } else { ready!(job_for_retry(request, state, site.machine))? };
        Poll::Ready(Ok(Earlier { end, submission, step, job }))
    }

    fn decide_unfinished(
        &self,
        request: &Request,
        place: Place,
        site: &mut Site<'_, '_>,
    ) -> Poll<Result<Decision, Refusal>> {
        let id = &request.id;
        let Queue { capability, tenants, .. } = &self.table[place.queue];
        check_capability(request, capability)?;
        let task = self.table.task(place);
        check_tenant(request, tenants.name(task.tenant))?;
        if request.input_hash.is_some() {
            site.turn.budget.charge(16);
            check_input(request, &ready!(submission_of(id, site.machine)))?;
        }
        ready!(self.families.check_parent(request, task.parent().unwrap_or_default(), site))?;
        let run = request.run.unwrap_or_default();
        if request.verb.is_of_worker() && (run.ticket != task.ticket || task.is_waiting()) {
            return Poll::Ready(Err(Refusal::superseded()));
        }
        if request.until_signal
            && task.is_waiting()
            && let Some(asking) = ready!(Step::of(id, site))?.asking()
        {
            let to = request.reply.within(&site.machine.birth.account);
            send_awaited(to, (id, capability), &asking, request.verb == Verb::Call, site.turn);
            return Poll::Ready(Ok(Decision::Answered));
        }
        Poll::Ready(Ok(match request.verb {
            Verb::Submit => {
                let state = ready!(self.table.state_of(id, site.machine));
                send_state(request.reply.within(&site.machine.birth.account), id, state, true, site.turn);
                Decision::Answered
            }
            Verb::Call | Verb::Wait => {
                TOO_MANY_REQUESTS
                    .when(request.lacks_memory && self.waits.bytes() > WAITS_LOW_MEMORY_BYTES)?;
                Decision::Wait(place)
            }
            Verb::Output => match ready!(page_for(request, site.machine)) {
                page if page.is_empty() && request.wait > Some(0) => {
                    TOO_MANY_REQUESTS.when(self.waits.viewer_bytes() > VIEWER_BYTES_MAX)?;
                    Decision::Wait(place)
                }
                page => {
                    page.send(request.reply.within(&site.machine.birth.account), None, site.turn);
                    Decision::Answered
                }
            },
            Verb::Cancel if request.generation.is_some_and(|named| named != u64::from(task.generation)) => {
                Decision::Repeated
            }
            Verb::Cancel => Decision::Cancel(place),
            Verb::Delete => unreachable!("a deletion reads its tasks itself"),
            Verb::Configure | Verb::Schedule | Verb::Unschedule | Verb::Schedules | Verb::Write => {
                unreachable!("the ledger's parser refuses this verb")
            }
            Verb::Get | Verb::Inspect => Decision::Flush(place),
            Verb::Retry | Verb::List | Verb::Children => Decision::Read,
            Verb::Resume | Verb::Checkpoint | Verb::Cut => {
                let change = ready!(self.change_for_run(request, run, place, site))?;
                match ready!(overrun::fits(id, request.input.len(), &[CHECKPOINT], site)) {
                    true => Decision::Change(Box::new(change)),
                    false if ready!(overrun::may_fail(id, site)) => Decision::Overrun(place),
                    false => return Poll::Ready(Err(Refusal::new(507, overrun::cause(CHECKPOINT)))),
                }
            }
            Verb::Signal => match ready!(Step::of(id, site))? {
                step if step.has_had_signal(request.signal_id) => Decision::Repeated,
                _ if !ready!(overrun::fits(id, request.input.len(), &[], site)) => {
                    return Poll::Ready(Err(Refusal::new(507, overrun::cause("signal"))));
                }
                step => Decision::Change(Box::new(self.change_for_signal(request, step, place, site)?)),
            },
        }))
    }

    /// Decides on `resume`, `checkpoint` or `cut`. Each makes its run the only one that may write a
    /// checkpoint.
    fn change_for_run(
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
    fn change_for_signal(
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
        let is_taken =
            wake(self.table, place, &mut step, agreed_time(site)?, site) && step.received.is_some();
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

/// What a viewer can be told without a stream of output.
fn page_for(request: &Request, machine: &Machine) -> Poll<Page> {
    let cursor = request.viewer.as_deref().expect("a viewer has a cursor");
    machine.task_record(&request.id, OUTPUT).map(|mark| Page::without_stream(*cursor, mark.is_some()))
}

fn check_capability(request: &Request, capability: &str) -> Result<(), Refusal> {
    if request.reaches(capability) {
        Ok(())
    } else if request.verb.submits() {
        // The sender's rights may not cover that capability, so it stays unnamed.
        let id = decode(request.id.as_bytes());
        Err(Refusal::new(422, format!("task {id:?} exists with another capability")))
    } else {
        Err(Refusal::no_task(&request.id))
    }
}

/// Tenants choose their ids without knowing of each other, so one must not get the other's task for its own.
fn check_tenant(request: &Request, tenant: &str) -> Result<(), Refusal> {
    if !request.verb.submits() || request.tenant.is_empty() || tenant.is_empty() || request.tenant == tenant {
        return Ok(());
    }
    let id = decode(request.id.as_bytes());
    Err(Refusal::new(422, format!("task {id:?} exists for another tenant; put the tenant into its ids")))
}

/// A submission with another input is no repeat, and must not get the first one's result. The status is not
/// 409, because clients repeat a request after that.
fn check_input(request: &Request, stored: &Submission) -> Result<(), Refusal> {
    if request.input_hash.zip(stored.input_hash).is_none_or(|(new, first)| new == first) {
        return Ok(());
    }
    let id = decode(request.id.as_bytes());
    Err(Refusal::new(422, format!("task {id:?} exists with another input; use a new id")))
}

/// The job that a task has kept. `None` if the request has brought it.
fn job_for_retry(
    request: &Request,
    state: State,
    machine: &mut Machine,
) -> Poll<Result<Option<Parts>, Refusal>> {
    let refusal = |why: &str| {
        Refusal::new(412, format!("task {:?} cannot be retried: {why}", decode(request.id.as_bytes())))
    };
    let sequence = ready!(machine.task_record(&request.id, INPUT));
    let job = match ready!(read_record(&mut machine.messages, INPUT, sequence)) {
        Err(_) if request.is_replay => None,
        record => record?.and_then(job_in).map(Parts::new),
    };
    Poll::Ready(match job {
        _ if state == State::Completed => Err(refusal("it has completed")),
        Some(job) if request.is_replay && job.payload() != request.input => {
            Err(refusal("the dead letter is of an earlier task with this id"))
        }
        None if !request.is_replay => {
            Err(refusal("its input was not kept; replay its dead letter if it has one, or use a new id"))
        }
        job => Ok(job),
    })
}
