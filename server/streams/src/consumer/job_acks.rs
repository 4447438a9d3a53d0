//! The acknowledgements and results that reach a durable group or an ordered consumer.

use std::task::{Poll, ready};

use ringbolt_protocol::ack::{ACK_BYTES_MAX, AckKind, is_result, nak_reason, parse_ack};
use ringbolt_protocol::headers;

use super::delivery::StreamView;
use super::job_failures::Failure;
use super::progress::Next;
use super::state::Consumer;
use super::task_attempts::STOPPED;
use super::task_pauses::INVALID_PAUSE;
use crate::base::delivery::Delivery;
use crate::base::task_protocol::{DECLINE, HAND_BACK};
use crate::base::task_run::Run;
use crate::context::input::Input;
use crate::context::turn::Turn;

/// The confirmations that wait for one job. A member that repeats its result needs only the last.
const UNCONFIRMED_MAX: usize = 4;

/// The verb of a message on a durable group's ack subject, with its argument. `None` for a result.
pub fn job_verb<'a>(headers: &[u8], payload: &'a [u8]) -> Option<(AckKind, &'a [u8])> {
    if is_result(headers, payload) {
        return None;
    }
    parse_ack(payload[..payload.len().min(ACK_BYTES_MAX)].trim_ascii())
}

/// Parses `{"load": percent}` after an ack.
fn reported_load(argument: &[u8]) -> Option<u8> {
    let text = Some(argument.trim_ascii()).filter(|text| text.starts_with(b"{"))?;
    let value: serde_json::Value = serde_json::from_slice(text).ok()?;
    value.get("load")?.as_u64().map(|percent| percent.min(100) as u8)
}

/// The reason of a `-NAK`, after which `words` follow.
fn reason_of(nak: Input<'_>, words: &[u8]) -> String {
    nak_reason(nak.payload).map_or_else(|| String::from_utf8_lossy(words).into_owned(), Into::into)
}

/// Whether a `-NAK` comes from a worker that is closing or declines the job, and so is no failure.
fn hands_back(nak: Input<'_>) -> bool {
    headers::find(nak.headers, HAND_BACK) == Some(b"true")
}

impl Consumer {
    /// Like [`Consumer::acknowledge`], for a consumer that has lanes.
    #[inline(never)]
    pub fn acknowledge_in_lanes(
        &mut self,
        delivery: Delivery,
        input: Input<'_>,
        origin: &mut StreamView<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        if self.update_dispatch(origin, turn) {
            return self.acknowledge_job(delivery, input, origin, turn);
        }
        let is_retry = matches!(job_verb(b"", input.payload), Some((AckKind::Nak(_) | AckKind::Progress, _)));
        if self.is_ordered()
            && (self.is_superseded(delivery) || is_retry && self.lanes().unsent.contains(delivery.sequence))
        {
            return false;
        }
        let is_known = self.acknowledge(delivery, input.payload, &input.reply(), origin, turn);
        self.forget_if_settled(delivery.sequence);
        is_known
    }

    /// Whether an ack subject is from before the stream was deleted or restored. Another job may have its
    /// sequence now, but not its timestamp.
    fn is_of_replaced_stream(&mut self, sequence: u64, subject: &str, origin: &StreamView<'_>) -> Poll<bool> {
        let stored_at = match self.group().members.holder(sequence).and_then(|(_, hold)| hold.stored_at) {
            None => ready!(origin.messages.get(sequence)).map(|job| job.time),
            known => known,
        };
        let named = subject.rsplit('.').nth(1).and_then(|token| token.parse().ok());
        Poll::Ready(if stored_at.is_some() { named != stored_at } else { sequence >= origin.end })
    }

    /// Handles a message that is, or may be, for a job of a replaced stream. Returns whether it is confirmed.
    #[inline]
    fn turn_away_stale(
        &mut self,
        sequence: u64,
        verb: Option<(AckKind, &[u8])>,
        input: Input<'_>,
        origin: &StreamView<'_>,
        turn: &mut Turn<'_>,
    ) -> Option<bool> {
        let is_progress = matches!(verb, Some((AckKind::Progress, _)));
        let is_replaced = self.is_of_replaced_stream(sequence, input.subject, origin);
        // The member repeats its result, by when the job's index page has been read. If it does not, a task
        // runs again rather than end with another's outcome.
        let is_repeated_result = verb.is_none() && !input.reply.is_empty();
        let may_end_task =
            self.tasks().is_some() && !matches!(verb, Some((AckKind::Nak(_) | AckKind::Progress, _)));
        if is_replaced.is_pending() && (is_repeated_result || may_end_task && self.progress.is_open(sequence))
        {
            return Some(false);
        }
        if is_replaced == Poll::Ready(true) {
            if is_progress && self.group().members.is_worker(input.client, turn) {
                turn.status(input.reply().within(input.account), &STOPPED);
            }
            // Without a confirmation, the member would keep repeating its result.
            return Some(!is_progress);
        }
        None
    }

