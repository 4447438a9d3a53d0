//! What a pull asks of a priority group, and the pin that one client may hold.

use crate::base::time::Time;
use crate::config::consumer::{ConsumerConfig, PriorityPolicy};
use crate::context::content::Status;

pub const LOWEST_PRIORITY: i64 = 9;

/// The conditions under which a pull wants messages.
#[derive(Debug, Default)]
pub struct Terms {
    pub group: String,
    pub min_pending: i64,
    pub min_ack_pending: i64,
    pub pin_id: String,
    pub priority: i64,
}

#[derive(Debug)]
pub struct Pin {
    pub id: String,
    pub group: String,
    pub since: Time,
    /// When a pull last named the id.
    pub renewed: u64,
}

impl Terms {
    /// Returns the terms if the consumer has a policy that uses them.
    pub fn checked(self, config: &ConsumerConfig) -> Result<Option<Box<Terms>>, Status> {
        let (policy, has_threshold) =
            (config.priority_policy, self.min_pending != 0 || self.min_ack_pending != 0);
        let fault = match () {
            () if has_threshold && policy != PriorityPolicy::Overflow => "Not a Overflow Priority consumer",
            () if !self.pin_id.is_empty() && policy != PriorityPolicy::PinnedClient => {
                "Not a Pinned Client Priority consumer"
            }
            () if !(0..=LOWEST_PRIORITY).contains(&self.priority) => "Priority must be between 0 and 9",
            () if policy.is_none() => return Ok(None),
            () if self.group.is_empty() => "Priority Group missing",
            () if !config.priority_groups.contains(&self.group) => "Invalid Priority Group",
            () => return Ok(Some(Box::new(self))),
        };
        Err(Status::owned(400, format!("Bad Request - {fault}")))
    }

    pub fn overflows(&self, pending: u64, ack_pending: usize) -> bool {
        self.min_pending <= 0 && self.min_ack_pending <= 0
            || (1..=pending as i64).contains(&self.min_pending)
            || (1..=ack_pending as i64).contains(&self.min_ack_pending)
    }
}
