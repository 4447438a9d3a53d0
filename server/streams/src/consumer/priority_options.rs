//! The priority group options of a pull request, and the pin that one client may hold.

use crate::base::time::Time;
use crate::config::consumer::{ConsumerConfig, PriorityPolicy};
use crate::context::content::Status;

pub const LOWEST_PRIORITY: i64 = 9;

/// The conditions under which a pull request accepts messages.
#[derive(Debug, Default)]
pub struct PriorityOptions {
    pub group: String,
    /// Overflow thresholds for undelivered and for unacknowledged messages. 0 means unset.
    pub min_pending: i64,
    pub min_ack_pending: i64,
    /// Empty unless the client holds or claims the pin.
    pub pin_id: String,
    /// From 0, which is served first, to [`LOWEST_PRIORITY`].
    pub priority: i64,
}

/// Under the pinned client policy, only pull requests with this id receive messages.
#[derive(Debug)]
pub struct Pin {
    pub id: String,
    pub group: String,
    pub since: Time,
    /// The monotonic time at which a pull request last carried the id.
    pub renewed: u64,
}

impl PriorityOptions {
    /// Validates the options. Returns `None` if the consumer has no priority policy.
    pub fn checked(self, config: &ConsumerConfig) -> Result<Option<Box<PriorityOptions>>, Status> {
        let policy = config.priority_policy;
        let has_threshold = self.min_pending != 0 || self.min_ack_pending != 0;
        let reason = if has_threshold && policy != PriorityPolicy::Overflow {
            "Not a Overflow Priority consumer"
        } else if !self.pin_id.is_empty() && policy != PriorityPolicy::PinnedClient {
            "Not a Pinned Client Priority consumer"
        } else if !(0..=LOWEST_PRIORITY).contains(&self.priority) {
            "Priority must be between 0 and 9"
        } else if policy.is_none() {
            return Ok(None);
        } else if self.group.is_empty() {
            "Priority Group missing"
        } else if !config.priority_groups.contains(&self.group) {
            "Invalid Priority Group"
        } else {
            return Ok(Some(Box::new(self)));
        };
        Err(Status::owned(400, format!("Bad Request - {reason}")))
    }

    /// Whether the consumer has reached one of the thresholds, or none is set.
    pub fn overflows(&self, pending: u64, ack_pending: usize) -> bool {
        let has_no_threshold = self.min_pending <= 0 && self.min_ack_pending <= 0;
        has_no_threshold
            || (1..=pending as i64).contains(&self.min_pending)
            || (1..=ack_pending as i64).contains(&self.min_ack_pending)
    }
}
