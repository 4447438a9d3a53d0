//! Carries out requests in the order of their arrival.

use std::task::{Poll, ready};

use super::deadlocks::watch_for_starvation;
use super::decisions::{Decider, Decision};
use super::overrun;
use super::proposals::Purpose;
use super::queue::Deferred;
use super::state::Ledger;
use super::task::Place;
use crate::base::task_protocol::{CHECKPOINT, CUT};
use crate::base::task_relay::Order;
use crate::base::time::SECOND;
use crate::stream::tasks::answers::{Refusal, send, send_state};
use crate::stream::tasks::list_search;
use crate::stream::tasks::reading::Reading;
use crate::stream::tasks::records::{Block, State, cancellation};
use crate::stream::tasks::request::{Request, Verb};
use crate::stream::tasks::site::Site;
use crate::stream::tasks::waits::Wait;

impl Ledger {
    pub(super) fn serve_requests(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        while let Some(first) = self.requests.front() {
            ready!(site.turn.budget.take(16));
            if let Some(followers) = self.proposals.followers(&first.id) {
                followers.extend(self.requests.pop_front());
                continue;
            }
            if let Some((key, until)) = self.held_ahead_of(first, site) {
                self.table[key].held.extend(self.requests.pop_front().map(|request| (until, request)));
                continue;
            }
            if first.verb == Verb::Delete {
                let request = self.requests.pop_front().expect("there is a first");
                self.request_bytes -= request.bytes();
                self.deletions.take(request, &self.table, &mut self.tombstones, site);
                continue;
            }
            if first.has_derived_id && ready!(self.substitute_id(site)) {
                continue;
            }
            let decision = ready!(Decider::of(self).decide(&self.requests[0], site));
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
                Ok(Decision::Change(change)) => {
                    change.propose(request, &mut self.table, &mut self.proposals, site);
                }
                Ok(Decision::Wait(place)) => self.wait(*request, place, site),
                Ok(Decision::Cancel(place)) => {
                    let queue = &self.table[place.queue];
                    let has_job = queue.job_of(&queue.tasks[&place.position]).is_some();
                    self.proposals.end(
                        &mut self.table,
                        place,
                        &cancellation(),
                        Purpose::Cancel { request, has_job },
                        site,
                    );
                }
                Ok(Decision::Overrun(place)) => {
                    self.proposals.end(
                        &mut self.table,
                        place,
                        &overrun::no_room_for(CHECKPOINT),
                        Purpose::Record,
                        site,
                    );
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
        let key = self.table.key_of(&request.capability).filter(|_| !request.verb.submits())?;
        let held = &self.table[key].held;
        let &(until, _) = held.back()?;
        site.turn.budget.charge(held.len() / 4);
        held.iter().any(|(_, earlier)| earlier.id == request.id).then_some((key, until))
    }

    pub(super) fn refuse(&mut self, request: &Request, refusal: &Refusal, site: &mut Site<'_, '_>) {
        self.request_bytes -= request.bytes();
        if let Some(damage) = refusal.damage
            && let Some(place) = self.table.find(&request.id)
        {
            self.intact::<()>(place, Err(damage), site);
        }
        if let Some((parent, number)) = request.revived_link.as_deref().filter(|_| refusal.is_final()) {
            self.table.skip_child(parent, *number);
        }
        refusal.send(request.reply.within(&site.machine.birth.account), site.turn);
    }

    fn wait(&mut self, request: Request, place: Place, site: &Site<'_, '_>) {
        let now = site.turn.clock.now;
        self.request_bytes -= request.bytes();
        let Request { id, reply, existed, mut wait, until_signal, viewer, .. } = request;
        // The first write may have overtaken this viewer in the queue, and would not release it.
        if viewer.is_some() && self.table.task(place).is_watched {
            wait = wait.min(Some(SECOND));
        }
        if !reply.subject.is_empty() {
            let until = wait.map_or(u64::MAX, |nanos| now + nanos);
            self.waits.insert(
                place.position,
                Box::new(Wait { id, reply, existed, until_signal, viewer, until }),
                now,
            );
            watch_for_starvation(&mut self.table, place, now);
        }
    }

    /// Continues a request whose task is stored.
    pub(super) fn on_started(&mut self, mut request: Box<Request>, site: &mut Site<'_, '_>) {
        match (request.verb, self.table.find(&request.id)) {
            (Verb::Call, Some(place)) => self.wait(*request, place, site),
            (Verb::Call, None) => {
                request.verb = Verb::Wait;
                self.requests.push_back(request);
            }
            // A client that stores its own job must not overtake this one.
            (Verb::Submit, Some(place)) if request.has_key => self.defer(request, place.queue, false, site),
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
        let queue = &mut self.table[key];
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
        self.table.wake(key);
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
