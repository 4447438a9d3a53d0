//! Applies a reload or lame duck mode to all clients, over several turns.

use crate::ack_groups::hand_over::PLACES_AT_ONCE;
use crate::bus::Bus;
use crate::clients::Client;
use crate::event::turn::Turn;

/// The progress of a sweep.
#[derive(Debug, Default)]
pub struct ClientSweep {
    pub next_slot: u32,
    /// The next ack group slot. Groups are swept after the clients.
    pub next_group: usize,
    /// Clients are asked to reconnect elsewhere.
    pub leaving: bool,
    /// Servers have joined or left the cluster.
    pub has_new_urls: bool,
}

impl ClientSweep {
    /// Checks some ack groups for removed accounts. Returns whether they were the last.
    pub fn visit_groups(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        turn.charge(PLACES_AT_ONCE);
        let next = bus.sinks.ack_groups.look_for_removed(self.next_group, &bus.accounts);
        self.next_group = next.unwrap_or(self.next_group);
        next.is_none()
    }

    /// Updates one client. Returns whether it is done.
    pub fn visit_client(&self, client: &mut Client, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        turn.charge(1);
        client.change_account_limits(bus, turn);
        client.change_limits(bus, turn);
        client.sender_mut().change_rates(bus, turn);
        let is_rechecked = client.recheck_permissions(bus, turn);
        if is_rechecked && (self.leaving || self.has_new_urls) {
            match client {
                Client::Nats(client) if self.leaving => client.send_info_again(true, bus, turn),
                Client::Nats(client) => client.announce_urls(bus, turn),
                Client::Native(client) => client.send_notices(bus, turn),
                _ => {}
            }
        }
        is_rechecked
    }
}
