//! Messages to send, received messages, and subscription options.

use crate::error::{Error, Result};
use crate::headers::Headers;
use bytes::Bytes;
use ringbolt_protocol::ack::{AckKind, parse_ack};
use ringbolt_protocol::command::{Compression, Priority};
use ringbolt_protocol::headers;
use ringbolt_protocol::native::control::SlowConsumer;
use std::borrow::Cow;
use std::time::{Duration, SystemTime};

const ACK_PREFIX: &str = "$JS.ACK.";
pub(crate) const IN_MEMORY_ACKS: &str = "$JS.ACK.ringbolt.";
/// The server keeps no more of the reason for a failure.
pub(crate) const REASON_CHARS_MAX: usize = 200;

/// A message to publish, or to send as a request.
#[derive(Clone, Copy, Debug)]
#[must_use]
pub struct Publish<'a> {
    pub(crate) subject: &'a str,
    pub(crate) payload: &'a [u8],
    pub(crate) reply: Option<&'a str>,
    pub(crate) headers: &'a [u8],
    pub(crate) priority: Priority,
    pub(crate) compression: Compression,
    pub(crate) correlation_id: u64,
    pub(crate) timestamp_nanos: u64,
    pub(crate) deadline: Option<SystemTime>,
    pub(crate) is_correlated: bool,
    /// False once the message has something that a batch cannot carry.
    pub(crate) may_batch: bool,
    /// This goes to the ack subject of a job, as its result.
    pub(crate) is_result: bool,
    /// Set for a reply that goes straight to a job's publisher: the ack subject of the job.
    pub(crate) job_ack: Option<&'a str>,
    /// Its loss does not fail a flush or the closing of the client.
    pub(crate) is_best_effort: bool,
}

impl<'a> Publish<'a> {
    #[inline]
    pub fn new(subject: &'a str, payload: &'a [u8]) -> Self {
        Publish {
            subject,
            payload,
            reply: None,
            headers: &[],
            priority: Priority::Normal,
            compression: Compression::None,
            correlation_id: 0,
            timestamp_nanos: 0,
            deadline: None,
            is_correlated: false,
            may_batch: true,
            is_result: false,
            job_ack: None,
            is_best_effort: false,
        }
    }

    /// Sets the reply subject of a publish. Requests choose their own.
    pub fn reply(self, subject: &'a str) -> Self {
        Publish { reply: Some(subject), may_batch: false, ..self }
    }

    pub fn headers(self, headers: &'a Headers) -> Self {
        let headers = headers.as_bytes();
        Publish { headers, may_batch: self.may_batch && headers.is_empty(), ..self }
    }

    pub fn priority(self, priority: Priority) -> Self {
        Publish { priority, ..self }
    }

    /// Declares how the payload is already compressed.
    pub fn compression(self, compression: Compression) -> Self {
        Publish { compression, ..self }
    }

    /// Sets the correlation id of a publish. Requests choose their own.
    pub fn correlation_id(self, correlation_id: u64) -> Self {
        Publish { correlation_id, may_batch: self.may_batch && correlation_id == 0, ..self }
    }

    /// Sets the publisher's time, in nanoseconds since the Unix epoch.
    pub fn timestamp_nanos(self, timestamp_nanos: u64) -> Self {
        Publish { timestamp_nanos, may_batch: self.may_batch && timestamp_nanos == 0, ..self }
    }

    /// Lets the server drop the message if it is still undelivered at this time.
    pub fn deadline(self, deadline: SystemTime) -> Self {
        Publish { deadline: Some(deadline), may_batch: false, ..self }
    }

    /// Matches the reply to this request by correlation id, on a fixed reply subject whose route the server
    /// caches. The responder must copy the id: this library does, but NATS clients do not.
    pub fn correlated(self) -> Self {
        Publish { is_correlated: true, ..self }
    }

    /// The headers to send, including the deadline.
    #[inline]
    pub(crate) fn header_block(&self) -> Result<Cow<'a, [u8]>> {
        let Some(deadline) = self.deadline else { return Ok(Cow::Borrowed(self.headers)) };
        let deadline = jiff::Timestamp::try_from(deadline)
            .map_err(|error| Error::Invalid(format!("invalid deadline: {error}")))?;
        let mut block = Vec::new();
        headers::with(self.headers, &[(headers::DEADLINE, deadline.to_string().as_bytes())], &mut block);
        Ok(Cow::Owned(block))
    }

    pub(crate) fn check_request(&self) -> Result<()> {
        if self.reply.is_some() || self.correlation_id != 0 {
            return Err(Error::Invalid("a request sets its own reply subject and correlation id".into()));
        }
        Ok(())
    }
}

