//! Messages in transit, and the options that their headers carry.

pub mod dead_letter_reason;
pub mod mesh_batch;
pub mod mesh_run;
pub mod opaque_headers;
pub mod origin;
pub mod result_address;
pub mod retained;
pub mod source;

use crate::base::ids::{AccountId, ConnectionId, Nanos, PublisherId};
use crate::base::lanes::Lane;
use crate::base::timestamp;
use crate::budget::steps::steps_of_text;
use crate::router::Size;
use crate::router::subjects::SubjectId;
use bytes::Bytes;
use origin::Requester;
use ringbolt_protocol::command::{Flags, Publish};
use ringbolt_protocol::headers::{self, CONFIRMING, DEAD_LETTER, ServerHeaders};
use ringbolt_streams::mqtt_protocol;
use source::Source;
use std::borrow::Cow;

pub const TRACE_DESTINATION: &str = "Nats-Trace-Dest";
/// The trace destination with which servers mark a message that must not be traced further.
pub const TRACE_DISABLED: &[u8] = b"trace disabled";

/// The header block, if any, followed by the body.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Payload<'a> {
    Copied(&'a [u8]),
    Shared(&'a Bytes),
}

impl Payload<'_> {
    #[inline]
    pub fn bytes(&self) -> &[u8] {
        match self {
            Payload::Copied(bytes) => bytes,
            Payload::Shared(bytes) => bytes,
        }
    }
}

/// The headers that the server acts on, parsed once when a message enters a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HeaderOptions<'a> {
    /// Lane, compression and correlation id as given in the headers.
    pub flags: Flags,
    pub correlation_id: u64,
    /// The time at which the message expires.
    pub deadline: Option<Nanos>,
    /// The id for deduplication.
    pub message_id: Option<&'a [u8]>,
    /// The number of replies to gather, or 0.
    pub gather: u32,
    /// The ack group that must confirm the message to its publisher. Empty selects every group.
    pub confirm: Option<&'a [u8]>,
    /// The publisher expects the stream `$MQTT` to store the message.
    pub is_for_mqtt_store: bool,
    /// The message becomes a dead letter if it has no subscriber.
    pub dead_letter_if_unroutable: bool,
    /// A nats-server trace-only message, which is not delivered.
    pub is_trace: bool,
    pub has_trace_header: bool,
    /// The subject that subscribe permissions apply to, if receivers see another one. Streams set this: a
    /// consumer routes by its deliver subject but shows the stored subject.
    pub permission_subject: Option<&'a str>,
    /// Set for a message from a link or an import. It is valid only on the shard that routes the message.
    pub source: Option<&'a Source<'a>>,
    /// Like `source`, this and the next field are valid only on that shard.
    pub requester: Requester<'a>,
    /// The stream that listens to the subject has the message already.
    pub is_stored: bool,
}

impl HeaderOptions<'static> {
    /// The options of a message without headers.
    pub const PLAIN: HeaderOptions<'static> = HeaderOptions {
        flags: Flags(0),
        correlation_id: 0,
        deadline: None,
        message_id: None,
        gather: 0,
        confirm: None,
        is_for_mqtt_store: false,
        dead_letter_if_unroutable: false,
        is_trace: false,
        has_trace_header: false,
        permission_subject: None,
        source: None,
        requester: Requester::ANYONE,
        is_stored: false,
    };
}

impl<'a> HeaderOptions<'a> {
    /// `unix_epoch_nanos` is the Unix time at which the shards' clock started.
    #[cold]
    pub fn read(block: &'a [u8], unix_epoch_nanos: u64) -> HeaderOptions<'a> {
        let parsed = ServerHeaders::read(parsed_prefix(block));
        let deadline = parsed.deadline.and_then(timestamp::parse);
        let only = |word: &[u8]| [&b"true"[..], b"1", b"on"].iter().any(|yes| word.eq_ignore_ascii_case(yes));
        let gather = parsed.gather.and_then(|text| std::str::from_utf8(text).ok()?.parse().ok());
        HeaderOptions {
            flags: parsed.flags,
            correlation_id: parsed.correlation_id,
            deadline: deadline.map(|unix_nanos| Nanos(unix_nanos.saturating_sub(unix_epoch_nanos))),
            message_id: parsed.message_id.filter(|id| !id.is_empty()),
            gather: gather.unwrap_or(0),
            confirm: parsed.expected_stream.and_then(confirming_group),
            is_for_mqtt_store: parsed.expected_stream == Some(mqtt_protocol::STREAM.as_bytes()),
            dead_letter_if_unroutable: parsed.unroutable == Some(DEAD_LETTER),
            has_trace_header: parsed.trace_destination.is_some(),
            is_trace: parsed.trace_destination.is_some_and(|to| !to.is_empty() && to != TRACE_DISABLED)
                && parsed.trace_only.is_some_and(only),
            permission_subject: None,
            source: None,
            requester: Requester::ANYONE,
            is_stored: false,
        }
    }

    /// Whether publishing does more than deliver the message.
    #[inline]
    pub fn need_attention(&self) -> bool {
        self.is_trace || self.dead_letter_if_unroutable || self.deadline.is_some() || self.gather > 0
    }

    /// Whether the deadline has passed.
    #[inline]
    pub fn is_expired(&self, now: Nanos) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= now)
    }
}

