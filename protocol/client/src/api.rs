//! Requests to the JSON APIs of streams and the registry, with retries across reconnects and elections.

use crate::client::Client;
use crate::error::{Error, OFFLINE, Result};
use crate::message::{Ack, Message, Publish};
use crate::options::after;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::time::{Duration, Instant};

/// Longer than a server holds a request for a stream without a leader.
pub const ATTEMPT_TIME: Duration = Duration::from_millis(2500);
pub const RETRY_DELAY: Duration = Duration::from_millis(100);
/// "No responders" usually means that there is no such stream, so it is retried only briefly.
pub const NO_RESPONDERS_MAX: u32 = 5;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Retry {
    /// The request is idempotent, and its last answer is the whole truth.
    Always,
    /// An idempotent write. The refusal of one attempt says nothing about an earlier one.
    Write,
    /// Only after an attempt that certainly had no effect.
    IfUnapplied,
}

impl Client {
    /// Acknowledges a message and waits until the server confirms that it will not deliver it again.
    pub async fn double_ack(&self, message: &Message) -> Result<()> {
        let (subject, payload) = (message.view().ack_subject()?, Ack::Ack.payload());
        // An in-memory group forgets a job with its result, and would not confirm another acknowledgement.
        if self.session(|session| session.outbox().has_answered(subject)) {
            return self.flush().await;
        }
        self.call(Publish::new(subject, payload.as_bytes()), Retry::Write, check_status).await
    }

    pub(crate) async fn call_json<T: DeserializeOwned>(
        &self,
        subject: &str,
        body: &[u8],
        retry: Retry,
    ) -> Result<T> {
        self.call(Publish::new(subject, body), retry, parse_reply).await
    }

    /// Repeats a request for up to the request timeout.
    pub(crate) async fn call<T>(
        &self,
        publish: Publish<'_>,
        retry: Retry,
        parse: fn(&Message) -> Result<T>,
    ) -> Result<T> {
        let deadline = after(Instant::now(), self.request_timeout());
        let is_idempotent = retry != Retry::IfUnapplied;
        let mut attempt_time = if is_idempotent { ATTEMPT_TIME } else { Duration::MAX };
        let (mut no_responders, mut may_be_applied) = (0, false);
        // Only reads get this error, and it says more than the timeout of the last attempt.
        let mut offline = None;
        loop {
            let lasting = move |error| match may_be_applied && retry == Retry::Write {
                true => Error::Uncertain(format!("one attempt got no answer, and the next failed: {error}")),
                false => error,
            };
            // A request in the send buffer could take effect long after its caller has given up.
            self.timeout(deadline - Instant::now(), self.connected()).await?.map_err(lasting)?;
            let reply = self.send_request(publish, attempt_time.min(deadline - Instant::now())).await;
            let error = match reply.and_then(|reply| parse(&reply)) {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            if is_idempotent && error.is_transient() && !error.is_unavailable() {
                (may_be_applied, attempt_time) = (true, attempt_time.saturating_mul(2));
            } else if !error.is_unavailable() {
                return Err(lasting(error));
            }
            no_responders += u32::from(error == Error::NoResponders && !may_be_applied);
            if matches!(error, Error::Api { error_code: OFFLINE, .. }) {
                offline = Some(error.clone());
            }
            if no_responders > NO_RESPONDERS_MAX || Instant::now() + RETRY_DELAY >= deadline {
                return Err(if may_be_applied { offline.unwrap_or(Error::TimedOut) } else { error });
            }
            self.sleep(RETRY_DELAY).await;
        }
    }
}

pub fn check_status(reply: &Message) -> Result<()> {
    match reply.headers.status() {
        Some((code @ 400.., text)) => Err(Error::Api { code, error_code: 0, description: text.into() }),
        _ => Ok(()),
    }
}

pub fn parse_reply<T: DeserializeOwned>(reply: &Message) -> Result<T> {
    check_status(reply)?;
    parse_body(&reply.payload)
}

pub fn parse_body<T: DeserializeOwned>(body: &[u8]) -> Result<T> {
    #[derive(Deserialize)]
    struct Envelope {
        error: Option<Failure>,
    }
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Failure {
        code: u16,
        err_code: u32,
        description: String,
    }
    let invalid = |error| Error::Protocol(format!("invalid JSON reply: {error}"));
    match serde_json::from_slice::<Envelope>(body).map_err(invalid)?.error {
        Some(Failure { code, err_code, description }) => {
            Err(Error::Api { code, error_code: err_code, description })
        }
        None => serde_json::from_slice(body).map_err(invalid),
    }
}

pub fn to_json(body: &impl Serialize) -> Result<Vec<u8>> {
    let json =
        serde_json::to_vec(body).map_err(|error| Error::Invalid(format!("invalid request: {error}")))?;
    Ok(if json == b"null" { Vec::new() } else { json })
}

/// Checks a name that becomes one token of an API subject.
pub fn token<'a>(kind: &str, name: &'a str) -> Result<&'a str> {
    if name.is_empty() || name.contains(|letter: char| letter <= ' ' || ".*>".contains(letter)) {
        return Err(Error::Invalid(format!("{kind} {name:?} must be one word without '.', '*' or '>'")));
    }
    Ok(name)
}
