//! The mailboxes in which a shard finds the control records of the others, such as changes of interest.
//!
//! A shard reads its mail before it handles any input, so a subscription holds there from the moment when it
//! is posted. The sender therefore need not wake the shard or wait for it. A sleeper collects hundreds of
//! small records between two ticks, which the few slots of a mesh queue would not hold, so a sender appends
//! to one buffer. Each buffer has a lock that only two shards take, and only to append or to swap it. Finding
//! that there is no mail takes no lock.

use ringbolt_shard::{MeshBatch, ShardId};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Enough for all announcements that a shard may leave unread without being woken.
const BYTES_MAX: usize = 16 << 10;

/// The mailboxes of one shard.
#[derive(Debug)]
#[repr(align(128))]
pub struct Mailboxes {
    /// A bit for each shard whose mailbox has records.
    senders: [AtomicU64; 2],
    /// Some of them must not wait for the shard's next input or tick.
    is_urgent: AtomicBool,
    /// A mailbox that has reached this size takes no further batch.
    bytes_max: usize,
    by_sender: Box<[Mailbox]>,
}

#[derive(Debug, Default)]
struct Mailbox {
    records: Mutex<MeshBatch>,
    is_full: AtomicBool,
}

impl Mailbox {
    fn lock(&self) -> MutexGuard<'_, MeshBatch> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Mailboxes {
    pub fn new(shards: usize, batch_bytes: usize) -> Mailboxes {
        Mailboxes {
            senders: Default::default(),
            is_urgent: AtomicBool::new(false),
            bytes_max: batch_bytes.min(BYTES_MAX),
            by_sender: (0..shards).map(|_| Mailbox::default()).collect(),
        }
    }

    pub fn is_full(&self, from: ShardId) -> bool {
        self.by_sender[usize::from(from)].is_full.load(Ordering::Relaxed)
    }

    /// Appends a batch. Returns whether the owner must be woken.
    pub fn post(&self, from: ShardId, batch: &MeshBatch) -> bool {
        let mailbox = &self.by_sender[usize::from(from)];
        let mut records = mailbox.lock();
        let was_empty = records.is_empty();
        records.append_control(batch);
        let is_full = records.size_bytes() >= self.bytes_max;
        // The sender may have paused clients, and must then be woken by the confirmation.
        records.is_urgent |= is_full;
        mailbox.is_full.store(is_full, Ordering::Relaxed);
        drop(records);
        if was_empty {
            self.senders[usize::from(from / 64)].fetch_or(1 << (from % 64), Ordering::SeqCst);
        }
        let is_urgent = batch.is_urgent || is_full;
        if is_urgent {
            self.is_urgent.swap(true, Ordering::Release);
        }
        is_urgent
    }

    #[inline]
    pub fn has_mail(&self) -> bool {
        self.senders[0].load(Ordering::Acquire) | self.senders[1].load(Ordering::Acquire) != 0
    }

    #[inline]
    pub fn is_urgent(&self) -> bool {
        self.is_urgent.load(Ordering::Relaxed)
    }

    /// A bit for each shard that has posted. The owner must [take](Mailboxes::take) the mail of all of them.
    pub fn take_senders(&self) -> u128 {
        self.is_urgent.swap(false, Ordering::Acquire);
        let [low, high] = self.senders.each_ref().map(|bits| bits.swap(0, Ordering::SeqCst));
        u128::from(high) << 64 | u128::from(low)
    }

    pub fn take(&self, from: ShardId) -> MeshBatch {
        let mailbox = &self.by_sender[usize::from(from)];
        let mut records = mailbox.lock();
        mailbox.is_full.store(false, Ordering::Relaxed);
        std::mem::take(&mut records)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringbolt_shard::internal::mesh::{Read, Record};

    /// A counter stands for the `PONG` after which a publisher's input arrives.
    #[test]
    fn a_reader_finds_all_that_was_posted_before_its_input_in_order() {
        const RECORDS: u64 = 20_000;
        const FROM: ShardId = 70;
        let (mailboxes, confirmed) = (Mailboxes::new(128, 4096), AtomicU64::new(0));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for sequence in 1..=RECORDS {
                    while mailboxes.is_full(FROM) {
                        std::thread::yield_now();
                    }
                    let mut batch = MeshBatch::default();
                    batch.push(&Record::InterestInForce { sequence });
                    mailboxes.post(FROM, &batch);
                    confirmed.store(sequence, Ordering::Release);
                }
            });
            let mut read = 0;
            while read < RECORDS {
                let input = confirmed.load(Ordering::Acquire);
                if mailboxes.has_mail() {
                    assert_eq!(mailboxes.take_senders(), 1 << FROM);
                    for record in mailboxes.take(FROM).records() {
                        read += 1;
                        assert_eq!(record, Read::Control(Record::InterestInForce { sequence: read }));
                    }
                }
                assert!(read >= input, "{read} of {input}");
                std::thread::yield_now();
            }
        });
    }
}
