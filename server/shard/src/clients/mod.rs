//! The input side of connections: parsing, authentication and permissions. The output side is `delivery`.

mod account_limits;
mod admission;
pub mod authentication;
mod authorization;
mod blocks;
mod domain;
mod jobs;
pub mod link;
pub mod mqtt;
pub mod native;
pub mod nats;
mod principal;
mod queue_names;
mod rate_limit;
mod reauthorization;
mod runs;
pub mod sender;
mod task_marks;

use crate::base::close_reason::CloseReason;
use crate::base::ids::ConnectionId;
use crate::bus::Bus;
use crate::event::turn::Turn;
use link::LinkClient;
use mqtt::MqttClient;
use native::NativeClient;
use nats::NatsClient;
use sender::Sender;

#[derive(Debug)]
pub enum Client {
    Native(Box<NativeClient>),
    Nats(Box<NatsClient>),
    Mqtt(Box<MqttClient>),
    /// Another server.
    Link(Box<LinkClient>),
}

impl Client {
    pub fn sender(&self) -> &Sender {
        match self {
            Client::Native(client) => &client.sender,
            Client::Nats(client) => &client.sender,
            Client::Mqtt(client) => &client.sender,
            Client::Link(client) => &client.sender,
        }
    }

    pub fn sender_mut(&mut self) -> &mut Sender {
        match self {
            Client::Native(client) => &mut client.sender,
            Client::Nats(client) => &mut client.sender,
            Client::Mqtt(client) => &mut client.sender,
            Client::Link(client) => &mut client.sender,
        }
    }

    pub fn id(&self) -> ConnectionId {
        self.sender().id
    }

    /// Approximate memory use of an idle connection.
    pub fn own_bytes(&self) -> usize {
        match self {
            Client::Native(client) => client.own_bytes(),
            Client::Nats(client) => client.own_bytes(),
            Client::Mqtt(client) => client.own_bytes(),
            Client::Link(client) => client.own_bytes(),
        }
    }

    pub fn is_link(&self) -> bool {
        matches!(self, Client::Link(_))
    }

    /// Closes gracefully: sends the queued output, then the reason in the client's dialect.
    pub fn close(&mut self, reason: CloseReason, bus: &mut Bus, turn: &mut Turn<'_>) {
        match self {
            Client::Native(client) => client.close(reason, reason.native().1, bus, turn),
            Client::Nats(client) => client.close(reason, reason.nats(), bus, turn),
            Client::Mqtt(client) => client.close(reason, bus, turn),
            Client::Link(client) => client.close(reason, reason.nats(), bus, turn),
        }
    }

    /// Applies the shard's current limits and announces them where the dialect can.
    pub fn change_limits(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        match self {
            Client::Native(client) => client.change_limits(bus.limits()),
            Client::Nats(client) => client.change_limits(bus, turn),
            // It reads the limits for each packet.
            Client::Mqtt(_) => {}
            Client::Link(client) => client.change_limits(bus),
        }
    }

    /// Processes input within the budget. Returns the number of trailing bytes left for a later turn.
    #[inline(never)]
    pub fn receive(&mut self, input: &[u8], bus: &mut Bus, turn: &mut Turn<'_>) -> usize {
        match self {
            Client::Native(client) => client.receive(input, bus, turn),
            Client::Nats(client) => client.receive(input, bus, turn),
            Client::Mqtt(client) => client.receive(input, bus, turn),
            Client::Link(client) => client.receive(input, bus, turn),
        }
    }

    pub fn ping(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        debug_assert!(self.sender().pings_outstanding < u8::MAX, "pings are bounded");
        self.sender_mut().pings_outstanding += 1;
        self.sender_mut().pinged_at = turn.now;
        match self {
            Client::Native(client) => client.ping(bus, turn),
            Client::Nats(client) => client.ping(bus, turn),
            Client::Mqtt(_) => unreachable!("an MQTT server sends no pings"),
            Client::Link(client) => client.ping(bus, turn),
        }
    }

    /// Releases partial input and interned subjects.
    pub fn release_input(&mut self, bus: &mut Bus) {
        let partial = self.sender_mut().take_partial(bus);
        bus.sinks.delivery.pool.give_partial(partial);
        if let Client::Native(client) = self {
            client.unpin_subjects(bus);
        }
    }
}

/// Clients by slot.
#[derive(Debug, Default)]
pub struct Clients {
    slots: Vec<Option<Client>>,
}

impl Clients {
    pub fn insert(&mut self, client: Client) {
        let slot = client.id().slot as usize;
        if self.slots.len() <= slot {
            self.slots.resize_with(slot + 1, || None);
        }
        assert!(self.slots[slot].is_none(), "the slot was reused before its close was reported");
        self.slots[slot] = Some(client);
    }

    pub fn remove(&mut self, id: ConnectionId) -> Option<Client> {
        self.slots.get_mut(id.slot as usize)?.take_if(|client| client.id() == id)
    }

    pub fn get(&self, id: ConnectionId) -> Option<&Client> {
        self.slots.get(id.slot as usize)?.as_ref().filter(|client| client.id() == id)
    }

    #[inline]
    pub fn get_mut(&mut self, id: ConnectionId) -> Option<&mut Client> {
        self.slots.get_mut(id.slot as usize)?.as_mut().filter(|client| client.id() == id)
    }

    /// Connection ids in slot order.
    pub fn ids(&self) -> impl Iterator<Item = ConnectionId> {
        self.iter().map(Client::id)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Client> {
        self.slots.iter().flatten()
    }

    /// The number of slots, including vacant ones.
    pub fn slots(&self) -> usize {
        self.slots.len()
    }

    /// The clients in `slots` slots starting at `first`, wrapping around.
    pub fn around(&self, first: usize, slots: usize) -> impl Iterator<Item = &Client> {
        let (before, after) = self.slots.split_at(first.min(self.slots.len()));
        after.iter().chain(before).take(slots).flatten()
    }

    pub fn iter_from(&self, slot: u32) -> impl Iterator<Item = &Client> {
        self.slots.iter().skip(slot as usize).flatten()
    }

    pub fn iter_mut_from(&mut self, slot: u32) -> impl Iterator<Item = &mut Client> {
        self.slots.iter_mut().skip(slot as usize).flatten()
    }
}
