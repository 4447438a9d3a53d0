//! Messages that change as they arrive on a link: a mapping replaces the subject, or the reply subject loses
//! the prefix of a gateway.

use super::LinkClient;
use super::messages::Arrival;
use crate::base::ids::AccountId;
use crate::base::reserved;
use crate::budget::steps::steps_of_text;
use crate::bus::Bus;
use crate::cluster::link::{Link, RESERVED_GROUPS};
use crate::event::turn::Turn;
use crate::metrics::Counter;
use crate::monitoring::incidents::quoted;
use ringbolt_protocol::nats::link::{Head, split_delivery_reply, words};

impl LinkClient {
    /// Handles a message whose reply subject had this prefix.
    #[cold]
    #[inline(never)]
    pub(super) fn publish_from_gateway(
        &mut self,
        arrival: Arrival<'_>,
        prefix: &str,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        let Arrival { link, head, .. } = arrival;
        let Some((account, _)) = self.admit(arrival, bus, turn) else { return };
        // A server with gateways drops a prefixed reply that comes over a route.
        if !self.has_gateways {
            let reply = split_delivery_reply(head.reply).map_or(head.reply, |(ack, _)| ack);
            let origin = if link.is_route() { head.origin } else { link.origin.as_bytes() };
            bus.expect_gateway_reply(link, (account, origin), (prefix, reply), turn);
        }
        if !self.publish_mapped(arrival, account, bus, turn) {
            self.publish_rewritten(arrival, account, bus, turn);
        }
    }

    /// Handles an admitted message if a mapping matches it. A route's peer has applied the mappings itself.
    #[cold]
    #[inline(never)]
    pub(super) fn publish_mapped(
        &mut self,
        arrival: Arrival<'_>,
        account: AccountId,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> bool {
        let Arrival { link, head, .. } = arrival;
        if link.is_route() {
            return false;
        }
        bus.with_mapping(account, head.subject, turn, |mapped, bus, turn| {
            let Some(subject) = mapped else { return };
            let is_changed = subject != head.subject;
            if is_changed && !link.is_trusted && !may_map(link, head.subject, subject, turn) {
                turn.counters.add(Counter::DropsLink, 1);
                let line = || {
                    format!(
                        "Publish Violation - Subject {}, mapped to {}",
                        quoted(head.subject),
                        quoted(subject)
                    )
                };
                turn.counters.add(Counter::PermissionViolations, 1);
                return self.complain(line, bus, turn);
            }
            let serves_all_groups =
                is_changed && words(head.queues).all(|name| name.starts_with(RESERVED_GROUPS.as_bytes()));
            let head = &Head { subject, ..*head };
            self.publish_rewritten(Arrival { head, serves_all_groups, ..arrival }, account, bus, turn);
        })
    }

    #[inline(never)]
    fn publish_rewritten(
        &mut self,
        arrival: Arrival<'_>,
        account: AccountId,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        turn.charge(steps_of_text(arrival.head.subject.len()));
        match bus.accounts.namespace(account).subjects.resolve_relaxed(arrival.head.subject) {
            Some(subject) => _ = self.publish(arrival, (account, subject), (b"", b""), bus, turn),
            None => turn.counters.add(Counter::DropsMapping, 1),
        }
    }
}

/// A mapping must not let a leaf node speak as the server, or turn a reply that is exempt from its
/// permissions into another subject.
fn may_map(link: &Link, sent: &[u8], mapped: &[u8], turn: &mut Turn<'_>) -> bool {
    turn.charge(link.incoming.steps());
    !reserved::is_server_only(mapped)
        && str::from_utf8(sent).is_ok_and(|sent| link.incoming.allows_strictly(sent, None))
}
