//! The life of a job in a worker. Each delivery has a task on the client's driver, which waits for a slot,
//! records the run, keeps the job from timing out, notices a final state, and sends the outcome.
//!
//! The server takes back the jobs of a lost connection. A job without a key runs on, since the first result
//! wins. A job with a key is canceled, since the key may now be with another worker.
//!
//! Locks are taken in the order client, roster, hold.

use super::failure::Failure;
use super::names::{self, Name};
use super::setup::Tasks;
use super::task::POLL_INTERVAL;
use crate::api::{ATTEMPT_TIME, RETRY_DELAY, check_status};
use crate::client::{Client, Topic, lock, race};
use crate::error::{Error, Result};
use crate::message::{Ack, Message, Publish, nak_payload, term_payload};
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// A job that ends sooner needs no subscription to the end of its task.
const WATCH_DELAY: Duration = Duration::from_millis(100);

/// What a worker shares with its jobs.
pub struct Crew {
    pub tasks: Tasks,
    name: String,
    capability: String,
    pub concurrency: usize,
    /// How long the server leaves a job with a silent worker.
    wait: Duration,
    pub roster: Mutex<Roster>,
}

#[derive(Default)]
pub struct Roster {
    pub deliveries: Vec<Arc<Delivery>>,
    /// The running deliveries that the program has yet to take.
    pub ready: VecDeque<Arc<Delivery>>,
    pub is_stopping: bool,
    /// No more deliveries arrive.
    pub is_drained: bool,
    /// The program takes no more jobs.
    pub is_abandoned: bool,
    /// Why the worker cannot go on.
    pub failure: Option<Error>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// A job of an earlier connection still has the slot or the key.
    Waiting,
    Running,
    /// The handler has returned.
    Finishing,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stop {
    /// The task has a final state, so the job only needs an acknowledgement.
    Ended,
    /// The job has a key and may be with another worker, which a message about it could disturb.
    Lost,
}

#[derive(Clone)]
pub enum Outcome {
    Result(Bytes),
    Failure(Failure),
}

pub struct Delivery {
    pub id: Name,
    pub key: Option<String>,
    pub message: Message,
    hold: Mutex<Hold>,
}

struct Hold {
    stage: Stage,
    /// The latest delivery of the job to this worker, and the connection that it came on.
    latest: Message,
    connection: Option<u64>,
    /// Until when the server leaves the job with this worker.
    lease: Instant,
    stop: Option<Stop>,
    outcome: Option<Outcome>,
    verdict: Option<Result<()>>,
}

fn topic<T>(object: &T) -> Topic {
    Topic::Object(std::ptr::from_ref(object).addr())
}

/// Waits until `check` returns a value, or the client has closed.
async fn until<S, T>(
    client: &Client,
    object: &Mutex<S>,
    mut check: impl FnMut(&mut S) -> Option<T>,
) -> Result<T> {
    let found = client.shared().until(topic(object), |state| match check(&mut lock(object)) {
        Some(value) => Some(Ok(value)),
        None => state.link.session.check_open().err().map(Err),
    });
    found.await
}

fn change<S, T>(client: &Client, object: &Mutex<S>, action: impl FnOnce(&mut S) -> T) -> T {
    let result = action(&mut lock(object));
    client.shared().with(|state| state.wake(topic(object)));
    result
}

impl Crew {
    pub fn new(tasks: &Tasks, (name, capability): (&str, &str), concurrency: usize, wait: Duration) -> Crew {
        let (name, capability) = (name.to_owned(), capability.to_owned());
        Crew { tasks: tasks.clone(), name, capability, concurrency, wait, roster: Mutex::default() }
    }

    pub async fn until<T>(&self, check: impl FnMut(&mut Roster) -> Option<T>) -> Result<T> {
        until(&self.tasks.client, &self.roster, check).await
    }

    pub fn change<T>(&self, action: impl FnOnce(&mut Roster) -> T) -> T {
        change(&self.tasks.client, &self.roster, action)
    }

    fn connection(&self) -> Option<u64> {
        self.tasks.client.session(|session| session.connection())
    }

