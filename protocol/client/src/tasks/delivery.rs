//! The life of a job in a worker. Each delivery has a task on the client's driver, which waits for a slot,
//! keeps the job from timing out, and sends the outcome.
//!
//! After a reconnect, the worker claims its jobs. One without a key runs on in any case, since the first
//! result wins. One with a key is canceled, since the key may now be with another worker, unless its server
//! has announced its end and the claim is granted in time. If its handler finishes without having learned of
//! that, the server takes the result unless another run has started.

use super::crew::{Crew, change, until};
use super::failure::Failure;
use super::hold::{Delivery, Hold, Outcome, Stop};
use super::names::{self, Name};
use super::request::GONE;
use super::upload::await_answer;
use crate::api::{ATTEMPT_TIME, RETRY_DELAY, check_status};
use crate::client::{lock, race};
use crate::error::{Error, Result};
use crate::headers::Headers;
use crate::message::{Message, Publish, term_payload};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

/// Applies to a job that does not name its lease.
const DEFAULT_WAIT: Duration = Duration::from_secs(30);
/// Without a subscription, a worker learns that a job should stop only by extending it.
const DRAINING_INTERVAL: Duration = Duration::from_secs(1);
/// How long a job with a key runs on without a granted claim. The server waits longer.
const CLAIM_TIME: Duration = Duration::from_secs(3);
const CLAIMED: u16 = 202;
/// The bounds of a job's wait for a slot. The lower one keeps a tiny timeout from causing a busy loop.
const PATIENCE_MIN: Duration = Duration::from_millis(50);
const PATIENCE_MAX: Duration = Duration::from_secs(1);

impl Delivery {
    /// Takes a message from the queue.
    pub fn accept(crew: &Arc<Crew>, message: Message) -> Result<()> {
        let client = &crew.tasks.client;
        if message.reply.is_none() {
            Delivery::accept_stop(crew, &message);
            return Ok(());
        }
        let sequence = message.view().ack_tokens().and_then(|mut tokens| tokens.nth(3)?.parse().ok());
        let Some(sequence) = sequence else { return Ok(()) };
        let Some(id) = message.headers.get(names::ID).and_then(Name::from_token) else {
            let refusal = term_payload("the job has no valid Task-Id");
            client.request_and_forget(message.view().ack_subject()?, refusal.as_bytes());
            return Ok(());
        };
        let message = Arc::new(message);
        if crew.deliveries_of(sequence).iter().any(|own| own.id == id && own.adopt(crew, &message)) {
            return Ok(());
        }
        let key = message.headers.get(names::KEY).filter(|key| !key.is_empty()).map(names::decode);
        let wait = names::millis(&message, names::LEASE).unwrap_or(DEFAULT_WAIT);
        let received = Instant::now();
        let hold = Mutex::new(Hold {
            latest: message.clone(),
            received,
            connection: crew.connection(),
            // The server's timer started before the job arrived.
            lease: received + wait * 9 / 10,
            has_moved: false,
            awaits_claim: false,
            has_slot: false,
            is_draining: false,
            stop: None,
            is_stop_final: false,
            outcome: None,
            verdict: None,
        });
        let place = lock(&crew.roster).new_place(sequence);
        let delivery = Arc::new(Delivery {
            place,
            id,
            key,
            message,
            wait,
            hold,
            resumed: OnceLock::new(),
            writer: Mutex::default(),
        });
        crew.change(|roster| roster.add(&delivery));
        client.spawn(delivery.keep(crew.clone()))
    }

    fn accept_stop(crew: &Crew, notice: &Message) {
        let tokens = notice.headers.get(names::STOP).and(notice.headers.get(names::DELIVERY));
        let Some((attempt, sequence)) = tokens.and_then(|tokens| tokens.split_once('.')) else { return };
        let (Ok(attempt), Ok(sequence)) = (attempt.parse::<u64>(), sequence.parse()) else { return };
        for delivery in crew.deliveries_of(sequence) {
            if delivery.latest().deliveries() == attempt {
                delivery.stop(crew, Stop::Ended);
            }
        }
    }

