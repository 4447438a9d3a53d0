//! Publishes the result or the failure of a durable job on the subject in its header `Ringbolt-Result`.
//!
//! If a stream stores that subject, the job stays pending until the stream has answered, and the job's timer
//! repeats the attempt. A failure is stored before the job's dead letter.

use ringbolt_protocol::command::Flags;
use ringbolt_protocol::headers::{self, ACK, DELIVERIES, MESSAGE_ID, RESULT, ServerHeaders};

use super::delivery::StreamView;
use super::dispatch::Outcome;
use super::progress::{Death, Next};
use super::state::Consumer;
use crate::base::delivery::Delivery;
use crate::base::group_protocol::{OUTCOME_REPLIES, StoreAnswer};
use crate::base::headers::{put_headers, with_header, without_headers};
use crate::base::task_protocol::{CAUSES, RECORDS, RUN, STORED, SUSPEND};
use crate::base::task_relay::JobName;
use crate::base::task_run::Run;
use crate::base::time::{MILLISECOND, SECOND};
use crate::context::host::{Address, Asker, Incident, Incoming, Outgoing};
use crate::context::input::Input;
use crate::context::turn::Turn;
use crate::index::messages::{ReadError, Stored};

/// With this much in unstored outcomes, a group delivers no more jobs.
pub const PAUSING_BYTES: usize = 8 << 20;
/// Beyond this, the results of the jobs that were still in flight are dropped, and those jobs run again.
const OUTCOME_BYTES_MAX: usize = 64 << 20;
const RETRY_NANOS: u64 = 2 * SECOND;
/// How long an outcome waits for a stream that has disappeared, as it does before a restore.
const ABSENCE_NANOS_MAX: u64 = 600 * SECOND;

/// The subject for a job's outcome, if it names one. The error explains why the subject is refused.
pub(super) fn result_subject<'a>(job: Stored<'a>, turn: &Turn<'_>) -> Result<Option<&'a str>, String> {
    // A dead letter keeps the header of its job, whose outcome is already published.
    let named = headers::find(job.parts().0, RESULT).filter(|_| !job.subject.starts_with("$DLQ."));
    let Some(text) = named else { return Ok(None) };
    match str::from_utf8(text) {
        Ok(subject) if turn.host.takes_outcomes(subject) => Ok(Some(subject)),
        _ => {
            let shown: String = String::from_utf8_lossy(text).chars().take(100).collect();
            Err(format!("{RESULT} must be a valid subject that is not reserved, but is {shown:?}"))
        }
    }
}

/// The headers of a member's result that are passed on.
fn result_headers(input: Input<'_>) -> Vec<u8> {
    let flags = Flags(input.client.requester.flags);
    if input.headers == b"NATS/1.0\r\nRingbolt-Ack: result\r\n\r\n" && !headers::needed(flags, 0) {
        return Vec::new();
    }
    let mut block = headers::without_owned(input.headers).unwrap_or_else(|| input.headers.to_vec());
    // A native member sends its priority and compression as flags.
    if headers::needed(flags, 0) && ServerHeaders::read(&block).flags != flags {
        let own = std::mem::take(&mut block);
        headers::write(flags, 0, &own, &mut block);
    }
    if block.is_empty() {
        return block;
    }
    // Adding the message id removes an earlier one, which can uncover a header that was inside its line.
    let block = headers::vouched(&block, MESSAGE_ID, b"-");
    without_headers(&block, &["Nats-", &format!("{ACK}:"), &format!("{RESULT}:")])
}

impl Consumer {
    /// Starts to pass on a member's result. `None` stands for a plain ack, whose result is empty.
    /// If another run of the job's task may have written output, `winner` has the result's attempt, and its
    /// run if the member has named that.
    pub(super) fn accept_result(
        &mut self,
        sequence: u64,
        result: Option<Input<'_>>,
        winner: Option<(u64, Option<Run>)>,
        origin: &mut StreamView<'_>,
        turn: &mut Turn<'_>,
    ) {
        if self.group().outcome_bytes > OUTCOME_BYTES_MAX {
            return self.recall(sequence);
        }
        let mut block = result.map(result_headers).unwrap_or_default();
        if let Some((attempt, run)) = winner {
            block = headers::vouched(&block, DELIVERIES, attempt.to_string().as_bytes());
            if let Some(run) = run {
                block = headers::vouched(&block, RUN, &run.text());
            }
        }
        let outcome = Outcome {
            is_suspension: self.lanes().tasks.is_some()
                && result.is_some_and(|input| headers::find(input.headers, SUSPEND).is_some()),
            headers: block,
            payload: result.map(|input| input.payload.to_vec()).unwrap_or_default(),
            ticket: turn.random(),
            ..Outcome::default()
        };
        self.lanes_mut().unsent.remove(sequence);
        self.group().insert_outcome(sequence, outcome);
        self.send_outcome(sequence, origin, turn);
    }

