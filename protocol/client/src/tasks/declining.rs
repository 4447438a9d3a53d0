//! A worker's own backoff for the jobs that it declines. A leader before 0.6.0 has none, and would send such
//! a job straight back, without end.

use super::crew::{Crew, until};
use super::hold::Delivery;
use super::names;
use crate::client::{lock, race};
use std::collections::VecDeque;
use std::time::Duration;

const JOBS_MAX: usize = 1024;
const FIRST_DELAY: Duration = Duration::from_millis(100);
const DELAY_MAX: Duration = Duration::from_secs(5);

/// The id of a task, its generation and its step.
type JobName = (String, u64, u64);

/// The jobs that a worker has declined, oldest first, each with its next delay.
#[derive(Default)]
pub struct Declined(VecDeque<(JobName, Duration)>);

impl Declined {
    /// Remembers a job, and returns for how long to hold it. `is_marked` says that its queue has a backoff.
    fn note(&mut self, job: JobName, is_marked: bool) -> Duration {
        match self.0.iter_mut().rfind(|(own, _)| *own == job) {
            Some(_) if is_marked => Duration::ZERO,
            Some((_, next)) => std::mem::replace(next, (*next * 2).min(DELAY_MAX)),
            None => {
                if self.0.len() == JOBS_MAX {
                    self.0.pop_front();
                }
                self.0.push_back((job, FIRST_DELAY));
                Duration::ZERO
            }
        }
    }
}

impl Delivery {
    /// Waits until this declined job may return to its queue.
    pub async fn await_backoff(&self, crew: &Crew) {
        let (latest, client) = (self.latest(), &crew.tasks.client);
        let ordinal = |header| names::ordinal(&latest, header);
        let job = (self.id.token.clone(), ordinal(names::GENERATION), ordinal(names::STEP));
        let mut delay = lock(&crew.roster).declined.note(job, latest.headers.get(names::DECLINED).is_some());
        // The timeout would use an attempt.
        if let Some(timeout) = names::millis(&latest, names::TIMEOUT) {
            delay = delay.min(timeout.saturating_sub(lock(&self.hold).received.elapsed()) / 2);
        }
        if !delay.is_zero() {
            let stopped = async { drop(until(client, &self.hold, |hold| hold.stop).await) };
            let closing = async { drop(crew.until(|roster| roster.should_end().then_some(())).await) };
            race(client.sleep(delay), race(stopped, closing)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(number: usize) -> JobName {
        (number.to_string(), 1, 1)
    }

    #[test]
    fn delay_doubles_only_while_the_queue_has_no_backoff() {
        let mut declined = Declined::default();
        let delays = Vec::from_iter((0..9).map(|_| declined.note(job(0), false).as_millis()));
        assert_eq!(delays, [0, 100, 200, 400, 800, 1600, 3200, 5000, 5000]);
        assert_eq!(declined.note(job(0), true), Duration::ZERO);
        assert_eq!(declined.note(("0".into(), 1, 2), false), Duration::ZERO);
    }

    #[test]
    fn oldest_job_is_forgotten() {
        let mut declined = Declined::default();
        for number in 0..=JOBS_MAX {
            declined.note(job(number), false);
        }
        assert_eq!(declined.note(job(1), false), FIRST_DELAY);
        assert_eq!(declined.note(job(0), false), Duration::ZERO);
    }
}