/// A received message that borrows from the receive buffer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MessageRef<'a> {
    pub subscription: u32,
    pub subject: &'a str,
    pub reply: Option<&'a str>,
    /// The block for [`Headers::from_bytes`], or empty.
    pub headers: &'a [u8],
    pub payload: &'a [u8],
    pub priority: Priority,
    pub compression: Compression,
    pub correlation_id: u64,
    pub timestamp_nanos: u64,
}

impl<'a> MessageRef<'a> {
    pub(crate) const EMPTY: MessageRef<'static> = MessageRef {
        subscription: 0,
        subject: "",
        reply: None,
        headers: &[],
        payload: &[],
        priority: Priority::Normal,
        compression: Compression::None,
        correlation_id: 0,
        timestamp_nanos: 0,
    };

    pub fn to_message(&self) -> Message {
        Message {
            subscription: self.subscription,
            subject: self.subject.to_owned(),
            reply: self.reply.map(str::to_owned),
            headers: Headers::from_bytes(self.headers),
            payload: Bytes::copy_from_slice(self.payload),
            priority: self.priority,
            compression: self.compression,
            correlation_id: self.correlation_id,
            timestamp_nanos: self.timestamp_nanos,
        }
    }

    /// The reply to this request, with its priority and correlation id. For a job from an ack group, it is
    /// the result, which also acknowledges the job.
    #[inline]
    pub fn response(&self, payload: &'a [u8]) -> Result<Publish<'a>> {
        let (subject, is_result, job_ack) = match self.reply {
            Some(reply) if !reply.starts_with(ACK_PREFIX) => (Some(reply), false, None),
            // The server would forward only the first result, and only while it has the job.
            reply if self.is_requested_job() => (self.header(headers::REPLY), false, reply),
            reply if self.is_job() => (reply, true, None),
            reply => (reply.and(self.header(headers::REPLY)), false, None),
        };
        let subject = subject.ok_or_else(|| self.invalid("has no reply subject"))?;
        // Response permissions do not cover batches.
        let publish = Publish { may_batch: false, is_result, job_ack, ..Publish::new(subject, payload) };
        Ok(publish.priority(self.priority).correlation_id(self.correlation_id))
    }

    pub fn header(&self, name: &str) -> Option<&'a str> {
        str::from_utf8(headers::find(self.headers, name)?).ok()
    }

    pub fn deadline(&self) -> Option<SystemTime> {
        parse_time(self.header(headers::DEADLINE)?)
    }

    /// How often an ack group or a consumer has delivered this message, including this time. Otherwise 0.
    pub fn deliveries(&self) -> u64 {
        self.ack_tokens().and_then(|mut tokens| tokens.nth(2)?.parse().ok()).unwrap_or(0)
    }

    /// The ack subject's tokens, starting with the stream, the consumer, the deliveries and the sequence.
    pub(crate) fn ack_tokens(&self) -> Option<impl Iterator<Item = &'a str> + use<'a>> {
        let tokens = self.reply?.strip_prefix(ACK_PREFIX)?.split('.');
        // The long form starts with a domain and an account.
        let skipped = if tokens.clone().count() == 7 { 0 } else { 2 };
        Some(tokens.skip(skipped))
    }

    /// Whether the message is a job of an in-memory group whose result belongs on its reply subject.
    #[cold]
    fn is_requested_job(&self) -> bool {
        self.reply.is_some_and(|reply| reply.starts_with(IN_MEMORY_ACKS))
            && self.header(headers::REPLY).is_some()
            && self.header(headers::RESULT).is_none()
    }

    /// Whether the message comes from an ack group of either kind.
    #[cold]
    fn is_job(&self) -> bool {
        self.ack_tokens().is_some_and(|mut tokens| match (tokens.next(), tokens.next()) {
            (Some(stream), Some("members")) if stream.starts_with("GROUP_") => true,
            (stream, _) => stream == Some("ringbolt"),
        })
    }

    pub(crate) fn ack_subject(&self) -> Result<&'a str> {
        let subject = self.reply.filter(|reply| reply.starts_with(ACK_PREFIX));
        subject.ok_or_else(|| self.invalid("is not from a consumer or an ack group"))
    }

    /// The memory that an owned copy takes.
    pub(crate) fn footprint(&self) -> usize {
        let subjects = self.subject.len() + self.reply.map_or(0, str::len);
        size_of::<Message>() + subjects + self.headers.len() + self.payload.len()
    }

    #[cold]
    fn invalid(&self, reason: &str) -> Error {
        Error::Invalid(format!("the message on {:?} {reason}", self.subject))
    }
}

