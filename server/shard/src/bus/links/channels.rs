//! Queues the frames of clustered streams, and moves them to the outboxes of their channels.

use crate::budget::steps::steps_of;
use crate::bus::sinks::Sinks;
use crate::cluster::link::ChannelId;
use crate::event::turn::Turn;
use crate::metrics::Counter;
use crate::monitoring::incidents::{Incident, Severity, quoted};
use ringbolt_streams::FRAME_BYTES_MAX;

/// Senders wait at the first size. At the second, a channel drops frames.
const CONGESTED_BYTES: usize = 4 << 20;
const QUEUED_BYTES_MAX: usize = FRAME_BYTES_MAX + 4 * CONGESTED_BYTES;

impl Sinks {
    fn channel_bytes(&self, id: ChannelId) -> usize {
        let Some(channel) = self.links.channels.all.get(&id) else { return 0 };
        let receiver = channel.connection.and_then(|connection| self.delivery.receivers.get(connection));
        channel.bytes + receiver.map_or(0, |receiver| receiver.outbox.held_bytes())
    }

    pub fn is_channel_congested(&self, id: ChannelId) -> bool {
        self.channel_bytes(id) >= CONGESTED_BYTES
    }

    /// [`Sinks::flush_channels`] must follow in the same event.
    pub fn queue_frame(&mut self, id: ChannelId, frame: Vec<u8>, turn: &mut Turn<'_>) {
        turn.charge(steps_of(0));
        if frame.len() > FRAME_BYTES_MAX || self.channel_bytes(id) >= QUEUED_BYTES_MAX {
            return turn.counters.add(Counter::ClusterFramesDropped, 1);
        }
        let channels = &mut self.links.channels;
        let channel = channels.all.entry(id).or_default();
        if channel.bytes == 0 {
            channels.unflushed.push(id);
        }
        channel.push(frame, turn.now);
    }

    pub fn flush_channels(&mut self, turn: &mut Turn<'_>) {
        let channels = &mut self.links.channels;
        while let Some(id) = channels.unflushed.pop() {
            if let Some(channel) = channels.all.get_mut(&id)
                && let Some(connection) = channel.connection.filter(|&id| self.delivery.is_open(id))
            {
                turn.counters.add(Counter::ClusterBytesOut, channel.bytes as u64);
                channel.take().1.for_each(|bytes| self.delivery.write_opaque(connection, bytes.into(), turn));
            }
        }
    }

    pub fn channel_ended(&mut self, id: ChannelId, why: &str, turn: &mut Turn<'_>) {
        if let Some(name) = self.links.channels.ended(id, turn.now) {
            let words = format!(
                "Streams: node {} has a route, but this node cannot connect to its route port: {why}",
                quoted(name.as_bytes())
            );
            turn.effects.incidents.push(Incident { connection: None, severity: Severity::Error, words });
        }
    }
}
