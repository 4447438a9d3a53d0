//! Requests to `$TASKAPI`. Each is safe to repeat, and is repeated across reconnects and elections.

use super::names::{self, Name};
use super::setup::{Tasks, needs_streams};
use super::upload::await_answer;
use crate::api::{ATTEMPT_TIME, NO_RESPONDERS_MAX, RETRY_DELAY, parse_body};
use crate::client::Client;
use crate::error::{Error, Result};
use crate::headers::Headers;
use crate::message::{Message, Publish};
use crate::options::after;
use ringbolt_protocol::command::Priority;
use ringbolt_protocol::native::control::RefusalCode;
use ringbolt_protocol::tasks::Verb;
use serde::de::IgnoredAny;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// How long the server keeps a request for a result. This bounds what a lost request or caller costs.
pub const WAIT_TIME: Duration = Duration::from_secs(30);
/// The same through a leaf, which does not tell its clients when it loses its hub.
const LEAF_WAIT_TIME: Duration = Duration::from_secs(5);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(1);
const ACCOUNT_LACKS_STREAMS: u32 = 10039;

/// The statuses of answers.
const LEADER_CHANGED: u16 = 409;
/// The job should stop.
pub const GONE: u16 = 410;
pub const PRECONDITION_FAILED: u16 = 412;
const OTHER_CAPABILITY: u16 = 422;
const BUSY: u16 = 429;
const UNAVAILABLE: u16 = 503;

#[derive(Clone)]
pub struct Request<'a> {
    subject: String,
    pub headers: Headers,
    payload: &'a [u8],
    pub priority: Priority,
    /// How long the server may delay its answer.
    wait: Duration,
    is_write: bool,
}

impl<'a> Request<'a> {
    pub fn read(verb: Verb, capability: Option<&str>) -> Self {
        Request {
            subject: verb.subject(capability.unwrap_or_default()),
            headers: Headers::new(),
            payload: &[],
            priority: Priority::Normal,
            wait: Duration::ZERO,
            is_write: false,
        }
    }

    pub fn write(verb: Verb, capability: &str) -> Self {
        Request { is_write: true, ..Request::read(verb, Some(capability)) }
    }

    pub fn with(mut self, name: &str, value: &str) -> Result<Self> {
        self.headers.append(name, value)?;
        Ok(self)
    }

    pub fn with_optional(self, name: &str, value: Option<impl ToString>) -> Result<Self> {
        match value {
            Some(value) => self.with(name, &value.to_string()),
            None => Ok(self),
        }
    }

    /// Adds a header that is encoded like an id. `kind` names it in an error.
    pub fn with_name(self, header: &str, kind: &str, text: Option<&str>) -> Result<Self> {
        let name = text.map(|text| Name::new(kind, text)).transpose()?;
        self.with_optional(header, name.map(|name| name.token))
    }

    pub fn payload(self, payload: &'a [u8]) -> Self {
        Request { payload, ..self }
    }

    pub fn to_publish(&self) -> Publish<'_> {
        Publish::new(&self.subject, self.payload).headers(&self.headers).priority(self.priority)
    }

    pub fn waiting(self, wait: Duration) -> Result<Self> {
        self.slow(wait).with(names::WAIT, &names::duration(wait))
    }

    /// For a request that the server may answer only after this time.
    pub fn slow(self, wait: Duration) -> Self {
        Request { wait, ..self }
    }

    /// For a request that needs a capability, but changes nothing.
    pub fn harmless(self) -> Self {
        Request { is_write: false, ..self }
    }

    /// Adds the subject to a refusal, and the remedy if the request could have named a capability.
    fn name_in(&self, error: Error) -> Error {
        let lacks_capability = Verb::of(&self.subject).is_some_and(|(_, capability)| capability.is_empty());
        match error.naming(&self.subject) {
            Error::Refused { code: code @ RefusalCode::NotPermitted, message } if lacks_capability => {
                let advice = "if the user's rights are for one capability, name it, as with --capability";
                Error::Refused { code, message: format!("{message}; {advice}") }
            }
            error => error,
        }
    }
}

impl Tasks {
    /// Repeats a request for up to the request timeout.
    pub(super) async fn ask(&self, request: &Request<'_>) -> Result<Message> {
        self.repeat(request, false).await
    }

    /// Like `ask`, but sending the payload may take any time. It is for callers that would ask again.
    pub(super) async fn ask_patiently(&self, request: &Request<'_>) -> Result<Message> {
        self.repeat(request, true).await
    }