    /// Records that the delivery has a slot.
    pub fn admit(&self, crew: &Crew) {
        change(&crew.tasks.client, &self.hold, |hold| hold.has_slot = true);
    }

    /// Records that the delivery's subscription has ended.
    pub fn drain(&self, crew: &Crew) {
        change(&crew.tasks.client, &self.hold, |hold| hold.is_draining = true);
    }

    /// Cancels a job with a key, unless the server has it on the `current` connection or waits for its claim.
    pub fn leave_connection(&self, crew: &Crew, current: Option<u64>) {
        let is_held = lock(&self.hold).is_on(current);
        if !is_held {
            let dismissed = crew.tasks.client.session(|session| session.dismissed);
            change(&crew.tasks.client, &self.hold, |hold| {
                hold.has_moved = true;
                if hold.is_on(dismissed) && !std::mem::replace(&mut hold.awaits_claim, true) {
                    hold.lease = hold.lease.min(Instant::now() + CLAIM_TIME);
                }
            });
        }
        let hold = lock(&self.hold);
        let is_lost = self.key.is_some() && (!is_held && !hold.awaits_claim || hold.lease <= Instant::now());
        drop(hold);
        if is_lost {
            self.stop(crew, Stop::Lost);
        }
    }

    /// Whether the server stopped the job on another connection than the `current` one.
    pub fn is_left_over(&self, current: Option<u64>) -> bool {
        let hold = lock(&self.hold);
        hold.stop == Some(Stop::Ended) && !hold.is_on(current)
    }

    pub fn is_canceled(&self, crew: &Crew) -> bool {
        // The driver may not have had a turn since the process was suspended.
        self.leave_connection(crew, crew.connection());
        let is_closed = crew.tasks.client.session(|session| session.check_open()).is_err();
        is_closed || lock(&self.hold).tell_stop().is_some()
    }

    pub async fn canceled(&self, crew: &Crew) {
        until(&crew.tasks.client, &self.hold, Hold::tell_stop).await.ok();
    }

    /// Frees the slot, and has the outcome sent unless the job has one already.
    pub fn conclude(&self, crew: &Crew, outcome: Outcome) {
        // A lost job has stopped storing its output, which would not match the result.
        let is_whole = !matches!(outcome, Outcome::Failure(_)) && lock(&self.writer).accepted == 0;
        change(&crew.tasks.client, &self.hold, |hold| {
            if is_whole && hold.outcome.is_none() && !hold.is_stop_final {
                hold.stop.take_if(|stop| *stop == Stop::Lost);
            }
            hold.outcome.get_or_insert(outcome);
        });
        crew.change(|roster| roster.free_slot(self));
    }

    /// Fails the attempt unless it has an outcome.
    pub fn abandon(&self, crew: &Crew) {
        if lock(&self.hold).outcome.is_none() {
            self.conclude(crew, Outcome::Failure(Failure::retry("the worker dropped the job")));
        }
    }

    /// Returns a job whose handler has not started.
    pub fn hand_back(&self, crew: &Crew) {
        self.stop(crew, Stop::Interrupted);
        self.abandon(crew);
    }

    pub async fn verdict(&self, crew: &Crew) -> Result<()> {
        until(&crew.tasks.client, &self.hold, |hold| hold.verdict.clone()).await?
    }

    /// Tells the handler to stop.
    pub fn stop(&self, crew: &Crew, stop: Stop) {
        if !lock(&self.hold).takes(stop) {
            return;
        }
        change(&crew.tasks.client, &self.hold, |hold| {
            if hold.takes(stop) {
                hold.is_stop_final |= hold.stop.is_some();
                hold.stop = Some(stop);
            }
        });
        // The handler may hang, and the server decides when the next job of its key starts.
        if stop == Stop::Ended {
            crew.change(|roster| roster.free_key(self));
        }
    }

    pub fn latest(&self) -> Arc<Message> {
        lock(&self.hold).latest.clone()
    }

