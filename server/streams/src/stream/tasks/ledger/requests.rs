//! Carries out requests in the order of their arrival.

use std::task::{Poll, ready};

use ringbolt_protocol::headers::{self, ERROR, REASON};

use super::overrun;
use super::queue::{Deferred, Queue};
use super::state::{Ledger, Place, Purpose};
use super::steps::StepChange;
use super::submissions::{Earlier, Start};
use crate::base::error::TOO_MANY_REQUESTS;
use crate::base::task_protocol::{
    CAUSES, CHECKPOINT, CHILD_LINKS, CUT, FINAL, INPUT, OUTPUT, SUBMITTED, decode,
};
use crate::base::task_relay::{Order, Parts, header_text};
use crate::base::time::SECOND;
use crate::machine::state::Machine;
use crate::stream::tasks::answers::{Refusal, send, send_awaited, send_end, send_state};
use crate::stream::tasks::damage::{Damage, read_end, read_record};
use crate::stream::tasks::list_search;
use crate::stream::tasks::output::page::Page;
use crate::stream::tasks::reading::Reading;
use crate::stream::tasks::records::{Block, State, Submission, cancellation, job_in};
use crate::stream::tasks::request::{Request, Verb};
use crate::stream::tasks::site::{Site, read};
use crate::stream::tasks::status::{submission_of, unfinished_state};
use crate::stream::tasks::step::Step;
use crate::stream::tasks::waits::Wait;

/// At the memory limit, waits may still take this much.
const WAITS_LOW_MEMORY_BYTES: usize = 1 << 20;
/// Limits the viewers that wait for an account's first output.
const VIEWER_BYTES_MAX: usize = 2 << 20;

/// What to do with a request, once all that decides it has been read.
enum Decision {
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

impl Ledger {
    pub(super) fn serve_requests(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        while let Some(first) = self.requests.front() {
            ready!(site.turn.budget.take(16));
            if let Some(proposal) =
                self.locked.get(&first.id).and_then(|number| self.proposals.get_mut(number))
            {
                proposal.followers.extend(self.requests.pop_front());
                continue;
            }
            if let Some((key, until)) = self.held_ahead_of(first, site) {
                self.queues[key].held.extend(self.requests.pop_front().map(|request| (until, request)));
                continue;
            }
            if first.verb == Verb::Delete {
                let request = self.requests.pop_front().expect("there is a first");
                self.delete(request, site);
                continue;
            }
            if first.has_derived_id && ready!(self.substitute_id(site)) {
                continue;
            }
            let decision = ready!(self.decide(&self.requests[0], site));
            let mut request = self.requests.pop_front().expect("there is a first");
            request.existed |= request.verb.adds_work() && !matches!(decision, Ok(Decision::Start(_)));
            request.existed |= matches!(decision, Ok(Decision::Repeated));
            match decision {
                Err(refusal) => self.refuse(&request, &refusal, site),
                Ok(Decision::Answered) => self.request_bytes -= request.bytes(),
                Ok(Decision::Start(start)) if request.is_trial => {
                    match self.try_start(&request, &start, site) {
                        Ok(()) => self.answer(request, 0, site),
                        Err(refusal) => self.refuse(&request, &refusal, site),
                    }
                }
                Ok(_) if request.is_trial => self.answer(request, 0, site),
                Ok(Decision::Start(start)) => self.start(request, start, site),
                Ok(Decision::Change(change)) => self.change_step(request, &change, site),
                Ok(Decision::Wait(place)) => self.wait(*request, place, site),
                Ok(Decision::Cancel(place)) => {
                    let queue = &self.queues[place.queue];
                    let has_job = queue.job_of(&queue.tasks[&place.position]).is_some();
                    self.end(place, &cancellation(), Purpose::Cancel { request, has_job }, site);
                }
                Ok(Decision::Overrun(place)) => {
                    self.end(place, &overrun::no_room_for(CHECKPOINT), Purpose::Record, site);
                    self.refuse(&request, &Refusal::new(410, overrun::cause(CHECKPOINT)), site);
                }
                Ok(Decision::Flush(place)) => self.defer(request, place.queue, false, site),
                Ok(Decision::Read | Decision::Repeated) => self.answer(request, 0, site),
            }
        }
        Poll::Ready(())
    }

