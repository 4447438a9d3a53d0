//! The outcome of an attempt that has no result.

use super::causes::{Cause, Witness};
use super::names;
use crate::error::Result;
use crate::headers::Headers;
use crate::message::{REASON_CHARS_MAX, nak_payload, term_payload};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt::Display;
use std::time::Duration;

/// The server keeps no more of a detail.
const DETAIL_BYTES_MAX: usize = 8192;
const PAUSE_MAX: Duration = Duration::from_secs(86_400);
const OMISSION: &str = "\n[...]\n";
const DOUBT: &str = "Several tasks have failed with this error, so a retry of this task repeats none. \
                     Retry the child by its id, or name it with Failure::caused_by.";
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// Why an attempt has no result. Any error converts to a failure that is retried. Its detail is then the
/// chain of causes, and the stack if `RUST_BACKTRACE` is set.
///
/// A [retry](super::Task::retry) of the task repeats a failed child only if the task's last failure has named
/// it. A failure names the child whose error it was made from, directly or as a source of another error, and
/// those of [`caused_by`](Self::caused_by).
///
/// An error has no id, so the job compares texts: the reason, or one of its sources, must equal a child's
/// error that the handler has received. If several tasks have given it that error, none counts, and the
/// detail says so.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    reason: String,
    is_permanent: bool,
    is_declined: bool,
    delay: Option<Duration>,
    pause: Option<Duration>,
    is_tenant_only: bool,
    detail: String,
    cause: Cause,
}

/// A provider has asked for a pause of this length. It converts to a failure with [`Failure::pause`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RateLimited(pub Duration);

impl RateLimited {
    /// The failure for a limit that the provider applies to this job's tenant alone.
    pub fn tenant_only(self) -> Failure {
        Failure::from(self).pause_tenant(self.0)
    }
}

impl Failure {
    /// The task runs again if it has attempts left. Its error is the first 200 characters of the reason.
    /// A longer reason is also the default detail.
    pub fn retry(reason: impl Display) -> Failure {
        let failure = Failure {
            reason: reason.to_string(),
            is_permanent: false,
            is_declined: false,
            delay: None,
            pause: None,
            is_tenant_only: false,
            detail: String::new(),
            cause: Cause::Sources(Vec::new()),
        };
        failure.with_detail("")
    }

    /// The task fails now.
    pub fn reject(reason: impl Display) -> Failure {
        Failure { is_permanent: true, ..Failure::retry(reason) }
    }

    /// Leaves the job to another worker, such as one with a newer handler. This uses no attempt, and the task
    /// records no error. If every worker declines a job, it waits with a backoff of its own, which
    /// [`after`](Self::after) does not change.
    pub fn decline() -> Failure {
        Failure { is_declined: true, ..Failure::retry("the worker has declined the job") }
    }

    /// Sets the time until the next attempt, in place of the queue's backoff.
    #[must_use]
    pub fn after(self, delay: Duration) -> Failure {
        // The server takes a delay of zero for none.
        Failure { delay: Some(delay.clamp(Duration::from_millis(1), names::CENTURY)), ..self }
    }

    /// Keeps all workers of the capability from starting tasks for this long, at most a day. The job returns
    /// to its queue without using an attempt.
    #[must_use]
    pub fn pause(self, time: Duration) -> Failure {
        let pause = Some(time.min(PAUSE_MAX));
        Failure { pause, is_tenant_only: false, is_permanent: false, is_declined: false, ..self }
    }

    /// Like `pause`, but the tasks of other tenants go on. The tasks without a tenant count as one tenant.
    #[must_use]
    pub fn pause_tenant(self, time: Duration) -> Failure {
        Failure { is_tenant_only: true, ..self.pause(time) }
    }