    /// Continues this run under a new delivery of the same job, if that is possible.
    fn adopt(&self, crew: &Crew, message: &Arc<Message>) -> bool {
        // A queue that was created again repeats its sequences.
        if self.message.headers.get(names::TICKET) != message.headers.get(names::TICKET) {
            return false;
        }
        if lock(&self.hold).has_timed_out_before(message) {
            self.stop(crew, Stop::Ended);
        }
        let connection = crew.connection();
        let mut hold = lock(&self.hold);
        // A result that is not confirmed yet goes to the new delivery, whereas a failed job runs again.
        let continues = !matches!(hold.outcome, Some(Outcome::Failure(_)))
            && hold.stop.is_none()
            && (self.key.is_none() || hold.connection == connection || hold.has_result());
        hold.is_stop_final |= !continues;
        if continues {
            hold.latest = message.clone();
            hold.received = Instant::now();
            (hold.connection, hold.has_moved, hold.awaits_claim) = (connection, false, false);
        } else if hold.stop.is_none() || hold.latest.deliveries() == message.deliveries() {
            // The server would take another message about this run for one about the next.
            hold.connection = None;
        }
        continues
    }

    async fn keep(self: Arc<Self>, crew: Arc<Crew>) {
        let run = async {
            self.start(&crew).await?;
            let outcome = until(&crew.tasks.client, &self.hold, |hold| hold.outcome.clone()).await?;
            Box::pin(self.settle(&crew, outcome)).await
        };
        let assist = async {
            self.extend(&crew).await;
            std::future::pending().await
        };
        let verdict = race(Box::pin(run), Box::pin(assist)).await;
        crew.change(|roster| {
            roster.remove(&self);
            // Without a permission, the worker would use up the attempts of every task.
            if matches!(&verdict, Err(error @ Error::Refused { .. }) if !error.is_transient()) {
                roster.failure = verdict.clone().err();
            }
        });
        change(&crew.tasks.client, &self.hold, |hold| hold.verdict = Some(verdict));
    }

    /// Waits for a slot and the key, which a run from an earlier connection may still have. The server counts
    /// the attempt's time meanwhile, so this returns false if the job should go back to its queue instead.
    async fn await_slot(&self, crew: &Crew) -> Result<bool> {
        let tasks = &crew.tasks;
        let arrival = match &*lock(&self.hold) {
            hold if hold.has_slot => return Ok(true),
            hold => hold.received,
        };
        let is_decided = |hold: &mut Hold| (hold.has_slot || hold.stop.is_some()).then_some(true);
        let decided = until(&tasks.client, &self.hold, is_decided);
        let timeout = names::millis(&self.message, names::TIMEOUT).unwrap_or(names::CENTURY);
        let mut patience = (timeout / 2).max(PATIENCE_MIN);
        // Another worker would not wait for the key.
        if !lock(&crew.roster).is_key_taken(self) {
            patience = patience.min(PATIENCE_MAX);
        }
        match tasks.client.timeout(patience.saturating_sub(arrival.elapsed()), decided).await {
            Err(Error::TimedOut) => Ok(false),
            decided => Ok(decided?? && arrival.elapsed() <= timeout / 100),
        }
    }

    /// Waits for a slot, and offers the job to the program.
    async fn start(self: &Arc<Self>, crew: &Crew) -> Result<()> {
        let is_in_time = self.await_slot(crew).await?;
        let may_have_state = self.message.headers.get(names::RESUME).is_some();
        let is_abandoned = lock(&crew.roster).is_abandoned;
        let is_offered = is_in_time
            && !is_abandoned
            && !self.is_canceled(crew)
            && (!may_have_state || Box::pin(self.resume(crew)).await)
            && crew.change(|roster| {
                roster.ready.extend((!roster.is_abandoned).then(|| self.clone()));
                !roster.is_abandoned
            });
        if !is_offered {
            self.hand_back(crew);
        }
        Ok(())
    }

