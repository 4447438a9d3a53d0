//! Permission errors for NATS clients.

use super::NatsClient;
use crate::bus::Bus;
use crate::event::turn::Turn;
use crate::monitoring::incidents;
use ringbolt_protocol::nats::encode::quoted;

impl NatsClient {
    /// This is the only publish error after which client libraries stay connected.
    pub(super) fn send_publish_violation(&mut self, subject: &[u8], bus: &mut Bus, turn: &mut Turn<'_>) {
        self.error(&format!("Permissions Violation for Publish to {}", quoted(subject)), bus, turn);
    }

    #[cold]
    pub(super) fn refuse_long_pattern(
        &mut self,
        pattern: &[u8],
        sid: &[u8],
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        let log_line = || {
            let (pattern, sid) = (incidents::quoted(pattern), incidents::bare(sid));
            format!("Subscription Violation Too Many Tokens - Subject {pattern}, SID {sid}")
        };
        self.report(log_line, bus, turn);
        let pattern = quoted(pattern);
        self.error(
            &format!("Permissions Violation for Subscription to {pattern}, too many tokens"),
            bus,
            turn,
        );
    }

    /// `is_taken` means that an existing subscription is revoked.
    pub fn refuse_subscription_to(
        &mut self,
        pattern: &[u8],
        group: Option<&[u8]>,
        (sid, is_taken): (&[u8], bool),
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        self.sender.deny_subscription(pattern, group, sid, bus, turn);
        let mut message = format!("Permissions Violation for Subscription to {}", quoted(pattern));
        if let Some(group) = group {
            message += &format!(" using queue {}", quoted(group));
        }
        if is_taken {
            message += &format!(" (sid {})", quoted(sid));
        }
        self.error(&message, bus, turn);
    }
}