/// Whether a publish asks only for a trace, so that the server must not act on it either.
#[inline]
pub fn is_trace_only(publish: &Publish<'_>) -> bool {
    publish.header_bytes > 0
        && HeaderOptions::read(&publish.payload[..publish.header_bytes as usize], 0).is_trace
}

/// The confirming group, from an expected stream of `ringbolt` or `ringbolt.GROUP`.
fn confirming_group(stream: &[u8]) -> Option<&[u8]> {
    match stream.strip_prefix(CONFIRMING)? {
        b"" => Some(b""),
        rest => rest.strip_prefix(b"."),
    }
}

/// A published message, independent of dialect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Publication<'a> {
    pub publisher: PublisherId,
    pub account: AccountId,
    pub flags: Flags,
    pub timestamp_nanos: u64,
    pub correlation_id: u64,
    /// Valid until the next subject is looked up.
    pub subject: SubjectId,
    pub reply: Option<&'a [u8]>,
    /// The reply subject is not valid for native clients.
    pub foreign: bool,
    pub header_options: &'a HeaderOptions<'a>,
    pub header_bytes: u32,
    /// Deliveries that an ack group made before the message moved here.
    pub deliveries: u16,
    pub payload: Payload<'a>,
    /// The shareable buffer that contains a copied payload.
    pub backing: Option<&'a Bytes>,
}

impl<'a> Publication<'a> {
    /// An empty message from the server, as a base for struct updates.
    pub const EMPTY: Publication<'static> = Publication {
        publisher: PublisherId { shard: 0, connection: ConnectionId::NOBODY },
        account: AccountId::GLOBAL,
        flags: Flags(0),
        timestamp_nanos: 0,
        correlation_id: 0,
        subject: SubjectId::NONE,
        reply: None,
        foreign: false,
        header_options: &HeaderOptions::PLAIN,
        header_bytes: 0,
        deliveries: 0,
        payload: Payload::Copied(b""),
        backing: None,
    };

    #[inline]
    pub fn lane(&self) -> Lane {
        Lane::of(self.flags)
    }

    #[inline]
    pub fn source(&self) -> &'a Source<'a> {
        self.header_options.source.unwrap_or(&Source::LOCAL)
    }

    pub fn size(&self, subject: &str) -> Size {
        let text_bytes = subject.len() + self.reply.map_or(0, <[u8]>::len);
        Size {
            bytes: self.payload.bytes().len(),
            text_bytes,
            header_steps: steps_of_header_parsing(self.header_bytes),
        }
    }

    /// The value of [`TRACE_DESTINATION`], unless it is empty.
    #[inline]
    pub fn trace_header(&self) -> Option<&[u8]> {
        let find = || headers::find(parsed_prefix(self.parts().0), TRACE_DESTINATION);
        self.header_options.has_trace_header.then(find)?.filter(|value| !value.is_empty())
    }

    /// The header block and the body.
    pub fn parts(&self) -> (&[u8], &[u8]) {
        self.payload.bytes().split_at(self.header_bytes as usize)
    }
}

/// A message with the server-owned headers removed.
pub struct SanitizedMessage<'a> {
    whole: Cow<'a, [u8]>,
    header_bytes: u32,
}

