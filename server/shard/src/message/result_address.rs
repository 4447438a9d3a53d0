//! Where the result of a job goes, and who may send it there.
//!
//! The server publishes a result for the job's publisher, so the publisher's permissions apply. Only its own
//! shard knows them. That shard therefore refuses a result subject that the publisher may not write, and marks
//! a message whose reply subject the publisher may not write, which is usual for an inbox.

use crate::base::ids::{AccountId, ConnectionId, PublisherId};
use crate::base::reserved::{self, ACKNOWLEDGEMENTS, DEAD_LETTERS};
use ringbolt_protocol::headers::{self, PUBLISHER, RESULT};
use ringbolt_protocol::subject::{Subject, is_literal};
use std::fmt;

const PRIVATE: &str = "/private";

/// The value of the header [`PUBLISHER`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Origin<'a> {
    pub server_id: &'a str,
    pub client: PublisherId,
    /// Only this client's subscriptions may receive the result.
    pub is_private: bool,
}

impl<'a> Origin<'a> {
    pub fn of(block: &'a [u8]) -> Option<Origin<'a>> {
        Origin::parse(headers::find(block, PUBLISHER)?)
    }

    pub fn parse(text: &'a [u8]) -> Option<Origin<'a>> {
        let text = str::from_utf8(text).ok()?;
        let mut parts = text.strip_suffix(PRIVATE).unwrap_or(text).rsplitn(4, '/');
        let generation = parts.next()?.parse().ok()?;
        let connection = ConnectionId { slot: parts.next()?.parse().ok()?, generation };
        let client = PublisherId { shard: parts.next()?.parse().ok()?, connection };
        Some(Origin { server_id: parts.next()?, client, is_private: text.ends_with(PRIVATE) })
    }
}

impl fmt::Display for Origin<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let PublisherId { shard, connection: ConnectionId { slot, generation } } = self.client;
        let suffix = if self.is_private { PRIVATE } else { "" };
        write!(formatter, "{}/{shard}/{slot}/{generation}{suffix}", self.server_id)
    }
}

#[derive(Clone, Debug)]
pub struct ResultAddress {
    pub account: AccountId,
    pub subject: Box<str>,
    pub correlation_id: u64,
    /// The job named the subject in a header, and so gets an outcome even if no member sends a result.
    pub is_named: bool,
    /// The [`Origin`] that alone may receive the result.
    pub private_to: Option<Box<str>>,
}

impl ResultAddress {
    pub fn bytes(&self) -> usize {
        size_of::<ResultAddress>()
            + self.subject.len()
            + self.private_to.as_ref().map_or(0, |text| text.len())
    }
}

/// Whether a job may name this result subject, whoever publishes it.
pub fn is_result_subject(subject: &[u8]) -> bool {
    Subject::new(subject).is_ok_and(|subject| is_literal(subject.as_str()))
        && !reserved::refuses_reply(subject)
        && !subject.starts_with(b"$JS.")
}

/// The result subject that a job names. A dead letter has had its outcome, and the headers of a message on an
/// ack subject were not checked.
pub fn named_subject<'a>(subject: &str, block: &'a [u8]) -> Option<&'a [u8]> {
    let named = headers::find(block, RESULT).filter(|named| is_result_subject(named))?;
    (!subject.starts_with(DEAD_LETTERS) && !subject.as_bytes().starts_with(ACKNOWLEDGEMENTS)).then_some(named)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_reads_back_and_other_text_is_ignored() {
        let client = PublisherId { shard: 3, connection: ConnectionId { slot: 70, generation: 9 } };
        for is_private in [false, true] {
            let origin = Origin { server_id: "N/A", client, is_private };
            assert_eq!(Origin::parse(origin.to_string().as_bytes()), Some(origin));
        }
        for text in ["", "N/1/2", "N/1/2/x", "N/70000/2/3", "/private"] {
            assert_eq!(Origin::parse(text.as_bytes()), None, "{text}");
        }
    }
}