    /// Whether the message is parked, or was sent again after this delivery.
    fn is_superseded(&self, delivery: Delivery) -> bool {
        self.progress.exhausted.contains(delivery.sequence)
            || delivery.deliveries < self.sent_deliveries(delivery.sequence)
    }

    /// Whether a hand-back is a repeat that would take the job from its next run, which has the same number.
    fn is_of_earlier_run(&self, sequence: u64, nak: Input<'_>, turn: &mut Turn<'_>) -> bool {
        let Some((group, tasks)) = self.dispatch.as_ref().zip(self.tasks()) else { return false };
        group.members.holder(sequence).is_some_and(|(key, hold)| match Run::of_outcome(nak.headers) {
            Some(run) if hold.sent_at > 0 => run.time != hold.sent_at,
            // A plain NATS worker need not name its run.
            _ => {
                tasks.recalled.contains(sequence)
                    && !group.members.is_client(key, nak.client, turn)
                    && group.members.is_worker(nak.client, turn)
            }
        })
    }

    /// Whether another member runs a job, and perhaps not in the run that an outcome names. The numbers of
    /// their attempts are equal after an interruption.
    fn is_with_another_run(&self, sequence: u64, outcome: Input<'_>, turn: &Turn<'_>) -> bool {
        let Some(group) = &self.dispatch else { return false };
        group.members.holder(sequence).is_some_and(|(key, hold)| {
            !group.members.is_client(key, outcome.client, turn)
                && Run::of_outcome(outcome.headers).is_some_and(|run| run.time != hold.sent_at)
        })
    }

    /// Whether a delivery is known to be replaced. A new leader does not know the runs of the earlier one.
    pub(super) fn is_replaced(&mut self, delivery: Delivery, run: Option<Run>) -> bool {
        let hold = self.group().members.holder(delivery.sequence).filter(|(_, hold)| hold.sent_at > 0);
        self.is_superseded(delivery)
            || hold.is_some_and(|(_, hold)| run.is_none_or(|run| run.time != hold.sent_at))
    }

    /// Returns whether the member gets a confirmation as soon as the progress is logged.
    fn acknowledge_job(
        &mut self,
        delivery: Delivery,
        input: Input<'_>,
        origin: &mut StreamView<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let sequence = delivery.sequence;
        let verb = job_verb(input.headers, input.payload);
        self.times.active = Some(turn.clock.now);
        let is_progress = matches!(verb, Some((AckKind::Progress, _)));
        if let Some(is_confirmed) = self.turn_away_stale(sequence, verb, input, origin, turn) {
            return is_confirmed;
        }
        let is_task = self.tasks().is_some();
        if is_task
            && (self.on_attempt_message(delivery, is_progress, input, turn)
                || is_progress && self.on_claim(delivery, input, origin, turn))
        {
            return false;
        }
        let members = &mut self.group().members;
        let stray = members.strays_of(sequence).find(|&key| members.is_client(key, input.client, turn));
        if let Some(key) = stray.filter(|_| !is_progress) {
            members.release_stray(key, sequence);
        }
        // The provider's refusal counts even if the attempt no longer does.
        let has_valid_pause = match verb {
            Some((AckKind::Nak(_), words)) => self.request_pause(
                sequence,
                (input.headers, || reason_of(input, words)),
                origin,
                turn.clock.unix,
            ),
            _ => None,
        };
        let Some(pending) = self.progress.pending.get(&sequence).copied() else {
            return self.has_settled(sequence);
        };
        // An interrupted attempt of a task is repeated under its number.
        let is_repeated = is_task && stray.is_some() && self.group().members.holders.contains_key(&sequence);
        let is_superseded = is_repeated || self.is_superseded(delivery);
        let is_current = !is_superseded && self.group().is_in_flight(sequence);
        // The member that has the current delivery is still working, so its slot stays taken.
        let is_late = is_superseded || stray.is_some();
        let is_decided = pending.death.is_some() || self.group().outcomes.contains_key(&sequence);
        let has_key = self.lanes().has_key(sequence);
        match verb {
            // A confirmation would tell the member that the key is still its own.
            Some((AckKind::Progress, _)) if !is_current && !is_decided && has_key => return false,
            Some((AckKind::Nak(_) | AckKind::Progress, _)) if is_decided || !is_current => {}
            Some((AckKind::Progress, _)) => {
                self.extend_job(sequence, pending.deliveries, origin, turn.clock.now);
            }
            Some((AckKind::Nak(_), _)) if has_valid_pause.unwrap_or_else(|| is_task && hands_back(input)) => {
                match has_valid_pause.is_some() || headers::find(input.headers, DECLINE) == Some(b"true") {
                    _ if self.is_of_earlier_run(sequence, input, turn) => {}
                    true => self.take_refused(sequence, has_valid_pause.is_none(), turn),
                    false => self.recall(sequence),
                }
            }
            Some((AckKind::Nak(delay), words)) => {
                let reason =
                    has_valid_pause.map_or_else(|| reason_of(input, words), |_| INVALID_PAUSE.into());
                self.advise("MSG_NAKED", "nak", delivery.fields(), origin.stream_name(), turn);
                self.set_error(sequence, &reason);
                self.note_attempt_error(sequence, ("failed", &reason), input.headers, turn);
                self.fail(sequence, Failure::Nak(delay), origin, turn);
            }
            // The key must stay blocked while another member works on the job.
            _ if has_key
                && !is_decided
                && (is_superseded || self.is_with_another_run(sequence, input, turn)) =>
            {
                // In doubt, the worker repeats its outcome.
                if is_task && self.is_replaced(delivery, Run::of_outcome(input.headers)) {
                    turn.status(input.reply().within(input.account), &STOPPED);
                }
                return false;
            }
            Some((AckKind::Term, _)) if is_decided => {}
            Some((AckKind::Term, words)) => {
                if is_late {
                    self.group().members.demote(sequence);
                }
                self.terminate_job(delivery, words, input, origin, turn);
            }
            Some((AckKind::Ack | AckKind::Next, _)) | None => {
                if is_late {
                    self.group().members.demote(sequence);
                }
                if !is_decided {
                    let argument = verb.map(|(_, argument)| argument);
                    self.finish_job(delivery, input, argument, is_late, origin, turn);
                }
                return self.confirm_once_settled(sequence, input);
            }
        }
        true
    }

