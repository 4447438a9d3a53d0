//! A message with its position in a stream, from a consumer or a get.

use crate::api::{check_status, parse_reply};
use crate::error::{Error, Result};
use crate::message::{Message, MessageRef, parse_time};
use base64::prelude::{BASE64_STANDARD, Engine};
use ringbolt_protocol::decimal;
use ringbolt_protocol::headers::ServerHeaders;
use serde::Deserialize;
use std::ops::Deref;
use std::time::{Duration, SystemTime};

/// The last three fields are 0 unless a consumer delivered the message.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct StoredMessage {
    pub message: Message,
    pub sequence: u64,
    pub time: SystemTime,
    /// Including this one.
    pub deliveries: u64,
    pub consumer_sequence: u64,
    /// The messages that the consumer has yet to deliver.
    pub pending: u64,
}

impl StoredMessage {
    /// Reads `$JS.ACK.[DOMAIN.ACCOUNT.]STREAM.CONSUMER.DELIVERIES.SEQUENCE.CONSUMER_SEQUENCE.TIME.PENDING`.
    pub fn from_delivery(message: Message) -> Result<StoredMessage> {
        let subject = message.view().ack_subject()?.as_bytes();
        let tokens = subject.split(|&byte| byte == b'.');
        let names = if tokens.clone().count() == 9 { 4 } else { 6 };
        let mut numbers = tokens.skip(names).map(parse_number);
        let mut next = || numbers.next().flatten().ok_or_else(|| malformed("acknowledgement subject"));
        let (deliveries, sequence, consumer_sequence) = (next()?, next()?, next()?);
        let (time, pending) = (SystemTime::UNIX_EPOCH + Duration::from_nanos(next()?), next()?);
        Ok(StoredMessage { deliveries, consumer_sequence, pending, ..Self::new(message, sequence, time) })
    }

    pub(crate) fn from_get(reply: &Message) -> Result<StoredMessage> {
        #[derive(Deserialize)]
        struct Reply {
            message: Fields,
        }
        #[derive(Deserialize)]
        struct Fields {
            subject: String,
            seq: u64,
            time: String,
            hdrs: Option<String>,
            data: Option<String>,
        }
        let Fields { subject, seq, time, hdrs, data } = parse_reply::<Reply>(reply)?.message;
        let decode = |text: Option<String>| {
            BASE64_STANDARD.decode(text.unwrap_or_default()).map_err(|_| malformed("encoding"))
        };
        let (headers, payload) = (&decode(hdrs)?, &decode(data)?);
        let message = MessageRef { subject: &subject, headers, payload, ..MessageRef::EMPTY };
        Ok(Self::new(message.to_message(), seq, parse_time(&time).ok_or_else(|| malformed("time"))?))
    }

    pub(crate) fn from_direct_get(reply: &Message) -> Result<StoredMessage> {
        check_status(reply)?;
        // The server's headers follow the publisher's.
        let header = |name| Some(reply.headers.iter().filter(|(own, _)| *own == name).last()?.1);
        let parse = || {
            let message = Message { subject: header("Nats-Subject")?.into(), ..reply.clone() };
            let sequence = header("Nats-Sequence")?.parse().ok()?;
            Some(Self::new(message, sequence, parse_time(header("Nats-Time-Stamp")?)?))
        };
        parse().ok_or_else(|| malformed("header"))
    }

    fn new(mut message: Message, sequence: u64, time: SystemTime) -> StoredMessage {
        // Streams store the flags as headers.
        let flags = ServerHeaders::read(message.headers.as_bytes()).flags;
        if flags.0 != 0 {
            (message.priority, message.compression) = (flags.priority(), flags.compression());
        }
        StoredMessage { message, sequence, time, deliveries: 0, consumer_sequence: 0, pending: 0 }
    }
}

fn parse_number(digits: &[u8]) -> Option<u64> {
    decimal::parse(digits, 19).or_else(|| str::from_utf8(digits).ok()?.parse().ok())
}

fn malformed(part: &str) -> Error {
    Error::Protocol(format!("a stored message has an invalid {part}"))
}

impl Deref for StoredMessage {
    type Target = Message;

    fn deref(&self) -> &Message {
        &self.message
    }
}
