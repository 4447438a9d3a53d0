//! Rate limiting for repeated log messages.

use std::time::Duration;

/// Allows one line per interval for one kind of message.
#[derive(Debug)]
pub struct LogLimiter {
    every: Duration,
    reported: Option<Duration>,
    unreported: u64,
}

impl LogLimiter {
    pub const fn new(every: Duration) -> LogLimiter {
        LogLimiter { every, reported: None, unreported: 0 }
    }

    /// Counts an occurrence. If it should be logged, returns the count since the last line, including this
    /// one.
    pub fn record(&mut self, now: Duration) -> Option<u64> {
        self.unreported += 1;
        if self.reported.is_some_and(|last| now.saturating_sub(last) < self.every) {
            return None;
        }
        self.reported = Some(now);
        Some(std::mem::take(&mut self.unreported))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suppressed_occurrences_are_counted_in_the_next_line() {
        let (mut limiter, start) = (LogLimiter::new(Duration::from_secs(10)), Duration::from_secs(7));
        let reports = [0, 1, 9, 10, 11, 30].map(|second| limiter.record(start + Duration::from_secs(second)));
        assert_eq!(reports, [Some(1), None, None, Some(3), None, Some(2)]);
    }
}
