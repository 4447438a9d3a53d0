//! Members of a group that take their time for each message, one after the other, and answer then.

use crate::client::Session;
use crate::dialect::Outgoing;
use crate::payload::Random;
use crate::workload::Members;
use ringbolt_protocol::command::Priority;
use std::collections::VecDeque;

/// The messages that a driver's members hold. Work is only a time, so it takes no CPU time.
pub struct Work<'m> {
    members: &'m Members,
    /// By connection.
    jobs: Vec<VecDeque<Job>>,
    /// The connections that have any.
    working: Vec<usize>,
    random: Random,
}

struct Job {
    /// When it is done, and when it was due to be sent.
    done: u64,
    intended: u64,
    lane: Priority,
    /// Where it is acknowledged.
    reply: String,
}

impl Work<'_> {
    pub fn new(members: &Members, connections: usize) -> Work<'_> {
        let jobs = (0..connections).map(|_| VecDeque::new()).collect();
        Work { members, jobs, working: Vec::new(), random: Random::default() }
    }

    /// The selected member begins with a message, once it is done with those before.
    pub fn begin(&mut self, reply: &[u8], lane: Priority, intended: u64, session: &Session) {
        let (jobs, now) = (&mut self.jobs[session.selected()], session.run_time());
        let done =
            jobs.back().map_or(now, |job| job.done.max(now)) + self.members.work.choose(self.random.next());
        jobs.push_back(Job { done, intended, lane, reply: String::from_utf8_lossy(reply).into_owned() });
        if jobs.len() == 1 {
            self.working.push(session.selected());
        }
    }

    /// Answers what is done.
    #[inline]
    pub fn finish(&mut self, epoch_nanos: u64, session: &mut Session) {
        let (Members { nak_share, silent_share, .. }, now) = (self.members, session.run_time());
        self.working.retain(|&connection| {
            let jobs = &mut self.jobs[connection];
            while jobs.front().is_some_and(|job| job.done <= now)
                && let Some(job) = jobs.pop_front()
            {
                let (chance, recorder) =
                    (self.random.next() as f64 / (1u64 << 32) as f64, &mut session.meter.recorder);
                let words: &[u8] = if chance < *nak_share {
                    recorder.members.counts.refused += 1;
                    b"-NAK"
                } else if chance < nak_share + silent_share {
                    recorder.members.counts.unanswered += 1;
                    continue;
                } else {
                    recorder.members.counts.acknowledged += 1;
                    recorder.done(job.lane, job.intended, now);
                    b""
                };
                let head = Outgoing { timestamp_nanos: epoch_nanos + now, ..Outgoing::to(&job.reply) };
                session.select(connection).put(head, words);
            }
            !jobs.is_empty()
        });
    }
}
