//! What a queue remembers of the jobs that handlers have handed back unrun, by a pause or by declining.
//!
//! None of this is logged. A new leader offers a declined job to each worker once more, which costs less than
//! a write for every refusal would. Times are monotonic, in nanoseconds.

use std::collections::BTreeMap;

use crate::index::sequences::Sequences;

/// With so many workers that have declined a job, the others are assumed to do so too.
pub(super) const DECLINERS_MAX: usize = 255;
const REFUSAL_BYTES: usize = 128;

#[derive(Debug, Default)]
pub struct Refusal {
    pub first: u64,
    pub last: u64,
    pub is_declined: bool,
    /// The numbers of the members that have declined the job in this round.
    decliners: Vec<u64>,
    /// The rounds in which all members have declined it, and the end of the backoff after the last.
    pub rounds: u32,
    pub rests_until: u64,
    /// That backoff is over, and no round has begun since.
    pub has_rested: bool,
}

#[derive(Debug, Default)]
pub struct Refusals {
    /// By sequence, until an attempt of the job fails or ends it.
    pub jobs: BTreeMap<u64, Refusal>,
    decliner_count: usize,
    /// The declined jobs in their backoff, and those that wait for a busy worker that has not declined them.
    pub resting: Sequences,
    pub awaiting_worker: Sequences,
    /// A worker has joined. The declined jobs from this sequence on have yet to be offered to it.
    pub offer_from: Option<u64>,
}

impl Refusals {
    pub fn bytes(&self) -> usize {
        let sets = self.resting.heap_bytes() + self.awaiting_worker.heap_bytes();
        self.jobs.len() * REFUSAL_BYTES + self.decliner_count * size_of::<u64>() + sets
    }

    pub fn note(&mut self, sequence: u64, now: u64) -> &mut Refusal {
        let refusal = self.jobs.entry(sequence).or_insert(Refusal { first: now, ..Refusal::default() });
        refusal.last = now;
        refusal
    }

    pub fn decliners(&self, sequence: u64) -> &[u64] {
        self.jobs.get(&sequence).map_or(&[], |refusal| &refusal.decliners)
    }

    /// Returns false if the member has declined the job in this round already.
    pub fn add_decliner(&mut self, sequence: u64, member: u64, now: u64) -> bool {
        let refusal = self.note(sequence, now);
        refusal.is_declined = true;
        let is_new = !refusal.decliners.contains(&member) && refusal.decliners.len() < DECLINERS_MAX;
        refusal.decliners.extend(is_new.then_some(member));
        self.decliner_count += usize::from(is_new);
        is_new
    }

    pub fn begin_round(&mut self, sequence: u64) {
        if let Some(refusal) = self.jobs.get_mut(&sequence) {
            self.decliner_count -= std::mem::take(&mut refusal.decliners).len();
        }
    }

    /// Returns whether the job was resting or waiting for a worker.
    pub fn end_wait(&mut self, sequence: u64) -> bool {
        self.resting.remove(sequence) | self.awaiting_worker.remove(sequence)
    }

    pub fn forget(&mut self, sequence: u64) {
        if let Some(refusal) = self.jobs.remove(&sequence) {
            self.decliner_count -= refusal.decliners.len();
            self.end_wait(sequence);
        }
    }
}