    async fn repeat(&self, request: &Request<'_>, is_patient: bool) -> Result<Message> {
        let deadline = after(Instant::now(), self.client.request_timeout());
        let mut attempt_time = ATTEMPT_TIME;
        let mut delay = Duration::ZERO;
        let mut unanswered = 0;
        let mut may_be_applied = false;
        loop {
            self.client.timeout(deadline - Instant::now(), self.client.connected()).await??;
            let left = deadline - Instant::now();
            let time = request.wait + attempt_time.min(left);
            let grace = if is_patient { names::CENTURY } else { left.saturating_sub(attempt_time) };
            let attempt =
                Box::pin(await_answer(&self.client, request.payload, grace, time, self.ask_once(request)));
            let error = match attempt.await {
                Ok(answer) => return Ok(answer),
                Err(error) => request.name_in(error),
            };
            let refuses_any_attempt = matches!(error, Error::Invalid(_) | Error::Api { code: 400..500, .. });
            if may_be_applied && !refuses_any_attempt && !is_worth_repeating(&error) {
                let reason = format!("one attempt got no answer, and the next failed: {error}");
                return Err(Error::Uncertain(reason));
            } else if !is_worth_repeating(&error) {
                return Err(error);
            }
            if error == Error::NoResponders {
                unanswered += 1;
                if unanswered == NO_RESPONDERS_MAX && !self.was_answered.load(Relaxed) {
                    Box::pin(self.check_account()).await?;
                }
            }
            may_be_applied |= request.is_write && !error.is_unavailable();
            if error == Error::TimedOut {
                attempt_time = attempt_time.saturating_mul(2);
            }
            if error.is_unavailable() {
                delay = delay.max(RETRY_DELAY);
            }
            if Instant::now() + delay >= deadline {
                return Err(if may_be_applied { Error::TimedOut } else { self.explain(error) });
            }
            self.client.sleep(delay).await;
            delay = (delay * 5 / 4).clamp(RETRY_DELAY, RETRY_DELAY_MAX);
        }
    }

    pub(super) fn longest_wait(&self) -> Duration {
        if self.check_streams().is_ok() { WAIT_TIME } else { LEAF_WAIT_TIME }
    }

    /// Like `ask`, without a time limit.
    pub(super) async fn keep_asking(&self, request: &Request<'_>) -> Result<Message> {
        loop {
            match self.ask_patiently(request).await {
                Err(error) => pause_after(&self.client, error).await?,
                answer => return answer,
            }
        }
    }

    async fn ask_once(&self, request: &Request<'_>) -> Result<Message> {
        // The request is tied to this connection, so that no copy of it waits for the next one.
        let connection = self.client.statistics().connects;
        let publish = request.to_publish();
        let pending = self.client.start(|session| session.request_on(connection, publish)).await?;
        let answer = pending.answer().await?.expect("only a reply completes a request");
        self.was_answered.store(true, Relaxed);
        match answer.headers.status() {
            Some((status @ 400.., text)) => Err(refusal(status, text, &answer.payload)),
            _ => Ok(answer),
        }
    }

    /// Whether "no responders" is an outage. A server without streams may or may not be the leaf of a hub.
    fn expects_answers(&self) -> bool {
        self.was_answered.load(Relaxed) || self.check_streams().is_ok()
    }

    /// Fails if requests have no responders because the account has no streams.
    async fn check_account(&self) -> Result<()> {
        if !self.expects_answers() {
            return Err(needs_streams());
        }
        let info = self.client.send_request(Publish::new("$JS.API.INFO", b""), ATTEMPT_TIME).await;
        match info.and_then(|info| parse_body::<IgnoredAny>(&info.payload)) {
            Err(error @ Error::Api { error_code: ACCOUNT_LACKS_STREAMS, .. }) => Err(error),
            _ => Ok(()),
        }
    }

    fn explain(&self, error: Error) -> Error {
        match error {
            Error::NoResponders if self.expects_answers() => {
                unavailable(format!("the leader of stream {} is unreachable", names::STREAM))
            }
            Error::NoResponders => needs_streams(),
            error => error,
        }
    }
}

fn refusal(status: u16, text: &str, body: &[u8]) -> Error {
    let (code, error_code, description) = match parse_body::<IgnoredAny>(body) {
        Err(Error::Api { code, error_code, description }) => (code, error_code, description),
        _ => (status, 0, text.to_owned()),
    };
    match status {
        400 if error_code == 0 => Error::Invalid(description),
        403 => Error::Refused { code: RefusalCode::NotPermitted, message: description },
        LEADER_CHANGED => Error::Uncertain(format!("the leader of stream {} has changed", names::STREAM)),
        OTHER_CAPABILITY => Error::Api { code: 409, error_code: 0, description },
        BUSY | UNAVAILABLE => unavailable(description),
        _ => Error::Api { code, error_code, description },
    }
}

fn unavailable(description: String) -> Error {
    Error::Api { code: UNAVAILABLE, error_code: 0, description }
}

fn is_worth_repeating(error: &Error) -> bool {
    error.is_transient() && !error.is_inbox_refused()
}

/// Whether the user lacks a permission for a request or for its reply.
pub fn is_denied(error: &Error) -> bool {
    matches!(error, Error::Refused { code: RefusalCode::NotPermitted, .. }) || error.is_inbox_refused()
}

/// Waits before a retry, or returns the error if a retry cannot help.
pub async fn pause_after(client: &Client, error: Error) -> Result<()> {
    if !is_worth_repeating(&error) {
        return Err(error);
    }
    client.sleep(RETRY_DELAY).await;
    client.session(|session| session.check_open())
}