impl<'a> SanitizedMessage<'a> {
    #[cold]
    pub fn new(whole: &'a [u8], header_bytes: u32) -> SanitizedMessage<'a> {
        let (block, rest) = whole.split_at(header_bytes as usize);
        match headers::without_owned(block) {
            None => SanitizedMessage { whole: Cow::Borrowed(whole), header_bytes },
            Some(mut cleaned) => {
                debug_assert!(cleaned.len() < block.len(), "the header block must shrink");
                let header_bytes = cleaned.len() as u32;
                cleaned.extend_from_slice(rest);
                SanitizedMessage { whole: Cow::Owned(cleaned), header_bytes }
            }
        }
    }

    /// A trusted message keeps such headers, because a server has added them.
    #[inline]
    pub fn unless_trusted(is_trusted: bool, whole: &'a [u8], header_bytes: u32) -> SanitizedMessage<'a> {
        match is_trusted {
            true => SanitizedMessage { whole: Cow::Borrowed(whole), header_bytes },
            false => SanitizedMessage::new(whole, header_bytes),
        }
    }

    pub fn header_options(&self, unix_epoch_nanos: u64) -> HeaderOptions<'_> {
        HeaderOptions::read(&self.whole[..self.header_bytes as usize], unix_epoch_nanos)
    }

    /// The publication with this message as its payload.
    pub fn of<'p>(
        &'p self,
        publication: &Publication<'p>,
        header_options: &'p HeaderOptions<'p>,
    ) -> Publication<'p> {
        let backing = match self.whole {
            Cow::Borrowed(_) => publication.backing,
            Cow::Owned(_) => None,
        };
        let (header_bytes, payload) = (self.header_bytes, Payload::Copied(&self.whole));
        Publication { header_options, header_bytes, payload, backing, ..*publication }
    }
}

const PARSED_HEADER_BYTES_MAX: usize = 64 << 10;

/// The cost of parsing a header block of this size.
#[inline]
pub fn steps_of_header_parsing(header_bytes: u32) -> usize {
    steps_of_text((header_bytes as usize).min(PARSED_HEADER_BYTES_MAX))
}

/// The prefix of a header block that the server parses. A megabyte of short lines would take 2 ms.
#[inline]
pub fn parsed_prefix(block: &[u8]) -> &[u8] {
    if block.len() <= PARSED_HEADER_BYTES_MAX {
        return block;
    }
    let end = block[..PARSED_HEADER_BYTES_MAX].iter().rposition(|&byte| byte == b'\n');
    &block[..end.map_or(0, |end| end + 1)]
}

/// A publication with the text of its subject.
#[derive(Clone, Copy, Debug)]
pub struct Message<'a> {
    pub subject: &'a str,
    pub publication: &'a Publication<'a>,
}

impl Message<'_> {
    /// See [`HeaderOptions::permission_subject`].
    #[inline]
    pub fn permission_subject(&self) -> &str {
        self.publication.header_options.permission_subject.unwrap_or(self.subject)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_lines_in_the_first_64_kib_are_parsed() {
        let (first, id) = ("NATS/1.0\r\nA: \r\n", "Nats-Msg-Id: 1234\r\n");
        for (beyond, expected) in [(0, Some(&b"1234"[..])), (1, None), (4, None)] {
            let long = "x".repeat((64 << 10) + beyond - first.len() - id.len());
            let block = format!("NATS/1.0\r\nA: {long}\r\n{id}B: b\r\n\r\n");
            assert_eq!(HeaderOptions::read(block.as_bytes(), 0).message_id, expected, "{beyond}");
        }
    }

    #[test]
    fn valid_headers_are_parsed_and_invalid_ones_ignored() {
        let block = b"NATS/1.0\r\nRingbolt-Deadline: 2026-11-08T12:00:00Z\r\nNats-Msg-Id: 7\r\n\
            Ringbolt-Gather: 3\r\nNats-Expected-Stream: ringbolt\r\nRingbolt-Unroutable: dead-letter\r\n\r\n";
        let header_options = HeaderOptions::read(block, 1_794_139_199_000_000_000);
        let asked = HeaderOptions {
            deadline: Some(Nanos(1_000_000_000)),
            message_id: Some(b"7"),
            gather: 3,
            confirm: Some(b""),
            dead_letter_if_unroutable: true,
            ..HeaderOptions::PLAIN
        };
        assert_eq!(header_options, asked);
        assert!(
            !header_options.is_expired(Nanos(999_999_999)) && header_options.is_expired(Nanos(1_000_000_000))
        );
        let nonsense = b"NATS/1.0\r\nRingbolt-Deadline: soon\r\nRingbolt-Gather: all\r\n\
            Nats-Expected-Stream: other\r\nRingbolt-Unroutable: no\r\n\r\n";
        assert_eq!(HeaderOptions::read(nonsense, 0), HeaderOptions::PLAIN);
        assert_eq!(HeaderOptions::read(b"\xff", 0), HeaderOptions::PLAIN);
        for (stream, group) in [("ringbolt.jobs", Some("jobs")), ("ringbolt.", Some("")), ("ringbolts", None)]
        {
            let block = format!("NATS/1.0\r\nNats-Expected-Stream: {stream}\r\n\r\n");
            assert_eq!(
                HeaderOptions::read(block.as_bytes(), 0).confirm,
                group.map(str::as_bytes),
                "{stream}"
            );
        }
    }
}
