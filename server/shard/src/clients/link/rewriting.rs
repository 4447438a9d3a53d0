//! Messages whose subject changes as they arrive on a link.

use super::LinkClient;
use super::messages::{Arrival, Sender};
use crate::base::ids::AccountId;
use crate::base::reserved;
use crate::budget::steps::steps_of_text;
use crate::bus::Bus;
use crate::bus::mappings::Mappable;
use crate::cluster::link::{Link, OFFERED_GROUPS, RESERVED_GROUPS};
use crate::event::turn::Turn;
use crate::metrics::Counter;
use crate::monitoring::incidents::quoted;
use ringbolt_protocol::nats::link::{Head, words};

impl LinkClient {
    /// Handles an admitted message if a mapping matches it. Only a leaf link's peer has other mappings.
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
        if !link.is_leaf() || head.subject.starts_with(reserved::MQTT_PEERS.as_bytes()) {
            return false;
        }
        let message =
            Mappable { subject: head.subject, header_bytes: head.header_bytes, payload: arrival.payload };
        bus.with_mapping(account, message, turn, |mapped, bus, turn| {
            let Some(mapped @ Mappable { subject, header_bytes, payload }) = mapped else { return };
            let backing = arrival.backing.filter(|_| mapped.has_payload(arrival.payload));
            let is_changed = subject != head.subject;
            if is_changed
                && !link.is_trusted
                && (!may_map(link, head.subject, subject, turn)
                    || self.lacks_privilege(subject, &payload[..header_bytes], turn))
            {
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
            let is_no_choice = |name: &[u8]| {
                name.starts_with(RESERVED_GROUPS.as_bytes()) && name != OFFERED_GROUPS.as_bytes()
            };
            let serves_all_groups = is_changed && words(head.queues).all(is_no_choice);
            let (head, sender) = (
                &Head { subject, header_bytes, ..*head },
                if serves_all_groups { Sender::WithoutChoice } else { Sender::Peer },
            );
            self.publish_rewritten(Arrival { head, payload, backing, sender, ..arrival }, account, bus, turn);
        })
    }

    #[inline(never)]
    pub(super) fn publish_rewritten(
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
