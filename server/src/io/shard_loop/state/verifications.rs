//! Credentials that wait for verification. Addresses are served round-robin, so that a flood from one does
//! not delay the others.

use crate::io::platform::{Offload, SUBMITTED_MAX, WorkKind};
use ringbolt_shard::ConnectionId;
use ringbolt_shard::auth::{Verdict, Verification, source};
use std::collections::VecDeque;
use std::net::IpAddr;

type Job = (ConnectionId, Verification);

pub struct Verifications<O> {
    offload: O,
    /// By kind of work.
    queues: [FairQueue; WorkKind::ALL.len()],
    waiting_max: usize,
    /// Connections whose credentials will not be verified. They are closed as throttled.
    throttled: Vec<ConnectionId>,
}

impl<O: Offload> Verifications<O> {
    pub fn new(offload: O, waiting_max: usize) -> Verifications<O> {
        Verifications { offload, queues: Default::default(), waiting_max, throttled: Vec::new() }
    }

    #[inline]
    pub fn has_results(&self) -> bool {
        !self.throttled.is_empty() || self.offload.is_ready()
    }

    #[inline]
    pub fn has_queued(&self) -> bool {
        self.queues.iter().any(|queue| !queue.is_empty())
    }

    pub fn waiting(&self, kind: WorkKind) -> usize {
        self.queues[kind as usize].len() + self.offload.waiting(kind)
    }

    /// Queues a job. Returns whether the queue overflowed, which throttles one connection.
    pub fn push(&mut self, peer: Option<IpAddr>, job: Job) -> bool {
        let dropped = self.queues[WorkKind::of(&job.1) as usize].add(peer, job, self.waiting_max);
        self.throttled.extend(dropped);
        dropped.is_some()
    }

    /// Hands queued jobs to the worker threads while these have capacity.
    pub fn submit(
        &mut self,
        is_blocked: impl Fn(ConnectionId) -> bool,
        mut is_open: impl FnMut(ConnectionId) -> bool,
    ) {
        for (kind, queue) in WorkKind::ALL.into_iter().zip(&mut self.queues) {
            while !queue.is_empty()
                && self.offload.waiting(kind) < SUBMITTED_MAX
                && let Some((id, verification)) =
                    queue.next((kind == WorkKind::PasswordHash).then(|| self.offload.hash_threads()))
            {
                // A blocked or closed connection would only delay the others.
                if is_blocked(id) {
                    self.throttled.push(id);
                } else if is_open(id) {
                    self.offload.submit(id, verification);
                    continue;
                }
                queue.done(id);
            }
        }
    }

    pub fn pop_throttled(&mut self) -> Option<ConnectionId> {
        self.throttled.pop()
    }

    pub fn pop_result(&mut self) -> Option<(ConnectionId, Verdict)> {
        self.offload.outcome().inspect(|&(id, _)| self.queues[WorkKind::PasswordHash as usize].done(id))
    }
}

/// The jobs of one kind.
#[derive(Debug, Default)]
struct FairQueue {
    /// One non-empty queue per source address, in service order.
    queues: VecDeque<(Option<IpAddr>, VecDeque<Job>)>,
    /// Jobs that the workers have, if this kind is limited per address.
    in_progress: Vec<(ConnectionId, Option<IpAddr>)>,
}

impl FairQueue {
    /// If the queue overflows, drops the newest job of the address with the most, and returns its connection.
    fn add(&mut self, peer: Option<IpAddr>, job: Job, waiting_max: usize) -> Option<ConnectionId> {
        let source = peer.map(source);
        match self.queues.iter_mut().find(|(other, _)| *other == source) {
            Some((_, queue)) => queue.push_back(job),
            None => self.queues.push_back((source, VecDeque::from([job]))),
        }
        if self.len() <= waiting_max {
            return None;
        }
        let (longest, (_, queue)) =
            self.queues.iter_mut().enumerate().max_by_key(|(_, (_, queue))| queue.len())?;
        let (dropped, _) = queue.pop_back()?;
        if queue.is_empty() {
            self.queues.remove(longest);
        }
        Some(dropped)
    }

    /// The next job. With `threads`, an address may have only that many in progress; see [`FairQueue::done`].
    fn next(&mut self, threads: Option<usize>) -> Option<Job> {
        let taken = |source| self.in_progress.iter().filter(|(_, of)| *of == source).count();
        let index = self
            .queues
            .iter()
            .position(|(source, _)| threads.is_none_or(|threads| taken(*source) < threads))?;
        let (source, mut queue) = self.queues.remove(index)?;
        let job = queue.pop_front()?;
        if !queue.is_empty() {
            self.queues.push_back((source, queue));
        }
        self.in_progress.extend(threads.map(|_| (job.0, source)));
        Some(job)
    }

    fn done(&mut self, id: ConnectionId) {
        self.in_progress.retain(|(other, _)| *other != id);
    }

    #[inline]
    fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    fn len(&self) -> usize {
        self.queues.iter().map(|(_, queue)| queue.len()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOST: usize = 8;

    fn add(jobs: &mut FairQueue, peer: &str, slot: u32) -> Option<u32> {
        let verification = Verification::Bcrypt { hash: String::new(), secret: String::new() };
        let job = (ConnectionId { slot, generation: 1 }, verification);
        jobs.add(Some(peer.parse().expect("an address")), job, MOST).map(|id| id.slot)
    }

    fn rest(jobs: &mut FairQueue) -> Vec<u32> {
        std::iter::from_fn(|| jobs.next(None)).map(|(id, _)| id.slot).collect()
    }

    #[test]
    fn addresses_are_served_round_robin() {
        let mut jobs = FairQueue::default();
        for (slot, peer) in
            ["10.0.0.1", "10.0.0.1", "::ffff:10.0.0.1", "2001:db8::1", "2001:db8::2", "10.0.0.2"]
                .iter()
                .enumerate()
        {
            assert_eq!(add(&mut jobs, peer, slot as u32), None);
        }
        assert_eq!(rest(&mut jobs), [0, 3, 5, 1, 4, 2]);
    }

    #[test]
    fn overflow_drops_the_newest_job_of_the_busiest_address() {
        let mut jobs = FairQueue::default();
        (0..MOST as u32).for_each(|slot| assert_eq!(add(&mut jobs, "10.0.0.1", slot), None));
        assert_eq!(add(&mut jobs, "10.0.0.1", 8), Some(8));
        assert_eq!(add(&mut jobs, "10.0.0.2", 9), Some(7));
        assert_eq!(jobs.len(), MOST);
        assert_eq!(rest(&mut jobs), [0, 9, 1, 2, 3, 4, 5, 6]);
        for slot in 0..MOST as u32 {
            assert_eq!(add(&mut jobs, &format!("10.0.0.{slot}"), slot), None);
        }
        assert_eq!(add(&mut jobs, "10.0.1.1", 8), Some(8), "a tie drops the newest");
    }
}