    /// Starts to publish the failure of a job that has become a dead letter.
    pub(super) fn report_failure(
        &mut self,
        sequence: u64,
        death: Death,
        origin: &mut StreamView<'_>,
        turn: &mut Turn<'_>,
    ) {
        let mut outcome = Outcome { is_failure: true, ticket: turn.random(), ..Outcome::default() };
        put_headers(&mut outcome.headers, b"", format_args!("{}", self.cause_of_death(sequence, death)));
        if let Some(history) = self.group().histories.get(&sequence) {
            let causes = Vec::from_iter(history.causes.iter().map(u64::to_string)).join(" ");
            let run = history.run.map(Run::text).unwrap_or_default();
            let cause = std::mem::take(&mut outcome.headers);
            headers::with(&cause, &[(RUN, &run), (CAUSES, causes.as_bytes())], &mut outcome.headers);
        }
        self.group().insert_outcome(sequence, outcome);
        self.send_outcome(sequence, origin, turn);
    }

    /// Makes one attempt to publish a job's outcome.
    pub(super) fn send_outcome(&mut self, sequence: u64, origin: &mut StreamView<'_>, turn: &mut Turn<'_>) {
        if self.relay_outcome(sequence, origin, turn) {
            return;
        }
        let now = turn.clock.now;
        let created = self.definition.created;
        let group = self.group();
        let retry_at = now + RETRY_NANOS + group.outcomes.len() as u64 * MILLISECOND;
        let outcome = group.outcomes.get_mut(&sequence).expect("the job has an outcome");
        if outcome.subject.is_empty() || outcome.is_suspension {
            let job = match origin.messages.read(sequence, false) {
                Ok(job) => job,
                Err(ReadError::Cold) => {
                    return self.progress.reschedule(sequence, Next::Timer(now + MILLISECOND));
                }
                Err(ReadError::Failing) => return self.progress.reschedule(sequence, Next::Timer(retry_at)),
                Err(ReadError::Absent | ReadError::Lost) => {
                    // Only the job names its task, which therefore needs another job.
                    self.on_removing_job(sequence);
                    return self.complete(sequence, origin, turn);
                }
            };
            if outcome.is_suspension {
                return match JobName::read(sequence, job.parts().0) {
                    Some(_) => self.progress.reschedule(sequence, Next::Timer(retry_at)),
                    None => self.abandon_outcome(sequence, "only a task can be suspended", origin, turn),
                };
            }
            match result_subject(job, turn) {
                Ok(Some(subject)) => subject.clone_into(&mut outcome.subject),
                Ok(None) => return self.complete(sequence, origin, turn),
                Err(error) => return self.abandon_outcome(sequence, &error, origin, turn),
            }
            // All attempts of all leaders have this id, whether they bring a result or a failure.
            let id = format!("{}:{sequence}:{}:{created}:outcome", origin.name, job.time);
            outcome.headers = headers::vouched(&outcome.headers, MESSAGE_ID, id.as_bytes());
        }
        let is_stored = turn.host.store_outcome(Incoming {
            account: origin.account,
            asker: Asker { correlation_id: outcome.ticket, ..Asker::default() },
            subject: &outcome.subject,
            reply: &format!("{OUTCOME_REPLIES}{}.{sequence}", origin.name),
            headers: &outcome.headers,
            payload: &outcome.payload,
        });
        turn.budget.charge(16 + turn.host.steps());
        if is_stored {
            outcome.stream_seen_at = Some(now);
            return self.progress.reschedule(sequence, Next::Timer(retry_at));
        }
        let Some(seen_at) = outcome.stream_seen_at else {
            publish(outcome, origin.account, turn);
            return self.complete(sequence, origin, turn);
        };
        let ticket = outcome.ticket;
        let answer =
            if now < seen_at + ABSENCE_NANOS_MAX { StoreAnswer::Unavailable } else { StoreAnswer::Refused };
        self.progress.reschedule(sequence, Next::Timer(retry_at));
        self.on_store_answer(
            sequence,
            ticket,
            answer("its stream no longer exists".to_owned()),
            origin,
            turn,
        );
    }

