//! `--production`: traffic that depends on the accounts, the export and the mapping of one `nats.conf`.
//! A server that ignored any of them would lose messages, and so fail the run.

use crate::transport::Credentials;
use ringbolt_protocol::nats::client::encode;
use std::sync::Arc;

/// The first token of the subjects in `workloads/production.conf`.
pub const PREFIX: &str = "rb";

/// How a subject's messages reach their subscriber.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Path {
    Direct,
    Mapped,
    /// To a subscriber in the other account.
    Exported,
}

/// Subjects take these in turn. If the number of subscribers is a multiple, each subscriber has one path.
pub const PATHS: [Path; 4] = [Path::Direct, Path::Mapped, Path::Direct, Path::Exported];

impl Path {
    pub fn of(subject: u32) -> Path {
        PATHS[subject as usize % PATHS.len()]
    }

    /// The last token of the subject that is published to.
    pub fn published_token(self) -> &'static str {
        if self == Path::Mapped { "legacy" } else { self.delivered_token() }
    }

    /// The last token of the subject that is subscribed to.
    pub fn delivered_token(self) -> &'static str {
        match self {
            Path::Direct => "m",
            Path::Mapped => "current",
            Path::Exported => "shared",
        }
    }

    /// The login of a subscriber. Publishers use that of [`Path::Direct`].
    pub fn credentials(self) -> Arc<Credentials> {
        let user = if self == Path::Exported { "partner" } else { "agent" }.to_owned();
        Arc::new(Credentials { user, password: "benchmark".to_owned(), ..Credentials::default() })
    }
}

/// The head of a NATS message with a sampled W3C trace context, whose ids follow from `random`.
pub fn publish_head(subject: &str, random: u64, payload_bytes: usize, out: &mut Vec<u8>) {
    let id: [u8; 16] =
        std::array::from_fn(|digit| b"0123456789abcdef"[(random >> (4 * digit)) as usize % 16]);
    let headers = [b"NATS/1.0\r\ntraceparent: 00-".as_slice(), &id, &id, b"-", &id, b"-01\r\n\r\n"].concat();
    encode::publish_head_unchecked(out, subject.as_bytes(), None, &headers, payload_bytes);
}
