//! Priority groups: chooses among waiting pull requests by overflow threshold, priority or pin.
//!
//! Like the pull requests, a pin exists only on the serving node. After a failover the old id is refused.

use super::delivery::{StreamName, StreamView};
use super::priority_options::{LOWEST_PRIORITY, Pin, PriorityOptions};
use super::pull::Pull;
use super::state::Consumer;
use crate::base::time::Time;
use crate::config::consumer::PriorityPolicy;
use crate::context::content::Status;
use crate::context::host::Reach;
use crate::context::turn::Turn;
use serde_json::{Value, json};

impl Pull {
    fn pin_id(&self) -> &str {
        self.options.as_ref().map_or("", |options| &options.pin_id)
    }
}

impl Consumer {
    /// Moves the pull request that gets the next message to the front of the queue. `is_new` is false for a
    /// redelivery.
    #[inline(never)]
    pub(super) fn find_preferred(&mut self, is_new: bool, account: &str, turn: &mut Turn<'_>) -> Reach {
        let pending = self.backlog.count() + u64::from(!is_new);
        let ack_pending = self.progress.pending.len();
        let policy = self.config.priority_policy;
        let pinned = self.pin.as_ref().map_or("", |pin| &pin.id);
        let is_stale = |pull: &Pull| !["", pinned].contains(&pull.pin_id());
        self.pulls.end_if(is_stale, &Status::new(423, "Nats-Wrong-Pin-Id"), account, turn);
        let rank = |pull: &Pull| match (policy, &pull.options) {
            (PriorityPolicy::PinnedClient, _) => (pull.pin_id() == pinned).then_some(0),
            (PriorityPolicy::Overflow, Some(options)) => options.overflows(pending, ack_pending).then_some(0),
            (PriorityPolicy::Prioritized, Some(options)) => Some(options.priority),
            (PriorityPolicy::Prioritized, None) => Some(LOWEST_PRIORITY + 1),
            _ => Some(0),
        };
        self.pulls.find_ranked(rank, account, turn)
    }

    /// Renews the pin if a new pull request carries its id. Returns false if the request carries a different
    /// id.
    pub(super) fn renew_pin(&mut self, pull: &Pull, now: u64) -> bool {
        match &mut self.pin {
            Some(pin) if pin.id == pull.pin_id() => pin.renewed = now,
            Some(_) => return pull.pin_id().is_empty(),
            None => {}
        }
        true
    }

    /// Pins the pull request, unless a pin exists already. Returns the pin's id.
    pub(super) fn pin_to(&mut self, pull: &mut Pull, stream: StreamName<'_>, turn: &mut Turn<'_>) -> String {
        if let Some(pin) = &self.pin {
            return pin.id.clone();
        }
        let options = pull.options.get_or_insert_with(|| {
            let group = self.config.priority_groups.first().cloned().unwrap_or_default();
            Box::new(PriorityOptions { group, ..PriorityOptions::default() })
        });
        options.pin_id = turn.random_name(22);
        let id = options.pin_id.clone();
        let group = options.group.clone();
        let fields = json!({ "account": stream.account, "group": group, "pinned_id": id });
        self.advise("PINNED", "consumer_group_pinned", fields, stream, turn);
        self.pin = Some(Box::new(Pin { id, group, since: Time(turn.clock.unix), renewed: turn.clock.now }));
        options.pin_id.clone()
    }

    pub fn unpin(&mut self, group: &str, reason: &str, origin: &StreamView<'_>, turn: &mut Turn<'_>) {
        self.pin = None;
        let fields = json!({ "account": origin.account, "group": group, "reason": reason });
        self.advise("UNPINNED", "consumer_group_unpinned", fields, origin.stream_name(), turn);
    }

    /// The monotonic time at which the pin expires unless it is renewed.
    pub(super) fn pin_due(&self) -> Option<u64> {
        self.pin.as_ref().map(|pin| pin.renewed.saturating_add(self.config.priority_timeout as u64))
    }

    pub(super) fn expire_pin(&mut self, origin: &StreamView<'_>, turn: &mut Turn<'_>) {
        if self.pin_due().is_some_and(|due| due <= turn.clock.now)
            && let Some(pin) = self.pin.take()
        {
            self.unpin(&pin.group, "timeout", origin, turn);
        }
    }

    pub(super) fn priority_info(&self) -> Value {
        match (self.config.priority_groups.first(), &self.pin) {
            (None, _) => Value::Null,
            (Some(group), None) => json!([{ "group": group, "pinned_ts": Time(0) }]),
            (Some(group), Some(pin)) => {
                json!([{ "group": group, "pinned_client_id": pin.id, "pinned_ts": pin.since }])
            }
        }
    }
}
