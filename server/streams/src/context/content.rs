//! The meaning of an outgoing message, so that a host need not parse its JSON, headers or reply subject.

use crate::index::messages::Stored;
use ringbolt_protocol::headers::VERSION_LINE;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::borrow::Cow;

/// The kind of an [`Outgoing`](crate::Outgoing) message, with its main fields.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Content<'a> {
    /// A publish acknowledgement. If `duplicate` is set, the stream had already stored the message.
    PubAck { stream: &'a str, sequence: u64, duplicate: bool },
    /// A consumer delivers a stored message.
    Delivery(#[serde(borrow)] DeliveryInfo<'a>),
    /// A stored message, read by a direct get or republished.
    Stored {
        stream: &'a str,
        subject: &'a str,
        sequence: u64,
        unix_nanos: u64,
        /// The offset at which the publisher's headers end and those added by the server begin. 0 if the
        /// publisher sent no headers.
        own_header_bytes: usize,
    },
    /// A message that a durable group has dead-lettered. See [`crate::Streams::confirm_dead_letter`].
    DeadLetter,
    /// The stream or consumer that a request names does not exist.
    NoResponders,
    /// An API response, a status, an advisory or the confirmation of an acknowledgement.
    Response(#[serde(borrow)] Response<'a>),
}

/// The fields of a delivery's `$JS.ACK` reply subject.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct DeliveryInfo<'a> {
    pub stream: &'a str,
    pub consumer: &'a str,
    /// How often the message has been delivered, counting this delivery.
    pub deliveries: u64,
    /// The message's sequence in the stream.
    pub sequence: u64,
    pub consumer_sequence: u64,
    /// The time at which the stream stored the message.
    pub unix_nanos: u64,
    /// Messages that the consumer has yet to deliver.
    pub pending: u64,
}

/// The main fields of a response. Fields that do not apply are zero or empty.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Response<'a> {
    /// The HTTP-style code of an error or a status message. 0 on success.
    pub status: u16,
    /// JetStream's `err_code`.
    pub error: u16,
    pub description: &'a str,
    pub stream: &'a str,
    pub consumer: &'a str,
    /// The last sequence of the stream.
    pub sequence: u64,
    /// Messages that the consumer has yet to deliver.
    pub pending: u64,
}

/// The code and description on the first line of a header block.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Status {
    pub code: u16,
    pub description: Cow<'static, str>,
}

impl Status {
    pub(crate) const CONSUMER_DELETED: Status = Status::new(409, "Consumer Deleted");
    pub(crate) const LEADERSHIP_CHANGE: Status = Status::new(409, "Leadership Change");
    pub const HEARTBEAT: Status = Status::new(100, "Idle Heartbeat");

    pub const fn new(code: u16, description: &'static str) -> Status {
        Status { code, description: Cow::Borrowed(description) }
    }

    pub fn owned(code: u16, description: String) -> Status {
        Status { code, description: description.into() }
    }
}

impl<'a> Content<'a> {
    pub(crate) fn status(status: u16, description: &'a str) -> Content<'a> {
        Content::Response(Response { status, description, ..Response::default() })
    }

    pub(crate) fn stored(message: Stored<'a>, stream: &'a str) -> Content<'a> {
        let Stored { subject, sequence, time: unix_nanos, .. } = message;
        let (headers, _) = message.parts();
        let lines = headers.strip_suffix(b"\r\n");
        let publisher_lines = lines.filter(|&lines| lines.ends_with(b"\r\n") && lines != VERSION_LINE);
        Content::Stored {
            stream,
            subject,
            sequence,
            unix_nanos,
            own_header_bytes: publisher_lines.map_or(0, <[u8]>::len),
        }
    }

    /// Summarises the body of an API response or advisory before it is serialised.
    pub(crate) fn response(body: &'a Value) -> Content<'a> {
        let error = &body["error"];
        let number = |value: &Value| value.as_u64().unwrap_or(0);
        let stream = [&body["stream"], &body["stream_name"], &body["config"]["name"]];
        Content::Response(Response {
            status: number(&error["code"]) as u16,
            error: number(&error["err_code"]) as u16,
            description: error["description"].as_str().unwrap_or_default(),
            stream: stream.into_iter().find_map(Value::as_str).unwrap_or_default(),
            consumer: body["name"].as_str().unwrap_or_default(),
            sequence: number(&body["state"]["last_seq"]),
            pending: number(&body["num_pending"]),
        })
    }
}