    /// Sends the outcome until the server confirms it, or the job must have passed to another worker.
    async fn settle(self: &Arc<Self>, crew: &Arc<Crew>, mut outcome: Outcome) -> Result<()> {
        let mut verdict = Ok(());
        if let Some(error) = self.finish_output(crew, &outcome).await?
            && error != Error::TaskCanceled
            && !matches!(outcome, Outcome::Failure(_))
        {
            outcome = Outcome::Failure(Failure::retry(format!("cannot store the output: {error}")));
            verdict = Err(error);
        }
        let start = Instant::now();
        loop {
            let answered = self.latest();
            match (self.send_outcome(crew, &outcome).await, &outcome) {
                (Ok(()), _) => return verdict,
                // The job has returned to this worker meanwhile.
                (Err(Error::Api { code: GONE, .. }), _) if !Arc::ptr_eq(&answered, &self.latest()) => {}
                (Err(Error::Api { code: GONE, .. }), _) => return verdict,
                // Another run would only produce the same result.
                (Err(error @ Error::Invalid(_)), Outcome::Result(_)) => {
                    outcome = Outcome::Failure(Failure::reject(format!("cannot send the result: {error}")));
                    verdict = Err(error);
                }
                (Err(error @ Error::Invalid(_)), Outcome::Suspension(..)) => {
                    outcome = Outcome::Failure(Failure::reject(format!("cannot send the state: {error}")));
                    verdict = Err(error);
                }
                (Err(Error::Invalid(_)), Outcome::Failure(failure)) if failure.has_detail() => {
                    outcome = Outcome::Failure(failure.clone().without_detail());
                }
                (Err(error), _) if !error.is_transient() || self.should_give_up(crew, start, &error) => {
                    return Err(error);
                }
                (Err(_), _) => crew.pause().await?,
            }
        }
    }

    /// Makes one attempt, unless the outcome no longer concerns the server.
    async fn send_outcome(&self, crew: &Crew, outcome: &Outcome) -> Result<()> {
        let connection = crew.connection();
        self.leave_connection(crew, connection);
        let (latest, is_held, may_be_claimed, stop) = {
            let hold = lock(&self.hold);
            (hold.latest.clone(), hold.is_on(connection), hold.may_be_claimed(), hold.stop)
        };
        let subject = latest.view().ack_subject()?;
        let payload;
        let (publish, mut headers) = match (stop, outcome) {
            (Some(Stop::Lost), _) => return Ok(()),
            (None, Outcome::Result(result)) => {
                (latest.view().response(result)?.correlation_id(0), Headers::new())
            }
            (None, Outcome::Suspension(state, wake)) => {
                (latest.view().response(state)?.correlation_id(0), wake.clone())
            }
            (None, _) if !is_held && may_be_claimed => return Err(Error::TimedOut),
            // The server has taken the job back, and this is not about its next attempt.
            _ if !is_held => return Ok(()),
            (Some(Stop::Ended), _) => (Publish::new(subject, b"-NAK"), Headers::new()),
            (Some(Stop::Interrupted), _) => {
                let headers = names::headers(&[(names::HAND_BACK, "true")])?;
                (Publish::new(subject, b"-NAK the worker has closed"), headers)
            }
            (None, Outcome::Failure(failure)) if failure.is_declined() => {
                let headers = names::headers(&[(names::HAND_BACK, "true"), (names::DECLINE, "true")])?;
                (Publish::new(subject, b"-NAK the worker has declined the job"), headers)
            }
            (None, Outcome::Failure(failure)) => {
                payload = failure.payload();
                (Publish::new(subject, payload.as_bytes()), failure.headers()?)
            }
        };
        // The reply subject has only the number of the attempt, which can repeat.
        let job = if lock(&self.writer).accepted > 0 { &self.message } else { &latest };
        if let Some(run) = job.headers.get(names::RUN) {
            headers.append(names::OUTCOME_RUN, run)?;
        }
        confirm(crew, connection, publish.headers(&headers), ATTEMPT_TIME).await.map(drop)
    }