    /// Waits before a retry. Fails if the client has closed.
    async fn pause(&self) -> Result<()> {
        self.tasks.client.sleep(RETRY_DELAY).await;
        self.tasks.client.session(|session| session.check_open())
    }
}

impl Roster {
    pub fn count(&self, stage: Stage) -> usize {
        self.deliveries.iter().filter(|delivery| delivery.stage() == stage).count()
    }
}

impl Delivery {
    /// Takes a message from the queue.
    pub fn accept(crew: &Arc<Crew>, message: Message) -> Result<()> {
        let client = &crew.tasks.client;
        let Some(id) = message.headers.get(names::ID).and_then(Name::from_token) else {
            if let Ok(subject) = message.view().ack_subject() {
                client.request_and_forget(subject, term_payload("the job has no valid Task-Id").as_bytes());
            }
            return Ok(());
        };
        let key = message.headers.get(names::KEY).filter(|key| !key.is_empty()).map(names::decode);
        // The server's timer started before the job arrived.
        let (connection, lease) = (crew.connection(), Instant::now() + crew.wait * 9 / 10);
        if lock(&crew.roster).deliveries.iter().any(|own| own.id == id && own.adopt(&message, connection)) {
            return Ok(());
        }
        let (stage, latest) = (Stage::Waiting, message.clone());
        let hold = Hold { stage, latest, connection, lease, stop: None, outcome: None, verdict: None };
        let delivery = Arc::new(Delivery { id, key, message, hold: Mutex::new(hold) });
        crew.change(|roster| roster.deliveries.push(delivery.clone()));
        client.spawn(delivery.keep(crew.clone()))
    }

    /// Cancels a job with a key, unless it came on the `current` connection.
    pub fn leave_connection(&self, crew: &Crew, current: Option<u64>) {
        let is_lost =
            |hold: &Hold| current.is_none() || hold.connection != current || hold.lease <= Instant::now();
        if self.key.is_some() && is_lost(&lock(&self.hold)) {
            self.stop(crew, Stop::Lost);
        }
    }

    pub fn is_canceled(&self, crew: &Crew) -> bool {
        // The driver may not have had a turn since the process was suspended.
        self.leave_connection(crew, crew.connection());
        let is_closed = crew.tasks.client.session(|session| session.check_open()).is_err();
        is_closed || lock(&self.hold).stop.is_some()
    }

    pub async fn canceled(&self, crew: &Crew) {
        until(&crew.tasks.client, &self.hold, |hold| hold.stop).await.ok();
    }

    /// Frees the slot, and has the outcome sent unless the job has one already.
    pub fn conclude(&self, crew: &Crew, outcome: Outcome) {
        change(&crew.tasks.client, &self.hold, |hold| {
            hold.stage = Stage::Finishing;
            hold.outcome.get_or_insert(outcome);
        });
        crew.change(|_| ());
    }

    /// Fails the attempt unless it has an outcome.
    pub fn abandon(&self, crew: &Crew) {
        self.conclude(crew, Outcome::Failure(Failure::retry("the worker dropped the job")));
    }

    pub async fn verdict(&self, crew: &Crew) -> Result<()> {
        until(&crew.tasks.client, &self.hold, |hold| hold.verdict.clone()).await?
    }

    /// Continues this run under a new delivery of the same job, if that is possible.
    fn adopt(&self, message: &Message, connection: Option<u64>) -> bool {
        let sequence = |message: &Message| message.view().ack_tokens()?.nth(3).map(str::to_owned);
        let mut hold = lock(&self.hold);
        // A result that is not confirmed yet goes to the new delivery, whereas a failed job runs again.
        let continues = !matches!(hold.outcome, Some(Outcome::Failure(_)))
            && hold.stop.is_none()
            && (self.key.is_none() || hold.connection == connection)
            && sequence(&hold.latest) == sequence(message);
        if continues {
            (hold.latest, hold.connection) = (message.clone(), connection);
        }
        continues
    }

