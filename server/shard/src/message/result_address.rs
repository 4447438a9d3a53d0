//! Where the result of a job goes, and who may send it there.
//!
//! The server publishes a result for the job's publisher, so the publisher's permissions apply. Only its own
//! shard knows them. That shard therefore refuses a result subject that the publisher may not write. For a
//! reply subject, see [`super::origin`].

use crate::base::ids::AccountId;
use crate::base::reserved::{self, ACKNOWLEDGEMENTS, DEAD_LETTERS};
use ringbolt_protocol::headers::{self, PUBLISHER, RESULT};
use ringbolt_protocol::subject::{Subject, is_literal};

/// The lines that remove a result subject and an origin from a header block.
pub const NO_RESULT_HEADERS: [(&str, &[u8]); 2] = [(RESULT, b""), (PUBLISHER, b"")];

#[derive(Clone, Debug)]
pub struct ResultAddress {
    pub account: AccountId,
    pub subject: Box<str>,
    pub correlation_id: u64,
    /// The job named the subject in a header, and so gets an outcome even if no member sends a result.
    pub is_named: bool,
    /// The [origin](super::origin::Origin) that alone may receive the result.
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
        && !subject.starts_with(reserved::LOOP_PREFIX.as_bytes())
}

/// The result subject that a job names. A dead letter has had its outcome, and the headers of a message on an
/// ack subject were not checked.
pub fn named_subject<'a>(subject: &str, block: &'a [u8]) -> Option<&'a [u8]> {
    let named = headers::find(block, RESULT).filter(|named| is_result_subject(named))?;
    (!subject.starts_with(DEAD_LETTERS) && !subject.as_bytes().starts_with(ACKNOWLEDGEMENTS)).then_some(named)
}

/// Whether a header block has a result subject or an origin. They were checked only in the publisher's
/// account, and must not leave it.
pub fn has_result_headers(block: &[u8]) -> bool {
    NO_RESULT_HEADERS.iter().any(|(name, _)| headers::find(block, name).is_some())
}