    /// Restarts the timer of a job's current delivery.
    pub(super) fn extend_job(
        &mut self,
        sequence: u64,
        deliveries: u64,
        origin: &mut StreamView<'_>,
        now: u64,
    ) {
        self.group().progress_count += 1;
        let due = now + self.config.wait(deliveries);
        let end = self.attempt_end(sequence, origin, now).unwrap_or(due);
        self.progress.reschedule(sequence, Next::Timer(due.min(end)));
    }

    /// Handles a `+TERM`, after which `words` follow.
    fn terminate_job(
        &mut self,
        delivery: Delivery,
        words: &[u8],
        input: Input<'_>,
        origin: &mut StreamView<'_>,
        turn: &mut Turn<'_>,
    ) {
        let reason = String::from_utf8_lossy(words.trim_ascii());
        self.group().progress_count += 1;
        self.note_attempt_error(delivery.sequence, ("rejected", &reason), input.headers, turn);
        self.reject(delivery.sequence, &reason);
        self.advise_terminated(delivery, &reason, origin, turn);
    }

    /// Frees the slot of a job that a member has completed, and settles the job or passes on its result.
    /// `argument` follows the verb of a plain ack, and is `None` for a result.
    fn finish_job(
        &mut self,
        delivery: Delivery,
        input: Input<'_>,
        argument: Option<&[u8]>,
        is_late: bool,
        origin: &mut StreamView<'_>,
        turn: &mut Turn<'_>,
    ) {
        let sequence = delivery.sequence;
        let group = self.group();
        group.progress_count += 1;
        group.orphans.remove(sequence);
        let holder = group.members.release(sequence);
        if let Some((key, hold)) = holder.filter(|&(key, _)| group.members.is_client(key, input.client, turn))
        {
            let load = &mut group.members.all[key].load;
            load.acknowledged_after(turn.clock.now - hold.since);
            load.reported_percent = argument.and_then(reported_load).unwrap_or(load.reported_percent);
            group.members.record(key, true, origin.account, turn);
        }
        if let Some(member) = holder.map(|(key, _)| group.members.all[key].id.2) {
            self.offer_freed_slot(member);
        }
        self.on_attempt_succeeded(sequence, origin.account, turn);
        if holder.is_some_and(|(_, hold)| !hold.may_want_outcome) {
            self.on_ack(delivery, origin, turn);
            self.forget(sequence);
        } else {
            // A recalled job has had a delivery that its count omits.
            let is_overtaken = self.tasks().is_some_and(|tasks| is_late || tasks.recalled.contains(sequence));
            let attempt = delivery.deliveries;
            let has_rivals = is_overtaken || self.has_earlier_runs(sequence, attempt);
            let winner = has_rivals.then(|| (attempt, Run::of_outcome(input.headers)));
            self.accept_result(sequence, Some(input).filter(|_| argument.is_none()), winner, origin, turn);
        }
    }

    /// Returns whether the job is settled. If not, the member is confirmed when it is.
    fn confirm_once_settled(&mut self, sequence: u64, input: Input<'_>) -> bool {
        let is_open = self.progress.is_open(sequence);
        if is_open && !input.reply.is_empty() {
            let waiting = self.group().unconfirmed.entry(sequence).or_default();
            if waiting.len() == UNCONFIRMED_MAX {
                waiting.remove(0);
            }
            waiting.push(input.reply());
        }
        !is_open
    }
}
