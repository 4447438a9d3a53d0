//! The pause that a handler requests when its provider refuses more work. It takes effect at once, and then
//! becomes the pause of the queue's consumer, which is logged.

use ringbolt_protocol::headers;

use super::state::Consumer;
use super::task_jobs::RequestedPause;
use crate::base::group_protocol::PAUSE;
use crate::base::time::{Clock, DAY, MILLISECOND, SECOND, parse_duration};

/// A pause costs no attempt, so without a minimum a job could come back without end or delay.
const PAUSE_NANOS_MIN: u64 = 100 * MILLISECOND;
pub(super) const INVALID_PAUSE: &str = "the header Task-Pause must be a duration up to 24h";

impl Consumer {
    /// Handles the headers of a `-NAK`. Returns whether their pause is valid, if they have one.
    pub(super) fn request_pause(&mut self, block: &[u8], unix: u64) -> Option<bool> {
        let remaining = self.pause_remaining(unix);
        let tasks = self.tasks_mut()?;
        let text = str::from_utf8(headers::find(block, PAUSE)?).unwrap_or_default();
        let pause =
            parse_duration(text).filter(|&pause| pause <= DAY).map(|pause| pause.max(PAUSE_NANOS_MIN));
        if let Some(pause) = pause.filter(|&pause| pause > remaining) {
            let log_at = tasks.pause.map_or(0, |earlier| earlier.log_at);
            tasks.pause = Some(RequestedPause { until: unix + pause, log_at });
        }
        Some(pause.is_some())
    }

    /// The nanoseconds for which the consumer stays paused.
    pub fn pause_remaining(&self, unix: u64) -> u64 {
        let requested = self.tasks().and_then(|tasks| tasks.pause).map_or(0, |pause| pause.until);
        self.config.pause_remaining(unix).max(requested.saturating_sub(unix))
    }

    /// Whether to try now to log the requested pause.
    pub fn should_log_pause(&mut self, clock: Clock) -> bool {
        let Some(tasks) = self.tasks_mut() else { return false };
        tasks.pause.take_if(|pause| pause.until <= clock.unix);
        let Some(pause) = tasks.pause.as_mut().filter(|pause| pause.log_at <= clock.now) else {
            return false;
        };
        pause.log_at = clock.now + SECOND;
        true
    }

    /// Call this when the configuration gets another pause. Ending that also ends a requested one.
    pub(super) fn on_pause_configured(&mut self, until: Option<u64>) {
        if let Some(tasks) = self.tasks_mut() {
            let longer = tasks.pause.filter(|pause| until.is_some_and(|until| until < pause.until));
            tasks.pause = longer.map(|pause| RequestedPause { log_at: 0, ..pause });
        }
    }
}
