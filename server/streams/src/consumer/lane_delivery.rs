//! The turn of an ordered consumer, and of a durable group that chooses its members.
//!
//! An ordered delivery is *staged* first: it is logged as pending, and sent only once that is committed. The
//! same command settles the key's previous message, so that no later leader can deliver that one again.

use std::task::{Poll, ready};

use ringbolt_protocol::headers::{self, DELIVERIES};

use super::delivery::{StopReason, StreamName, StreamView, retry_time, write_ack_subject};
use super::job_headers::JobHeaders;
use super::lanes::urgency_of;
use super::members::{Hold, Member};
use super::outcomes::{PAUSING_BYTES, result_subject};
use super::progress::{Next, Pending, Standing};
use super::pull::Supply;
use super::state::Consumer;
use crate::base::headers::put_headers;
use crate::base::scheduler::earliest;
use crate::base::time::{MILLISECOND, SECOND};
use crate::context::content::Content;
use crate::context::host::{Outgoing, Reach};
use crate::context::reply::Reply;
use crate::context::turn::Turn;
use crate::index::messages::{ReadError, Stored};

/// The timer of a staged delivery, which waits for its commit and its receiver instead.
const NEVER: Next = Next::Timer(1 << 62);
/// More urgent jobs may go ahead of a retry this many times in a row.
const OVERTAKES_MAX: u8 = 9;

impl Consumer {
    /// Runs the turn of a consumer that has lanes. Returns `None` for a durable group whose jobs go to its
    /// deliver subject in no key's order, which the ordinary turn serves.
    #[inline(never)]
    pub(super) fn serve_lanes(
        &mut self,
        origin: &mut StreamView<'_>,
        turn: &mut Turn<'_>,
    ) -> Poll<Option<StopReason>> {
        if !self.update_dispatch(origin, turn) {
            let is_bound = self.is_bound;
            self.lanes_mut().has_pushed |= is_bound;
            if !self.is_ordered() {
                return self.update_lanes(origin, turn).map(|()| None);
            }
        }
        // The feed wakes the consumer.
        if self.tasks().is_some_and(|tasks| tasks.limiter.unread_from.is_some()) {
            return Poll::Ready(Some(StopReason::Blocked));
        }
        let halt = self.run_lanes(origin, turn);
        let lanes = self.lanes_mut();
        if lanes.order.as_mut().is_some_and(|order| std::mem::take(&mut order.is_stalled)) {
            lanes.due = None;
            return Poll::Ready(Some(StopReason::Until(turn.clock.now + SECOND)));
        }
        let halt = ready!(halt);
        if halt == StopReason::NoMessages && self.pulls.no_wait_count > 0 {
            self.pulls.sweep(Supply::Empty, &self.heartbeat_headers(), origin.account, turn);
        }
        let retry = if let StopReason::Until(due) = halt { Some(due) } else { None };
        let due = earliest([retry, self.dispatch.as_ref().and_then(|group| group.due())]);
        Poll::Ready(Some(due.map_or(halt, StopReason::Until)))
    }

    fn run_lanes(&mut self, origin: &mut StreamView<'_>, turn: &mut Turn<'_>) -> Poll<StopReason> {
        ready!(self.forget_purged(&mut turn.budget));
        if self.dispatch.is_some() {
            ready!(self.run_group_timers(origin, turn));
        } else {
            ready!(self.handle_ack_timeouts(origin, turn));
        }
        ready!(self.update_lanes(origin, turn));
        if self.chooses_tasks() {
            ready!(self.update_rotations(origin, turn));
        }
        if (self.config.pause_until.is_some() || self.tasks().is_some_and(|tasks| tasks.pause.is_some()))
            && let Some(due) = self.update_pause(origin, turn)
        {
            return Poll::Ready(StopReason::Until(due));
        }
        let mut reply = Vec::new();
        loop {
            if let Some(halt) = ready!(self.step_in_lanes(&mut reply, origin, turn)) {
                let has_freed_keys = self.lanes().order.as_ref().is_some_and(|order| !order.freed.is_empty());
                return if has_freed_keys { Poll::Pending } else { Poll::Ready(halt) };
            }
            ready!(turn.budget.take(4));
        }
    }

