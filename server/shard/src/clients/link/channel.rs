//! The handshake and the heartbeats of a channel.
//!
//! A channel logs in like a route, with `stream_channel` in its `CONNECT`. Frames follow the first `PONG`.

use super::{LinkClient, Outcome, Phase};
use crate::base::close_reason::CloseReason;
use crate::bus::Bus;
use crate::cluster::frame_reader::FrameReader;
use crate::cluster::link::ChannelId;
use crate::cluster::notes::{Note, Order};
use crate::event::turn::Turn;
use bytes::Bytes;
use ringbolt_protocol::nats::encode;
use ringbolt_protocol::nats::link::ChannelLogin;
use ringbolt_streams::NodeId;

const HEARTBEAT_NANOS: u64 = 500_000_000;
/// A silent channel is dialled again after this many heartbeats, because TCP's own retransmissions back off
/// for much longer. The receiver waits longer: its sender replaces the connection in any case.
const SENDER_SILENCE_MAX: u8 = 6;
const RECEIVER_SILENCE_MAX: u8 = 60;

impl LinkClient {
    pub(super) fn dialled_channel(&self) -> Option<ChannelId> {
        self.attempt.as_ref()?.channel
    }

    pub fn is_channel(&self) -> bool {
        self.dialled_channel().is_some() || self.sender.is_route && self.connect.stream_channel.is_some()
    }

    pub(super) fn channel_login(&self, bus: &Bus) -> Option<ChannelLogin> {
        let number = 2 * u32::from(bus.sinks.own) + u32::from(self.dialled_channel()?.is_data);
        Some(ChannelLogin { node: bus.sinks.links.channels.node?.0, number, serial: self.ticket()? })
    }

    /// The `PONG` waits until all shards have closed the channel's earlier connection, which keeps the order.
    pub(super) fn accept_channel(
        &mut self,
        login: ChannelLogin,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Outcome {
        bus.sinks.links.channels.node.ok_or("this server has no clustered streams")?;
        self.enter(Phase::ChannelPing, turn.now);
        let (server_id, ChannelLogin { node, number, serial }) = (self.connect.name.clone(), login);
        let order = Order::ChannelAccepted { server_id, node: NodeId(node), number, serial };
        bus.tell_all_shards(Note::Order(Box::new(order)), turn);
        Ok(())
    }

    pub(super) fn begin_sending(&mut self, id: ChannelId, bus: &mut Bus, turn: &mut Turn<'_>) {
        if self.info.stream_node != Some(id.node.0) {
            // The address stands for several nodes, or the node was wiped.
            return self.close(CloseReason::Client, None, bus, turn);
        }
        self.phase = Phase::Sending;
        let channels = &mut bus.sinks.links.channels;
        channels.all.entry(id).or_default().connection = Some(self.sender.id);
        channels.unflushed.push(id);
        bus.sinks.flush_channels(turn);
    }

    /// The sender and the reader, if the input of this connection is frames.
    #[inline]
    pub fn frames(&mut self) -> Option<(NodeId, &mut FrameReader)> {
        let login = self.connect.stream_channel.as_ref().filter(|_| self.phase == Phase::Receiving)?;
        Some((NodeId(login.node), &mut self.frame_reader))
    }

    pub fn refuse_frame(&mut self, error: String, bus: &mut Bus, turn: &mut Turn<'_>) {
        self.fail(error.into(), bus, turn);
    }

    /// Both ends send heartbeats unasked, so that a backlog in one direction does not look like silence.
    pub(super) fn tick_channel(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        if turn.now.since(self.sender.pinged_at) < HEARTBEAT_NANOS {
            return;
        }
        let (heartbeat, silence_max) = match self.phase {
            Phase::Sending => (&[0; 4][..], SENDER_SILENCE_MAX),
            _ => (encode::OK, RECEIVER_SILENCE_MAX),
        };
        if self.sender.pings_outstanding >= silence_max {
            return bus.close_now(self.sender.id, CloseReason::Stale, turn);
        }
        (self.sender.pinged_at, self.sender.pings_outstanding) =
            (turn.now, self.sender.pings_outstanding + 1);
        bus.sinks.delivery.write_opaque(self.sender.id, Bytes::from_static(heartbeat), turn);
    }
}
