//! The Sparkplug certificates that wait for their stores. Each account has one write under way at most.

use crate::base::ids::{AccountId, ConnectionId};
use std::collections::{BTreeMap, VecDeque};

/// The size of one write, unless a single certificate is larger.
const WRITE_CERTIFICATES_MAX: usize = 64;
const WRITE_BYTES_MAX: usize = 256 << 10;

#[derive(Debug)]
pub struct Certificate {
    pub subject: String,
    /// The message in its stored format.
    pub body: Vec<u8>,
}

impl Certificate {
    /// A write holds a copy.
    fn bytes(&self) -> usize {
        2 * (size_of::<Certificate>() + self.subject.len() + self.body.len())
    }
}

#[derive(Debug, Default)]
struct Queue {
    writing: Vec<Certificate>,
    waiting: VecDeque<Certificate>,
}

#[derive(Debug, Default)]
pub struct Certificates {
    queues: BTreeMap<AccountId, Queue>,
    bytes: usize,
}

impl Certificates {
    /// Stands for the client in the requests to the store.
    pub const CLIENT: ConnectionId = ConnectionId { slot: u32::MAX - 12, ..ConnectionId::NOBODY };

    pub fn push(&mut self, account: AccountId, certificate: Certificate) {
        self.bytes += certificate.bytes();
        self.queues.entry(account).or_default().waiting.push_back(certificate);
    }

    /// Returns the certificates to write, unless there are none or a write is under way.
    pub fn start_write(&mut self, account: AccountId) -> Option<&[Certificate]> {
        let queue = self.queues.get_mut(&account).filter(|queue| queue.writing.is_empty())?;
        let mut bytes = 0;
        while bytes < WRITE_BYTES_MAX
            && queue.writing.len() < WRITE_CERTIFICATES_MAX
            && let Some(certificate) = queue.waiting.pop_front()
        {
            bytes += certificate.body.len();
            queue.writing.push(certificate);
        }
        Some(&queue.writing)
    }

    pub fn finish_write(&mut self, account: AccountId) -> Vec<Certificate> {
        let Some(queue) = self.queues.get_mut(&account) else { return Vec::new() };
        let written = std::mem::take(&mut queue.writing);
        if queue.waiting.is_empty() {
            self.queues.remove(&account);
        }
        self.bytes -= written.iter().map(Certificate::bytes).sum::<usize>();
        written
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }
}