    fn stage(&self) -> Stage {
        lock(&self.hold).stage
    }

    fn stop(&self, crew: &Crew, stop: Stop) {
        change(&crew.tasks.client, &self.hold, |hold| {
            hold.stop = hold.stop.filter(|&own| own == Stop::Lost).or(Some(stop));
        });
    }

    async fn keep(self: Arc<Self>, crew: Arc<Crew>) {
        let run = async {
            self.start(&crew).await?;
            let outcome = until(&crew.tasks.client, &self.hold, |hold| hold.outcome.clone()).await?;
            self.settle(&crew, outcome).await
        };
        let assist = async {
            race(self.extend(&crew), self.watch_end(&crew)).await;
            std::future::pending().await
        };
        let verdict = race(Box::pin(run), Box::pin(assist)).await;
        crew.change(|roster| {
            roster.deliveries.retain(|other| !Arc::ptr_eq(other, &self));
            // Without a permission, the worker would use up the attempts of every task.
            if matches!(verdict, Err(Error::Refused { .. }))
                && !verdict.as_ref().is_err_and(Error::is_transient)
            {
                roster.failure = verdict.clone().err();
            }
        });
        change(&crew.tasks.client, &self.hold, |hold| hold.verdict = Some(verdict));
    }

    /// Takes a slot, records the run, and offers the job to the program.
    async fn start(self: &Arc<Self>, crew: &Crew) -> Result<()> {
        let admit = async {
            crew.until(|roster| self.take_slot(roster, crew.concurrency).then_some(())).await?;
            crew.change(|_| ());
            self.record_run(crew).await
        };
        let canceled = async {
            self.canceled(crew).await;
            Ok(false)
        };
        let is_offered = !self.is_canceled(crew)
            && race(canceled, admit).await?
            && crew.change(|roster| {
                roster.ready.extend((!roster.is_abandoned).then(|| self.clone()));
                !roster.is_abandoned
            });
        if !is_offered {
            self.abandon(crew);
        }
        Ok(())
    }

    fn take_slot(&self, roster: &Roster, concurrency: usize) -> bool {
        let is_in_the_way = |other: &Arc<Delivery>| match other.stage() {
            Stage::Waiting => false,
            Stage::Running => other.id == self.id || self.key.is_some() && other.key == self.key,
            Stage::Finishing => other.id == self.id,
        };
        let is_free =
            roster.count(Stage::Running) < concurrency && !roster.deliveries.iter().any(is_in_the_way);
        if is_free {
            lock(&self.hold).stage = Stage::Running;
        }
        is_free
    }

    /// Returns whether the task should run.
    async fn record_run(&self, crew: &Crew) -> Result<bool> {
        let attempt = self.message.deliveries().to_string();
        let fields =
            [(names::CAPABILITY, &*crew.capability), (names::ATTEMPT, &attempt), (names::WORKER, &crew.name)];
        let start = Instant::now();
        loop {
            match crew.tasks.record_run(&self.id, &fields).await {
                Ok(true) => return Ok(true),
                Ok(false) => {
                    self.stop(crew, Stop::Ended);
                    return Ok(false);
                }
                Err(error @ Error::Refused { .. }) if !error.is_transient() => return Err(error),
                Err(error) if start.elapsed() > crew.wait => {
                    self.conclude(
                        crew,
                        Outcome::Failure(Failure::retry(format!("cannot record the run: {error}"))),
                    );
                    return Ok(false);
                }
                // The stream may have been deleted.
                Err(Error::NoResponders) => drop(crew.tasks.settings().await),
                Err(_) => {}
            }
            crew.pause().await?;
        }
    }