    /// Sends, stages or skips one message. Returns `None` if delivery can continue.
    fn step_in_lanes(
        &mut self,
        reply: &mut Vec<u8>,
        origin: &mut StreamView<'_>,
        turn: &mut Turn<'_>,
    ) -> Poll<Option<StopReason>> {
        if !self.wants_more_than(0, turn) {
            return Poll::Ready(Some(StopReason::Blocked));
        }
        if let Some(sequence) = self.first_committed() {
            return Poll::Ready(self.send_from_lanes(sequence, reply, origin, turn));
        }
        let staged = self.lanes().staged.len();
        if staged > 0 && !self.wants_more_than(staged, turn) {
            return Poll::Ready(Some(StopReason::Blocked));
        }
        if self.chooses_tasks() {
            ready!(self.review_attempts(origin, turn));
            if self.is_at_limit() {
                return Poll::Ready(Some(StopReason::Blocked));
            }
        }
        let sequence = match ready!(self.choose_in_lanes(origin, turn)) {
            Ok(sequence) => sequence,
            Err(StopReason::NoMessages) if staged > 0 => return Poll::Ready(Some(StopReason::Blocked)),
            Err(halt) => return Poll::Ready(Some(halt)),
        };
        if self.has_task_ended(sequence) {
            self.advance_past(sequence);
            self.settle_task_job(sequence, origin, turn);
        } else if self.delay_if_withheld(sequence, turn)
            || self.hold_if_declined(sequence, turn)
            || self.postpone_last_attempt(sequence, turn)
        {
            self.has_progress_changed = true;
        } else if self.has_reached_max_deliver(sequence) && !self.lanes().unsent.contains(sequence) {
            self.redeliver_or_give_up(sequence, origin, turn);
        } else if self.needs_staging(sequence) && self.is_logged && origin.messages.chunks.is_durable {
            self.reserve(sequence);
            self.lanes_mut().staged.push_back(sequence);
            if self.has_start_limits() {
                self.grant_permit(sequence);
            }
            if turn.common.awaiting_progress.is_empty() {
                turn.common.awaiting_progress.push(Reply::default());
            }
        } else {
            return Poll::Ready(self.send_from_lanes(sequence, reply, origin, turn));
        }
        Poll::Ready(None)
    }

    /// A job without a key or a limit may run twice at once, and so need not wait for the disk.
    fn needs_staging(&self, sequence: u64) -> bool {
        if self.dispatch.is_some() {
            self.lanes().has_key(sequence) || self.has_start_limits()
        } else {
            self.is_ordered()
        }
    }

    /// Whether the receivers can take more than `count` messages.
    fn wants_more_than(&self, count: usize, turn: &mut Turn<'_>) -> bool {
        if let Some(group) = &self.dispatch {
            group.members.free_slots > count as u64
                && group.outcome_bytes < PAUSING_BYTES
                && group.tasks.as_ref().is_none_or(|tasks| tasks.may_deliver())
        } else if self.config.is_push() {
            self.is_bound && !self.window.is_closed()
        } else {
            turn.budget.charge(self.pulls.count().min(count) / 16);
            self.pulls.count() > count || self.pulls.wanted() > count as u64
        }
    }

    /// The first staged delivery, if it is committed. Drops those that were sent or have ended meanwhile.
    fn first_committed(&mut self) -> Option<u64> {
        loop {
            let sequence = *self.lanes().staged.front()?;
            let pending = self.progress.pending.get(&sequence).filter(|pending| pending.death.is_none());
            if let Some(pending) = pending.filter(|_| self.lanes().unsent.contains(sequence)) {
                if let Some(may_send) = self.may_send_staged(sequence) {
                    let committed = self.committed().pending.get(&sequence)?;
                    // The committed delivery may be a declined one, after which the job was parked.
                    let is_same = committed.consumer_seq >= pending.consumer_seq
                        && committed.deliveries >= pending.deliveries;
                    return (may_send && is_same).then_some(sequence);
                }
                self.progress.queue_redelivery(sequence);
            }
            self.lanes_mut().staged.pop_front();
            self.revoke_permit(sequence);
        }
    }

    /// Returns the sequence to deliver next. A retry goes first, unless a more urgent job waits or the
    /// delivery probes a breaker. A job that has failed before would say little about the member.
    fn choose_in_lanes(
        &mut self,
        origin: &mut StreamView<'_>,
        turn: &mut Turn<'_>,
    ) -> Poll<Result<u64, StopReason>> {
        let Some(retry) = self.progress.redeliveries().next() else {
            return self.choose_waiting(origin, turn);
        };
        let may_overtake = self.dispatch.as_ref().is_some_and(|group| group.overtakes < OVERTAKES_MAX);
        if may_overtake
            && let Ok(waiting) = ready!(self.choose_waiting(origin, turn))
            && (self.group().members.is_probing()
                || self.lanes().urgency_of_choice(waiting).lane
                    < ready!(urgency_of(retry, origin.messages, &mut turn.budget)).lane)
        {
            self.group().overtakes += 1;
            return Poll::Ready(Ok(waiting));
        }
        if let Some(group) = &mut self.dispatch {
            group.overtakes = 0;
        }
        Poll::Ready(Ok(retry))
    }

