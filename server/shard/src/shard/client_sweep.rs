//! What is new for every client reaches one after the other.

use crate::ack_groups::hand_over::PLACES_AT_ONCE;
use crate::bus::Bus;
use crate::clients::Client;
use crate::event::turn::Turn;

/// Something new for every client, and how far it has come.
#[derive(Debug, Default)]
pub struct ClientSweep {
    pub next_slot: u32,
    /// Groups that acknowledge are looked at after the clients, from this place on.
    pub next_group: usize,
    /// They are told to go elsewhere.
    pub leaving: bool,
}

impl ClientSweep {
    /// Some groups lose what they keep, if their accounts went. Returns whether those were the last ones.
    pub fn reach_groups(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        turn.charge(PLACES_AT_ONCE);
        let next = bus.outlets.work.look_for_removed(self.next_group, &bus.accounts);
        self.next_group = next.unwrap_or(self.next_group);
        next.is_none()
    }

    /// Returns whether a client has heard all of it.
    pub fn reach(&self, client: &mut Client, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        turn.charge(1);
        client.change_limits(bus, turn);
        client.sender_mut().change_rates(bus, turn);
        let is_judged = client.judge(bus, turn);
        if is_judged
            && self.leaving
            && let Client::Nats(client) = client
        {
            client.send_info_again(true, bus, turn);
        }
        is_judged
    }
}