    /// A result is worth waiting for a server, unless the program wants to exit or the queue is gone.
    fn should_give_up(&self, crew: &Crew, start: Instant, error: &Error) -> bool {
        start.elapsed() > self.wait && (*error == Error::NoResponders || lock(&crew.roster).is_stopping)
    }

    /// Restarts the server's timer, for as long as the job has a slot there.
    async fn extend(&self, crew: &Crew) {
        let interval = self.wait / 3;
        let mut delay = interval;
        while self.await_extension(crew, delay).await.is_ok() {
            let connection = crew.connection();
            self.leave_connection(crew, connection);
            let (latest, lease, has_moved) = match &*lock(&self.hold) {
                Hold { stop: Some(Stop::Lost), .. } => return,
                hold if hold.stop.is_some() && !hold.is_on(connection) => return,
                hold => (hold.latest.clone(), hold.lease, hold.has_moved),
            };
            let is_held = lock(&self.hold).is_on(connection);
            let sent = Instant::now();
            let longest = if is_held { interval } else { interval.min(CLAIM_TIME / 6) };
            let time = lease.checked_duration_since(sent).map_or(longest, |left| left.min(longest));
            // Without an inbox, the worker would not learn that its claim was granted.
            let run = latest.headers.get(names::RUN).filter(|_| has_moved && !crew.lacks_inbox.load(Relaxed));
            let claim = names::headers(run.map(|run| (names::CLAIM, run)).as_slice()).unwrap_or_default();
            let extension =
                Publish::new(latest.reply.as_deref().unwrap_or_default(), b"+WPI").headers(&claim);
            let answer = Box::pin(confirm(crew, connection, extension, time)).await;
            delay = interval.saturating_sub(sent.elapsed());
            match answer {
                Ok(Some(CLAIMED)) => {
                    let mut hold = lock(&self.hold);
                    (hold.connection, hold.awaits_claim, hold.lease) = (connection, false, sent + self.wait);
                }
                Ok(_) if is_held => lock(&self.hold).lease = sent + self.wait,
                Ok(_) => delay = delay.min(longest),
                Err(Error::Api { code: GONE, .. }) if lock(&self.hold).is_running(&latest) => {
                    self.stop(crew, Stop::Ended);
                }
                Err(_) => delay = RETRY_DELAY,
            }
        }
    }

    /// Waits until the next extension is due. Fails if the client has closed.
    async fn await_extension(&self, crew: &Crew, delay: Duration) -> Result<()> {
        let client = &crew.tasks.client;
        let early = async {
            let is_hurried =
                |hold: &mut Hold| (hold.is_draining || hold.has_moved).then(|| hold.may_be_claimed());
            let awaits_claim = until(client, &self.hold, is_hurried).await == Ok(true);
            client.sleep(if awaits_claim { RETRY_DELAY } else { DRAINING_INTERVAL }).await;
        };
        race(client.sleep(delay), early).await;
        client.session(|session| session.check_open())
    }
}

/// Sends a message about a job on this connection or not at all, and waits for the server's confirmation.
/// Returns the status of that.
async fn confirm(
    crew: &Crew,
    connection: Option<u64>,
    publish: Publish<'_>,
    time: Duration,
) -> Result<Option<u16>> {
    let client = &crew.tasks.client;
    let connection = connection.ok_or(Error::TimedOut)?;
    if crew.lacks_inbox.load(Relaxed) {
        return client.try_send(Publish { is_best_effort: true, ..publish }).map(|_| None);
    }
    let payload = publish.payload;
    let request = async {
        let pending = client.start(|session| session.request_on(connection, publish)).await?;
        let answer = pending.answer().await?.expect("only a reply completes a request");
        check_status(&answer).map(|()| answer.headers.status().map(|(code, _)| code))
    };
    match await_answer(client, payload, names::CENTURY, time, request).await {
        // The request is sent nevertheless.
        Err(error) if error.is_inbox_refused() => {
            crew.lacks_inbox.store(true, Relaxed);
            Ok(None)
        }
        answer => answer,
    }
}
