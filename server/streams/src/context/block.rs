//! Blocks: consecutive messages of one client for one stream, which pass through the server together.

use super::host::{Asker, Incoming};
use super::subject_list::{IdStep, SubjectList, SubjectQueue, encode_length, take_length};
use serde::{Deserialize, Serialize};

/// One or more messages or requests of one client.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Block<'a> {
    pub account: &'a str,
    /// The requester of the first message.
    pub asker: Asker,
    id_step: IdStep,
    /// Each message's subject, then its reply subject.
    #[serde(borrow)]
    subjects: SubjectList<'a>,
    /// The length of each message's header block, then that of its payload.
    #[serde(with = "serde_bytes")]
    lengths: &'a [u8],
    #[serde(with = "serde_bytes")]
    bodies: &'a [u8],
}

impl<'a> Block<'a> {
    /// The number of messages.
    pub fn count(&self) -> usize {
        self.subjects.len() / 2
    }

    /// The total length of the subjects, reply subjects, headers and payloads.
    pub fn bytes(&self) -> usize {
        self.subjects.bytes() + self.bodies.len()
    }

    /// An upper bound of the encoded size.
    pub fn encoded_bytes_max(&self) -> usize {
        self.bytes() + 2 * self.lengths.len() + self.account.len() + 2 * size_of::<Block<'_>>()
    }

    pub fn first(&self) -> Incoming<'a> {
        self.messages().next().expect("a block has a message")
    }

    #[inline]
    pub fn messages(mut self) -> impl Iterator<Item = Incoming<'a>> {
        std::iter::from_fn(move || {
            let asker = self.asker;
            self.asker.correlation_id = self.id_step.after(asker.correlation_id, 1);
            Some(Incoming {
                account: self.account,
                asker,
                subject: self.subjects.pop()?,
                reply: self.subjects.pop()?,
                headers: self.bodies.split_off(..take_length(&mut self.lengths)?)?,
                payload: self.bodies.split_off(..take_length(&mut self.lengths)?)?,
            })
        })
    }
}

/// The reused buffers in which a host collects a [`Block`].
#[derive(Debug, Default)]
pub struct BlockWriter {
    count: usize,
    first_id: u64,
    id_step: IdStep,
    subjects: SubjectQueue,
    lengths: Vec<u8>,
    bodies: Vec<u8>,
}

impl BlockWriter {
    pub fn clear(&mut self) {
        self.count = 0;
        self.subjects.clear();
        self.lengths.clear();
        self.bodies.clear();
    }

    /// Sets the correlation id of the next message. Returns false if that message must begin another block.
    #[inline]
    pub fn correlate(&mut self, id: u64) -> bool {
        if self.count == 0 {
            self.first_id = id;
        }
        self.id_step.continues(self.first_id, self.count, id)
    }

    /// Adds a message. `whole` is a header block of `header_bytes`, followed by the payload.
    #[inline(always)]
    pub fn push(&mut self, subject: &str, reply: &str, header_bytes: usize, whole: &[u8]) {
        self.count += 1;
        self.subjects.push(subject);
        self.subjects.push(reply);
        let lengths = [header_bytes, whole.len() - header_bytes].map(encode_length);
        self.lengths.extend_from_slice(lengths.as_flattened());
        self.bodies.extend_from_slice(whole);
    }

    pub fn block<'a>(&'a self, account: &'a str, asker: Asker) -> Block<'a> {
        debug_assert!(!self.lengths.is_empty(), "a block has a message");
        let asker = Asker { correlation_id: self.first_id, ..asker };
        Block {
            account,
            asker,
            id_step: self.id_step,
            subjects: self.subjects.all(),
            lengths: &self.lengths,
            bodies: &self.bodies,
        }
    }
}
