//! Lists of subjects that share one string, so that a subject costs no allocation.

use serde::{Deserialize, Serialize};

const LENGTH_BYTES: usize = size_of::<u32>();

/// Removes a length from the front of `lengths`.
#[inline]
pub(super) fn take_length(lengths: &mut &[u8]) -> Option<usize> {
    let (length, rest) = lengths.split_first_chunk::<LENGTH_BYTES>()?;
    *lengths = rest;
    Some(u32::from_le_bytes(*length) as usize)
}

#[inline]
pub(super) fn encode_length(length: usize) -> [u8; LENGTH_BYTES] {
    (length as u32).to_le_bytes()
}

/// A list of subjects in one string, which decoding validates at once.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct SubjectList<'a> {
    #[serde(with = "serde_bytes")]
    lengths: &'a [u8],
    text: &'a str,
}

impl<'a> SubjectList<'a> {
    /// The number of subjects.
    pub fn len(&self) -> usize {
        self.lengths.len() / LENGTH_BYTES
    }

    /// The total length of the subjects.
    pub fn bytes(&self) -> usize {
        self.text.len()
    }

    #[inline]
    pub fn iter(mut self) -> impl Iterator<Item = &'a str> {
        std::iter::from_fn(move || self.pop())
    }

    #[inline]
    pub(super) fn pop(&mut self) -> Option<&'a str> {
        let (subject, rest) = self.text.split_at(take_length(&mut self.lengths)?);
        self.text = rest;
        Some(subject)
    }
}

/// How the correlation ids of consecutive messages follow from the first. NATS clients have none, and native
/// clients count their requests.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct IdStep(u64);

impl IdStep {
    /// Whether `id` continues `count` ids that begin with `first`. The second id sets the step.
    #[inline]
    pub fn continues(&mut self, first: u64, count: usize, id: u64) -> bool {
        if count == 1 {
            self.0 = id.wrapping_sub(first);
        }
        id == self.after(first, count)
    }

    /// The id that comes `count` messages after `first`.
    #[inline]
    pub fn after(self, first: u64, count: usize) -> u64 {
        first.wrapping_add(self.0.wrapping_mul(count as u64))
    }
}

/// Where the replies to consecutive messages of one client go.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ReplyList<'a> {
    /// Each message's reply subject, which is empty if it needs no reply.
    #[serde(borrow)]
    pub subjects: SubjectList<'a>,
    pub id_step: IdStep,
}

impl ReplyList<'_> {
    /// The total length of the subjects.
    pub fn bytes(&self) -> usize {
        self.subjects.bytes()
    }
}

/// A queue of subjects. Those that were taken keep their memory until the queue is dropped.
#[derive(Debug, Default)]
pub struct SubjectQueue {
    lengths: Vec<u8>,
    text: String,
    /// How many bytes of `lengths` and of `text` were taken.
    taken: [usize; 2],
}

impl SubjectQueue {
    /// An empty queue with capacity for the [`SubjectQueue::size`] of another.
    pub fn with_capacity([lengths, text]: [usize; 2]) -> SubjectQueue {
        SubjectQueue {
            lengths: Vec::with_capacity(lengths),
            text: String::with_capacity(text),
            taken: [0; 2],
        }
    }

    pub fn size(&self) -> [usize; 2] {
        [self.lengths.len(), self.text.len()]
    }

    #[inline]
    pub fn push(&mut self, subject: &str) {
        self.lengths.extend_from_slice(&encode_length(subject.len()));
        self.text.push_str(subject);
    }

    /// Takes the first `count` subjects.
    pub fn take(&mut self, count: usize) -> SubjectList<'_> {
        let [lengths_start, text_start] = self.taken;
        let lengths = &self.lengths[lengths_start..][..count * LENGTH_BYTES];
        let bytes: usize =
            lengths.as_chunks().0.iter().map(|&length| u32::from_le_bytes(length) as usize).sum();
        self.taken = [lengths_start + lengths.len(), text_start + bytes];
        SubjectList { lengths, text: &self.text[text_start..][..bytes] }
    }

    pub(super) fn all(&self) -> SubjectList<'_> {
        let [lengths_start, text_start] = self.taken;
        SubjectList { lengths: &self.lengths[lengths_start..], text: &self.text[text_start..] }
    }

    pub(super) fn clear(&mut self) {
        self.lengths.clear();
        self.text.clear();
        self.taken = [0; 2];
    }
}