    fn choose_waiting(
        &mut self,
        origin: &mut StreamView<'_>,
        turn: &mut Turn<'_>,
    ) -> Poll<Result<u64, StopReason>> {
        if self.chooses_tasks() {
            return self.choose_task(turn);
        }
        let finished = self.dispatch.as_ref().map_or(0, |group| group.results);
        if let Some(halt) = self.check_room(finished, turn) {
            return Poll::Ready(Err(halt));
        }
        loop {
            let mut unparked = None;
            if !self.is_ordered() {
                let first = self.backlog.first(&self.filter, origin.messages, origin.end, &mut turn.budget);
                unparked = ready!(first).map(|entry| entry.sequence);
            }
            let lanes = self.lanes.as_deref_mut().expect("the consumer has lanes");
            if let Some(sequence) = ready!(lanes.choose(unparked, &self.progress, turn)) {
                return Poll::Ready(Ok(sequence));
            }
            if turn.common.is_out_of_memory && !self.progress.pending.is_empty() {
                return Poll::Ready(Err(StopReason::Until(turn.clock.now + SECOND)));
            }
            if !self.is_ordered() || !ready!(self.park_next(origin, &mut turn.budget)) {
                return Poll::Ready(Err(StopReason::NoMessages));
            }
            ready!(turn.budget.take(4));
        }
    }

    /// Counts the next delivery of a message without sending it.
    pub(super) fn reserve(&mut self, sequence: u64) {
        self.set_pending(sequence, self.sent_deliveries(sequence) + 1, NEVER);
        self.lanes_mut().unsent.insert(sequence);
    }

    fn set_pending(&mut self, sequence: u64, deliveries: u64, next: Next) {
        let before = self.progress.pending.get(&sequence).filter(|_| deliveries > 1);
        let consumer_seq =
            before.map_or(self.progress.delivered.consumer_seq + 1, |before| before.consumer_seq);
        self.advance_past(sequence);
        let pending = Pending { consumer_seq, deliveries, death: None, not_before: 0, next };
        self.progress.set(sequence, Standing::Pending(pending));
    }

    fn record_delivery(&mut self, sequence: u64, deliveries: u64, turn: &Turn<'_>) {
        let now = turn.clock.now;
        self.set_pending(
            sequence,
            deliveries,
            Next::Timer(now + self.config.wait(deliveries).max(MILLISECOND)),
        );
        self.lanes_mut().unsent.remove(sequence);
        self.redeliveries += u64::from(deliveries > 1);
        self.progress.delivered.consumer_seq += 1;
        self.times.delivered = turn.clock.unix;
        self.times.active = Some(now);
        self.times.sent = now;
    }

    /// Sends or skips a message. Returns `None` if delivery can continue.
    fn send_from_lanes(
        &mut self,
        sequence: u64,
        reply: &mut Vec<u8>,
        origin: &mut StreamView<'_>,
        turn: &mut Turn<'_>,
    ) -> Option<StopReason> {
        let stream = origin.stream_name();
        let reads_ahead = !self.progress.pending.contains_key(&sequence);
        let error = match origin.messages.read(sequence, reads_ahead) {
            Ok(message) => {
                if self.config.rate_limit_bps > 0
                    && let Err(due) = self.charge_rate_limit(message, reply, origin.config, turn)
                {
                    return Some(StopReason::Until(due));
                }
                return match self.dispatch {
                    Some(_) => self.send_to_member(message, reply, stream, turn),
                    None => self.send_to_receiver(message, reply, stream, turn),
                };
            }
            Err(ReadError::Cold | ReadError::Failing) => return Some(StopReason::AwaitingDisk),
            Err(error) => error,
        };
        // A lost message stays in the stream, but blocks neither the consumer nor its key.
        let stays_parked = matches!(error, ReadError::Lost) && self.is_durable_group();
        self.on_removing_job(sequence);
        self.advance_past(sequence);
        self.progress.set(sequence, if stays_parked { Standing::Exhausted } else { Standing::Settled });
        self.forget(sequence);
        None
    }

    /// The header block that replaces the stored one, followed by the payload. Empty if nothing changes.
    fn rewritten(&self, message: Stored<'_>, deliveries: u64) -> (Vec<u8>, usize) {
        let (block, payload) = message.parts();
        let mut whole = Vec::new();
        if self.config.headers_only {
            put_headers(&mut whole, block, format_args!("Nats-Msg-Size: {}", payload.len()));
        } else if deliveries > 1 && self.dispatch.is_some() {
            headers::with(block, &[(DELIVERIES, deliveries.to_string().as_bytes())], &mut whole);
            let header_bytes = whole.len();
            whole.extend_from_slice(payload);
            return (whole, header_bytes);
        }
        let header_bytes = whole.len();
        (whole, header_bytes)
    }

