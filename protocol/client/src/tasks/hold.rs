//! A job that a worker has received, and the state of its hold on that job.

use super::failure::Failure;
use super::names::{self, Name};
use super::wake::Resumed;
use super::write_buffer::Writer;
use crate::error::Result;
use crate::headers::Headers;
use crate::message::Message;
use bytes::Bytes;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

/// A job's sequence in its queue, and a number that tells its deliveries to this worker apart.
pub type Place = (u64, u64);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Stop {
    /// The task or the attempt has ended. The server keeps the slot taken until the handler has returned.
    Ended,
    /// The job has a key and may be with another worker, which a message about it could disturb.
    Lost,
    /// The worker closes or has no slot for the job, and hands it back once no handler runs it.
    Interrupted,
}

#[derive(Clone)]
pub enum Outcome {
    Result(Bytes),
    /// The state, and the headers that say what to wait for.
    Suspension(Bytes, Headers),
    Failure(Failure),
}

pub struct Delivery {
    pub place: Place,
    pub id: Name,
    pub key: Option<String>,
    pub message: Arc<Message>,
    /// How long the server leaves the job with a silent worker.
    pub wait: Duration,
    pub hold: Mutex<Hold>,
    pub resumed: OnceLock<Resumed>,
    pub writer: Mutex<Writer>,
}

pub struct Hold {
    /// The latest delivery of the job to this worker, and when it came.
    pub latest: Arc<Message>,
    pub received: Instant,
    /// The connection on which the server has the job with this worker.
    pub connection: Option<u64>,
    /// Until when the server leaves the job with this worker.
    pub lease: Instant,
    /// The job came on an earlier connection, so each extension claims it.
    pub has_moved: bool,
    /// The server of `connection` has gone in order, so the job waits for a claim until the lease ends.
    pub awaits_claim: bool,
    pub has_slot: bool,
    pub is_draining: bool,
    pub stop: Option<Stop>,
    /// The handler may know of the stop and have cut its work short, or the job has come again since.
    pub is_stop_final: bool,
    pub outcome: Option<Outcome>,
    pub verdict: Option<Result<()>>,
}

impl Hold {
    pub fn is_on(&self, connection: Option<u64>) -> bool {
        connection.is_some() && self.connection == connection
    }

    pub fn may_be_claimed(&self) -> bool {
        self.awaits_claim && Instant::now() < self.lease
    }

    /// The first reason to stop counts, except that a job which the server has taken cannot be handed back.
    /// A handler that has finished in time keeps its outcome.
    pub fn takes(&self, stop: Stop) -> bool {
        match stop {
            Stop::Interrupted => self.stop.is_none() && self.outcome.is_none(),
            Stop::Lost if self.has_result() => false,
            Stop::Ended | Stop::Lost => matches!(self.stop, None | Some(Stop::Interrupted)),
        }
    }

    /// Whether the handler has done its work. Only the server knows whether another run has replaced it.
    pub fn has_result(&self) -> bool {
        self.stop.is_none() && matches!(self.outcome, Some(Outcome::Result(_) | Outcome::Suspension(..)))
    }

    /// The reason to stop, for the handler.
    pub fn tell_stop(&mut self) -> Option<Stop> {
        self.is_stop_final |= self.stop.is_some();
        self.stop
    }

    pub fn is_running(&self, delivery: &Arc<Message>) -> bool {
        self.outcome.is_none() && Arc::ptr_eq(&self.latest, delivery)
    }

    /// Whether `next` follows a timeout of this run, whose notice has not arrived.
    pub fn has_timed_out_before(&self, next: &Message) -> bool {
        let timeout = names::millis(&self.latest, names::TIMEOUT);
        self.outcome.is_none()
            && next.deliveries() > self.latest.deliveries()
            && timeout.is_some_and(|timeout| self.received.elapsed() >= timeout * 9 / 10)
    }
}