/// Parses an RFC 3339 time.
pub(crate) fn parse_time(text: &str) -> Option<SystemTime> {
    text.parse::<jiff::Timestamp>().ok()?.try_into().ok()
}

/// Formats a time as RFC 3339.
pub(crate) fn format_time(time: SystemTime) -> Result<String> {
    let time =
        jiff::Timestamp::try_from(time).map_err(|error| Error::Invalid(format!("invalid time: {error}")))?;
    Ok(time.to_string())
}

/// A received message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Message {
    pub subscription: u32,
    pub subject: String,
    pub reply: Option<String>,
    pub headers: Headers,
    pub payload: Bytes,
    pub priority: Priority,
    /// How the publisher compressed the payload. This crate does not decompress it.
    pub compression: Compression,
    pub correlation_id: u64,
    pub timestamp_nanos: u64,
}

impl Message {
    pub fn view(&self) -> MessageRef<'_> {
        MessageRef {
            subscription: self.subscription,
            subject: &self.subject,
            reply: self.reply.as_deref(),
            headers: self.headers.as_bytes(),
            payload: &self.payload,
            priority: self.priority,
            compression: self.compression,
            correlation_id: self.correlation_id,
            timestamp_nanos: self.timestamp_nanos,
        }
    }

    pub fn deadline(&self) -> Option<SystemTime> {
        self.view().deadline()
    }

    /// How often an ack group or a consumer has delivered this message, including this time. Otherwise 0.
    pub fn deliveries(&self) -> u64 {
        self.view().deliveries()
    }
}

/// The answer to a message from a consumer or an ack group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ack {
    /// The message is done.
    Ack,
    /// Deliver it again, optionally after a delay.
    Nak(Option<Duration>),
    /// Restart its acknowledgement timer.
    Progress,
    /// Never deliver it again.
    Term,
}

impl Ack {
    pub(crate) fn payload(self) -> Cow<'static, str> {
        match self {
            Ack::Ack => "+ACK".into(),
            Ack::Nak(None) => "-NAK".into(),
            Ack::Nak(Some(delay)) => format!("-NAK {{\"delay\":{}}}", delay.as_nanos()).into(),
            Ack::Progress => "+WPI".into(),
            Ack::Term => "+TERM".into(),
        }
    }
}

pub(crate) fn nak_payload(delay: Option<Duration>, reason: &str) -> String {
    let reason = one_line(reason);
    let plain = format!("-NAK {reason}");
    // A reason such as "5s" must not pass for a delay.
    let is_unambiguous = matches!(parse_ack(plain.as_bytes()), Some((AckKind::Nak(None), _)));
    match delay.map(|delay| u64::try_from(delay.as_nanos()).unwrap_or(u64::MAX)) {
        _ if reason.is_empty() => Ack::Nak(delay).payload().into(),
        Some(delay) => format!("-NAK {}", serde_json::json!({ "delay": delay, "reason": reason })),
        None if is_unambiguous => plain,
        None => format!("-NAK {}", serde_json::json!({ "reason": reason })),
    }
}

pub(crate) fn term_payload(reason: &str) -> String {
    format!("+TERM {}", one_line(reason)).trim_end().to_owned()
}

fn one_line(reason: &str) -> String {
    let letters = reason.trim().chars().take(REASON_CHARS_MAX);
    letters.map(|letter| if letter.is_control() { ' ' } else { letter }).collect()
}

/// A pattern to subscribe to, with its options.
#[derive(Clone, Debug)]
#[must_use]
pub struct Subscribe {
    pub(crate) pattern: String,
    pub(crate) queue_group: Option<String>,
    pub(crate) slow_consumer: SlowConsumer,
}

impl Subscribe {
    pub fn new(pattern: impl Into<String>) -> Self {
        Subscribe { pattern: pattern.into(), queue_group: None, slow_consumer: SlowConsumer::Default }
    }

    /// Joins a queue group. The name may carry options, as in `workers;ack;max=3`.
    pub fn queue_group(self, name: impl Into<String>) -> Self {
        Subscribe { queue_group: Some(name.into()), ..self }
    }

    /// Chooses what the server does when its queue for this client is full.
    pub fn slow_consumer(self, slow_consumer: SlowConsumer) -> Self {
        Subscribe { slow_consumer, ..self }
    }
}

impl<T: AsRef<str>> From<T> for Subscribe {
    fn from(pattern: T) -> Self {
        Subscribe::new(pattern.as_ref())
    }
}