    /// Adds a longer text to the task's `errors`, such as a stack. One of over 8 KiB loses its middle.
    #[must_use]
    pub fn with_detail(self, detail: impl Display) -> Failure {
        let mut detail = detail.to_string();
        if detail.is_empty() && self.reason.chars().nth(REASON_CHARS_MAX).is_some() {
            detail.clone_from(&self.reason);
        }
        if detail.len() > DETAIL_BYTES_MAX {
            let half = (DETAIL_BYTES_MAX - OMISSION.len()) / 2;
            let middle = detail.floor_char_boundary(half)..detail.ceil_char_boundary(detail.len() - half);
            detail.replace_range(middle, OMISSION);
        }
        Failure { detail, ..self }
    }

    /// Names the children whose failure has ended this attempt, by their ids, in place of any others.
    #[must_use]
    pub fn caused_by(self, children: impl IntoIterator<Item = impl Into<String>>) -> Failure {
        Failure { cause: Cause::Children(children.into_iter().map(Into::into).collect()), ..self }
    }

    pub(super) fn resolve(self, witness: &Witness) -> Failure {
        let (cause, is_in_doubt) = witness.resolve(&self.reason, &self.cause);
        if !is_in_doubt {
            return Failure { cause, ..self };
        }
        let detail = format!("{}\n{DOUBT}", if self.has_detail() { &self.detail } else { &self.reason });
        Failure { cause, ..self }.with_detail(detail)
    }

    pub(super) fn is_declined(&self) -> bool {
        self.is_declined
    }

    /// Rejects the task if this failure reports an error that no retry can cure.
    pub(super) fn final_if_caused_by(self, error: &str) -> Failure {
        let is_caused = self.pause.is_none() && (self.reason.contains(error) || self.detail.contains(error));
        Failure { is_permanent: self.is_permanent || is_caused, ..self }
    }

    pub(super) fn reason(&self) -> &str {
        &self.reason
    }

    /// The code and the text of an agent's error.
    pub(crate) fn of_call(&self) -> (&'static str, String) {
        let text =
            self.reason.chars().take(REASON_CHARS_MAX).map(|one| if one.is_control() { ' ' } else { one });
        (if self.is_permanent { "400" } else { "500" }, text.collect())
    }

    pub(super) fn without_detail(self) -> Failure {
        Failure { detail: String::new(), ..self }
    }

    pub(super) fn has_detail(&self) -> bool {
        !self.detail.is_empty()
    }

    pub(super) fn payload(&self) -> String {
        if self.is_permanent { term_payload(&self.reason) } else { nak_payload(self.delay, &self.reason) }
    }

    pub(super) fn headers(&self) -> Result<Headers> {
        let mut headers = Headers::new();
        if self.has_detail() {
            headers.append(names::ERROR_DETAIL, &utf8_percent_encode(&self.detail, ESCAPED).to_string())?;
        }
        if let Some(children) = self.cause.header() {
            headers.append(names::CAUSE, &children)?;
        }
        if let Some(time) = self.pause {
            headers.append(names::PAUSE, &names::positive_duration(time))?;
        }
        if self.pause.is_some() && self.is_tenant_only {
            headers.append(names::PAUSE_SCOPE, "tenant")?;
        }
        Ok(headers)
    }
}

impl From<RateLimited> for Failure {
    fn from(RateLimited(time): RateLimited) -> Failure {
        Failure::retry("rate limited").pause(time)
    }
}

impl<E: std::error::Error> From<E> for Failure {
    fn from(error: E) -> Failure {
        let mut detail = error.to_string();
        let sources = std::iter::successors(error.source(), |cause| cause.source());
        let sources = Vec::from_iter(sources.map(ToString::to_string));
        for cause in &sources {
            detail += &format!("\nCaused by: {cause}");
        }
        let stack = Backtrace::capture();
        if stack.status() == BacktraceStatus::Captured {
            detail += &format!("\n{stack}");
        }
        Failure { cause: Cause::Sources(sources), ..Failure::retry(error) }.with_detail(detail)
    }
}