    pub(super) fn on_store_answer(
        &mut self,
        sequence: u64,
        ticket: u64,
        answer: StoreAnswer,
        origin: &mut StreamView<'_>,
        turn: &mut Turn<'_>,
    ) {
        let outcome = self.group().outcomes.get(&sequence);
        let Some(outcome) = outcome.filter(|outcome| outcome.ticket == ticket) else { return };
        if let StoreAnswer::Unavailable(why) | StoreAnswer::Refused(why) = &answer {
            let (stream, subject) = (origin.name, &outcome.subject);
            let text = format_args!("stream {stream:?}: cannot store an outcome on {subject:?}: {why}");
            turn.host.report(Incident::Refused, text);
        }
        match answer {
            StoreAnswer::Stored => {
                publish_stored(outcome, origin.account, turn);
                self.complete(sequence, origin, turn);
            }
            StoreAnswer::Preceded => self.complete(sequence, origin, turn),
            StoreAnswer::Unavailable(_) => {}
            StoreAnswer::Refused(why) => {
                self.abandon_outcome(sequence, &format!("the result cannot be stored: {why}"), origin, turn);
            }
        }
    }

    /// Gives up an outcome that can never be published. A result turns its job into a dead letter.
    fn abandon_outcome(
        &mut self,
        sequence: u64,
        error: &str,
        origin: &mut StreamView<'_>,
        turn: &mut Turn<'_>,
    ) {
        if self.group().outcomes[&sequence].is_failure {
            return self.complete(sequence, origin, turn);
        }
        self.group().take_outcome(sequence);
        self.reject(sequence, error);
    }

    /// Settles a job whose result is safe, or lets the dead letter follow the failure.
    fn complete(&mut self, sequence: u64, origin: &mut StreamView<'_>, turn: &mut Turn<'_>) {
        let group = self.group();
        if group.take_outcome(sequence).is_some_and(|outcome| outcome.is_failure) {
            group.histories.entry(sequence).or_default().is_reported = true;
            return self.progress.reschedule(sequence, Next::Unknown);
        }
        if let Some(&pending) = self.progress.pending.get(&sequence) {
            let delivery =
                Delivery { deliveries: pending.deliveries, sequence, consumer_seq: pending.consumer_seq };
            self.on_ack(delivery, origin, turn);
        }
        self.forget(sequence);
    }
}

/// Sends an outcome to the subscribers of its subject.
fn publish(outcome: &Outcome, account: &str, turn: &mut Turn<'_>) {
    publish_with(&outcome.headers, outcome, account, turn);
}

/// Like [`publish`], once a stream has the outcome.
pub(super) fn publish_stored(outcome: &Outcome, account: &str, turn: &mut Turn<'_>) {
    let marked = outcome.subject.starts_with(RECORDS).then(|| with_header(&outcome.headers, STORED, "true"));
    publish_with(marked.as_ref().unwrap_or(&outcome.headers), outcome, account, turn);
}

fn publish_with(headers: &[u8], outcome: &Outcome, account: &str, turn: &mut Turn<'_>) {
    let whole = [headers, &outcome.payload].concat();
    let message = Outgoing { header_bytes: headers.len(), whole: &whole, ..Outgoing::default() };
    turn.host.publish_outcome(Address::new(account, &outcome.subject), message);
    turn.budget.charge_bytes(whole.len());
    turn.budget.charge(turn.host.steps());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::reply::Client;

    #[test]
    fn a_result_cannot_hide_a_header_inside_a_message_id() {
        for hidden in ["Ringbolt-Result: secret", "Nats-Rollup: all"] {
            let block = format!("NATS/1.0\r\nnats-msg-id: x\x0b{hidden}\r\nKind: text\r\n\r\n");
            let client = Client::default();
            let input = Input {
                account: "",
                client,
                subject: "",
                has_stored_subject: false,
                reply: "",
                headers: block.as_bytes(),
                payload: b"",
            };
            let stored = headers::vouched(&result_headers(input), MESSAGE_ID, b"id");
            assert_eq!(stored, b"NATS/1.0\r\nNats-Msg-Id: id\r\nKind: text\r\n\r\n");
        }
    }
}