    /// The queue that holds a submission which this request must not overtake, and when it refuses its last.
    fn held_ahead_of(&self, request: &Request, site: &mut Site<'_, '_>) -> Option<(usize, u64)> {
        let key = *self.capabilities.get(&request.capability).filter(|_| !request.verb.submits())?;
        let held = &self.queues[key].held;
        let &(until, _) = held.back()?;
        site.turn.budget.charge(held.len() / 4);
        held.iter().any(|(_, earlier)| earlier.id == request.id).then_some((key, until))
    }

    fn decide(&self, request: &Request, site: &mut Site<'_, '_>) -> Poll<Result<Decision, Refusal>> {
        let id = &request.id;
        if matches!(request.verb, Verb::Cancel | Verb::Retry | Verb::Signal)
            && self.tombstones.may_precede_any(request.sent, site)
        {
            // The id may have gone to another task since the request was sent.
            self.tombstones.check(request, &ready!(submission_of(id, site.machine)), site)?;
        }
        if let Some(&place) = self.places.get(id) {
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
                let parent = ready!(self.parent_for(request, site))?;
                let ancestors = ready!(self.ancestors_for(parent, site));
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
            ready!(self.check_parent(request, (&submission.parent, submission.child), site))?;
        }
        if request.verb.is_of_worker() {
            return Poll::Ready(Err(Refusal::superseded()));
        }
        let is_needed_again = ready!(self.is_needed_again(request, end, site))?;
        let record = ready!(read_end(&mut site.machine.messages, end));
        let state = State::of_end(record.0);
        let to = request.reply.within(&site.machine.birth.account);
        match request.verb {
            Verb::Retry if request.generation.is_some_and(|replaced| replaced != submission.generation) => {
                return Poll::Ready(Ok(Decision::Read));
            }
            verb if verb == Verb::Retry || is_needed_again => {
                self.check_not_covered(id, submitted, &submission)?;
                let parent = ready!(self.parent_for(request, site))?;
                let earlier = Box::new(ready!(self.read_earlier(request, submission, end, site))?);
                if request.only_awaited {
                    ready!(self.check_awaited(&earlier.submission, site))?;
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

    /// Whether a request submits a child again for a parent that was retried since the child's `end`.
    fn is_needed_again(
        &self,
        request: &Request,
        end: u64,
        site: &mut Site<'_, '_>,
    ) -> Poll<Result<bool, Refusal>> {
        if self.places.get(&request.parent).is_none_or(|parent| parent.position <= end) {
            return Poll::Ready(Ok(false));
        }
        let state = State::of_end(ready!(read_end(&mut site.machine.messages, end)).0);
        if state == State::Completed {
            return Poll::Ready(Ok(false));
        }
        let step = ready!(Step::of(&request.parent, site));
        let step = step.map_err(|damage| Refusal::new(412, format!("in the parent, {damage}")))?;
        // The parent may also have replaced a child that was canceled while it ran.
        let has_ended_with_parent =
            state == State::Canceled && step.revival.as_ref().is_some_and(|revival| revival.end < end);
        Poll::Ready(Ok(has_ended_with_parent || step.repeats(&request.id)))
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
            && ready!(self.is_parent_replaced(id, (&submission.parent, submission.child), site))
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

    /// Refuses to submit a child under the id of another task, for which its parent would not wait. `link`
    /// has the parent of the stored task, and its number there.
    fn check_parent(
        &self,
        request: &Request,
        link: (&str, u64),
        site: &mut Site<'_, '_>,
    ) -> Poll<Result<(), Refusal>> {
        let what = match link {
            _ if request.parent.is_empty() => return Poll::Ready(Ok(())),
            (parent, _) if request.parent != parent => "no child of this parent",
            _ if ready!(self.is_parent_replaced(&request.id, link, site)) => {
                "the child of an earlier task with this parent's id; use another id"
            }
            _ => return Poll::Ready(Ok(())),
        };
        let id = decode(request.id.as_bytes());
        Poll::Ready(Err(Refusal::new(422, format!("task {id:?} exists, and is {what}"))))
    }

    fn decide_unfinished(
        &self,
        request: &Request,
        place: Place,
        site: &mut Site<'_, '_>,
    ) -> Poll<Result<Decision, Refusal>> {
        let id = &request.id;
        let Queue { capability, tenants, .. } = &self.queues[place.queue];
        check_capability(request, capability)?;
        let task = self.task(place);
        check_tenant(request, tenants.name(task.tenant))?;
        if request.input_hash.is_some() {
            site.turn.budget.charge(16);
            check_input(request, &ready!(submission_of(id, site.machine)))?;
        }
        ready!(self.check_parent(request, task.parent().unwrap_or_default(), site))?;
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
                let state = ready!(self.state_of(id, site.machine));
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

    /// The state of an unfinished task. A retry removes its runs, but leaves it in its step.
    pub(super) fn state_of(&self, id: &str, machine: &Machine) -> Poll<State> {
        match self.places.get(id) {
            Some(&place) if self.task(place).step > 1 => Poll::Ready(State::Working),
            _ => unfinished_state(id, machine),
        }
    }

    pub(super) fn refuse(&mut self, request: &Request, refusal: &Refusal, site: &mut Site<'_, '_>) {
        self.request_bytes -= request.bytes();
        if let Some(damage) = refusal.damage {
            self.lose_id(&request.id, damage, site);
        }
        if let Some((parent, number)) = request.revived_link.as_deref().filter(|_| refusal.is_final()) {
            self.skip_child(parent, *number);
        }
        refusal.send(request.reply.within(&site.machine.birth.account), site.turn);
    }

    fn wait(&mut self, request: Request, place: Place, site: &Site<'_, '_>) {
        let now = site.turn.clock.now;
        self.request_bytes -= request.bytes();
        let Request { id, reply, existed, mut wait, until_signal, viewer, .. } = request;
        // The first write may have overtaken this viewer in the queue, and would not release it.
        if viewer.is_some() && self.task(place).is_watched {
            wait = wait.min(Some(SECOND));
        }
        if !reply.subject.is_empty() {
            let until = wait.map_or(u64::MAX, |nanos| now + nanos);
            self.waits.insert(
                place.position,
                Box::new(Wait { id, reply, existed, until_signal, viewer, until }),
                now,
            );
            self.watch_for_starvation(place, now);
        }
    }

    /// Continues a request whose task is stored.
    pub(super) fn on_started(&mut self, mut request: Box<Request>, site: &mut Site<'_, '_>) {
        match (request.verb, self.places.get(&request.id)) {
            (Verb::Call, Some(&place)) => self.wait(*request, place, site),
            (Verb::Call, None) => {
                request.verb = Verb::Wait;
                self.requests.push_back(request);
            }
            // A client that stores its own job must not overtake this one.
            (Verb::Submit, Some(&place)) if request.has_key => self.defer(request, place.queue, false, site),
            _ => self.answer(request, 0, site),
        }
    }

    /// Answers a request once the queue has caught up, or at once if the queue is not available.
    pub(super) fn defer(
        &mut self,
        request: Box<Request>,
        key: usize,
        needs_second_batch: bool,
        site: &mut Site<'_, '_>,
    ) {
        let queue = &mut self.queues[key];
        let Some(link) = queue.link.as_mut().filter(|link| link.session.is_answered()) else {
            return self.answer(request, 0, site);
        };
        let batch =
            link.session.push(if request.verb == Verb::Cancel { Order::Commit } else { Order::Flush }, 0);
        queue.deferred.push_back(Deferred {
            request,
            batch,
            until: site.turn.clock.now + SECOND,
            needs_second_batch,
        });
        self.scheduler.wake(key);
    }

    /// Confirms a submission, a checkpoint or a cut, or starts to read the status that any other request is
    /// answered with.
    pub(super) fn answer(&mut self, request: Box<Request>, after_command: u64, site: &mut Site<'_, '_>) {
        match request.verb {
            // A call gets here only as a trial.
            Verb::Submit | Verb::Call | Verb::Checkpoint => {
                let state = if request.verb.submits() { State::Submitted } else { State::Working };
                self.request_bytes -= request.bytes();
                let to = request.reply.within(&site.machine.birth.account);
                send_state(to, &request.id, state, false, site.turn);
            }
            Verb::Cut => {
                self.request_bytes -= request.bytes();
                let to = request.reply.within(&site.machine.birth.account);
                send(to, Block::new(0).text(CUT, "full"), false, b"", site.turn);
            }
            Verb::List => {
                if list_search::needs_history(&request) && !request.lacks_memory {
                    self.summary.want_history();
                }
                self.lists.push_back(Reading::new(request, after_command));
            }
            _ => self.readings.push_back(Reading::new(request, after_command)),
        }
    }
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