    /// Sends the outcome until the server confirms it, or the job must have passed to another worker.
    async fn settle(&self, crew: &Crew, mut outcome: Outcome) -> Result<()> {
        let (client, start, mut verdict) = (&crew.tasks.client, Instant::now(), Ok(()));
        loop {
            let connection = crew.connection();
            self.leave_connection(crew, connection);
            let (latest, is_held, stop) = {
                let hold = lock(&self.hold);
                (hold.latest.clone(), connection.is_some() && hold.connection == connection, hold.stop)
            };
            let payload: Bytes = match (stop, &outcome) {
                (Some(Stop::Lost), _) => return verdict,
                (None, Outcome::Result(result)) => result.clone(),
                // The server has taken the job back, and this is not about its next attempt.
                _ if !is_held => return verdict,
                (Some(Stop::Ended), _) => Ack::Ack.payload().into_owned().into(),
                (None, Outcome::Failure(Failure { reason, is_permanent: true })) => {
                    term_payload(reason).into()
                }
                (None, Outcome::Failure(Failure { reason, .. })) => nak_payload(None, reason).into(),
            };
            let is_result = matches!((stop, &outcome), (None, Outcome::Result(_)));
            let publish = match is_result {
                true => latest.view().response(&payload)?.correlation_id(0),
                false => Publish::new(latest.view().ack_subject()?, &payload),
            };
            let attempt = client.timeout(ATTEMPT_TIME, async {
                client.connected().await?;
                // Only a result without a key is valid on a later connection.
                if crew.connection() != connection && (self.key.is_some() || !is_result) {
                    return Err(Error::TimedOut);
                }
                check_status(&client.send_request(publish, ATTEMPT_TIME).await?)
            });
            match attempt.await.flatten() {
                Ok(()) => return verdict,
                Err(error @ Error::Invalid(_)) if is_result => {
                    outcome = Outcome::Failure(Failure::retry(format!("cannot send the result: {error}")));
                    verdict = Err(error);
                }
                Err(error) if !error.is_transient() || self.should_give_up(crew, start, &error) => {
                    return Err(error);
                }
                Err(_) => crew.pause().await?,
            }
        }
    }

    /// A result is worth waiting for a server, unless the program wants to exit or the queue is gone.
    fn should_give_up(&self, crew: &Crew, start: Instant, error: &Error) -> bool {
        start.elapsed() > crew.wait && (*error == Error::NoResponders || lock(&crew.roster).is_stopping)
    }

    /// Restarts the server's timer, until the job is lost.
    async fn extend(&self, crew: &Crew) {
        let client = &crew.tasks.client;
        let mut delay = crew.wait / 3;
        while client.timeout(delay, std::future::pending::<()>()).await == Err(Error::TimedOut) {
            let connection = crew.connection();
            self.leave_connection(crew, connection);
            let (latest, lease) = match &*lock(&self.hold) {
                Hold { stop: Some(Stop::Lost), .. } => return,
                hold => (hold.latest.clone(), hold.lease),
            };
            let (sent, subject) = (Instant::now(), latest.reply.as_deref().unwrap_or_default());
            let time =
                lease.checked_duration_since(sent).map_or(crew.wait / 3, |left| left.min(crew.wait / 3));
            let is_confirmed = connection.is_some()
                && client
                    .send_request(Publish::new(subject, b"+WPI"), time)
                    .await
                    .is_ok_and(|reply| check_status(&reply).is_ok());
            if is_confirmed {
                lock(&self.hold).lease = sent + crew.wait;
            }
            delay = if is_confirmed { (crew.wait / 3).saturating_sub(sent.elapsed()) } else { RETRY_DELAY };
        }
    }

    /// Cancels the job when its task has a final state. It returns only when the client closes.
    async fn watch_end(&self, crew: &Crew) {
        let client = &crew.tasks.client;
        client.sleep(WATCH_DELAY).await;
        // Without the events, the end is only noticed later.
        let events = client.subscribe(self.id.event("final")).await.ok();
        while !matches!(crew.tasks.read(&self.id.end()).await, Ok(Some(_))) {
            let event = async {
                match &events {
                    Some(events) if events.receive().await.is_ok() => {}
                    _ => std::future::pending().await,
                }
            };
            if client.timeout(POLL_INTERVAL, event).await.is_err_and(|error| error != Error::TimedOut) {
                return;
            }
        }
        self.stop(crew, Stop::Ended);
        drop(events);
        std::future::pending::<()>().await;
    }
}