    /// The waiting messages that the backlog does not count, apart from this one.
    fn waiting_besides(&self, sequence: u64) -> u64 {
        let staged = self.lanes().staged.len().saturating_sub(1) as u64;
        self.parked() - u64::from(self.progress.exhausted.contains(sequence)) + staged
    }

    fn send_to_receiver(
        &mut self,
        message: Stored<'_>,
        reply: &mut Vec<u8>,
        stream: StreamName<'_>,
        turn: &mut Turn<'_>,
    ) -> Option<StopReason> {
        let reach = match self.config.is_push() {
            true => turn.reach(self.address(stream.account)),
            false => self.pulls.find_ready(stream.account, turn),
        };
        match reach {
            Reach::Nobody => return Some(StopReason::Blocked),
            Reach::Full => return Some(StopReason::Until(retry_time(self.times.sent, turn.clock.now))),
            Reach::Ready => {}
        }
        let deliveries = self.sent_deliveries(message.sequence) + 1;
        let parked = self.waiting_besides(message.sequence);
        let mut info = self.delivery_info(stream.name, message, deliveries);
        info.pending += parked;
        write_ack_subject(reply, info);
        let rewritten = self.rewritten(message, deliveries);
        if self.send(outgoing(message, reply, &rewritten), message, (deliveries, parked), stream, turn) {
            self.record_delivery(message.sequence, deliveries, turn);
        }
        None
    }

    fn send_to_member(
        &mut self,
        job: Stored<'_>,
        reply: &mut Vec<u8>,
        stream: StreamName<'_>,
        turn: &mut Turn<'_>,
    ) -> Option<StopReason> {
        let sequence = job.sequence;
        let may_want_outcome = match result_subject(job, turn) {
            Ok(subject) => subject.is_some(),
            Err(error) => {
                self.reserve(sequence);
                self.reject(sequence, &error);
                return None;
            }
        };
        let deliveries = self.sent_deliveries(sequence) + 1;
        let task = if self.chooses_tasks() { JobHeaders::read(job.parts().0) } else { JobHeaders::default() };
        let group = self.group();
        // A member may already have this delivery from an earlier leader.
        let members = &group.members;
        let mut strays = members.strays_of(sequence).map(|key| (key, members.all[key].held[&sequence]));
        // After a restore, a member may hold another job with this sequence.
        let is_inherited = group.tasks.as_ref().is_none_or(|tasks| sequence < tasks.inherited_end);
        let running = strays.find(|(_, hold)| is_inherited && hold.deliveries >= deliveries);
        drop(strays);
        if let Some((key, hold)) = running {
            group.members.assign(key, sequence, hold);
            self.record_delivery(sequence, hold.deliveries, turn);
            return None;
        }
        let tried = match group.tasks.as_ref().map(|tasks| tasks.refusals.decliners(sequence)) {
            Some(decliners @ [_, ..]) => decliners,
            _ => group.histories.get(&sequence).map_or(&[][..], |history| &history.tried),
        };
        let Some(key) = group.members.choose(tried, stream.account, turn) else {
            return Some(StopReason::Blocked);
        };
        group.serial += 1;
        let hold = Hold {
            deliveries,
            serial: group.serial,
            since: turn.clock.now,
            stored_at: Some(job.time),
            sent_at: turn.clock.unix,
            may_want_outcome,
        };
        group.members.assign(key, sequence, hold);
        let mut info = self.delivery_info(stream.name, job, deliveries);
        info.pending += self.waiting_besides(sequence);
        write_ack_subject(reply, info);
        let Member { inbox, worker, .. } = &self.dispatch.as_ref()?.members.all[key];
        let extended = self.with_extended_deadline(job, turn.clock.unix);
        let job =
            extended.as_ref().map_or(job, |&(ref whole, header_bytes)| Stored { whole, header_bytes, ..job });
        let rewritten = match worker {
            Some(_) => self.job_for_worker(job, &task, deliveries, turn),
            None => self.rewritten(job, deliveries),
        };
        turn.send(inbox.within(stream.account), outgoing(job, reply, &rewritten), Content::Delivery(info));
        self.record_delivery(sequence, deliveries, turn);
        self.on_attempt_started(job, &task, deliveries, turn);
        None
    }
}

fn outgoing<'a>(message: Stored<'a>, reply: &'a [u8], rewritten: &'a (Vec<u8>, usize)) -> Outgoing<'a> {
    let (whole, header_bytes) = match rewritten {
        (_, 0) => (message.whole, message.header_bytes),
        (whole, header_bytes) => (&whole[..], *header_bytes),
    };
    Outgoing { shown: message.subject, reply, header_bytes, whole }
}
