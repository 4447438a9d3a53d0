//! A worker's own backoff for the jobs that it declines. A leader before 0.6.0 has none, and would send such
//! a job straight back, without end.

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
    pub fn note(&mut self, job: JobName, is_marked: bool) -> Duration {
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
