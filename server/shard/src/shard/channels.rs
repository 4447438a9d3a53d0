//! Dials channels, and passes their frames to the streams engine.

use super::ShardState;
use crate::base::close_reason::CloseReason;
use crate::base::ids::ConnectionId;
use crate::clients::Client;
use crate::cluster::LinkEffect;
use crate::cluster::coordinator::COORDINATOR;
use crate::cluster::notes::Nodes;
use crate::event::turn::{Turn, UNBOUNDED};
use crate::metrics::Counter;
use ringbolt_streams::NodeId;

impl ShardState {
    pub(super) fn change_nodes(&mut self, nodes: &Nodes, turn: &mut Turn<'_>) {
        self.bus.sinks.links.channels.set_addresses(&nodes.addresses);
        if let Some(bridge) = self.streams.as_mut().filter(|_| self.bus.sinks.own == COORDINATOR) {
            let peers: Vec<NodeId> = nodes.addresses.keys().copied().collect();
            bridge.streams.set_peers(&peers, nodes.have_all_routes_answered);
        }
        self.dial_channels(turn);
    }

    pub(super) fn dial_channels(&mut self, turn: &mut Turn<'_>) {
        let links = &mut self.bus.sinks.links;
        turn.charge(links.channels.all.len());
        turn.counters.add(Counter::ClusterFramesDropped, links.channels.expire(turn.now));
        if self.drain.finishing.is_none() {
            for attempt in links.channels.begin_attempts(turn.now) {
                turn.effects.links.push(LinkEffect::Dial(attempt.dial.clone()));
                links.attempts.insert(attempt.dial.ticket, attempt);
            }
        }
    }

    /// Closes the connections that a peer's new one replaces.
    pub(super) fn close_earlier_channels(&mut self, channel: (&str, u32), serial: u64, turn: &mut Turn<'_>) {
        turn.charge(self.bus.sinks.links.connections.len());
        self.for_each_link(|link, bus| {
            let (name, login) = (&*link.connect.name, link.connect.ringbolt_channel);
            if login.is_some_and(|login| (name, login.number) == channel && login.serial < serial) {
                bus.close_now(link.sender.id, CloseReason::Client, turn);
            }
        });
    }

    /// Frames are never deferred: the engine only queues them, and its windows bound their amount.
    #[inline(never)]
    pub(super) fn receive_frames(&mut self, id: ConnectionId, input: &[u8], turn: &mut Turn<'_>) {
        let Some(Client::Link(link)) = self.clients.get_mut(id) else { return };
        let Some(((from, reader), bridge)) = link.frames().zip(self.streams.as_mut()) else { return };
        let mut reader = std::mem::take(reader);
        turn.allow(UNBOUNDED);
        turn.counters.add(Counter::ClusterBytesIn, input.len() as u64);
        let result = bridge.receive_frames((from, &mut reader), input, &self.clients, &mut self.bus, turn);
        let Some(Client::Link(link)) = self.clients.get_mut(id) else { return };
        match (result, link.frames()) {
            (Ok(()), Some((_, own))) => *own = reader,
            (Ok(()), None) => {}
            (Err(error), _) => link.refuse_frame(error, &mut self.bus, turn),
        }
    }
}
