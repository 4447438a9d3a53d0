//! Stream traffic between shards.

pub use super::outputs::Output;
use super::outputs::{Outputs, OutputsWriter, Packable};
use crate::base::ids::{AccountId, ConnectionId, PublisherId, ShardId, StreamTarget};
use crate::budget::steps::{BYTES_PER_STEP, steps_of};
use crate::bus::sinks::Sinks;
use crate::event::turn::Turn;
use crate::mesh::WindowKey;
use crate::message::Payload;
use crate::message::mesh_batch::Record;
use crate::metrics::Counter;
use bytes::Bytes;
use postcard::experimental::serialized_size;
use ringbolt_streams::{Asker, Incoming, PubAcks};
use serde::{Deserialize, Serialize};
use std::cell::{RefCell, RefMut};

/// The sender of requests from the admin API and the internal client. The correlation id is their ticket.
pub const ADMINISTRATOR: ConnectionId = ConnectionId { slot: u32::MAX, generation: 2 };

/// The reply subject of the internal client.
pub const INTERNAL_INBOX: &str = "_INBOX.ringbolt";

const BUFFER_BYTES_MAX: usize = 256 << 10;
const SHARED_BYTES_MIN: usize = 2 << 10;
const SHORT_REPLY_BYTES: usize = 2 << 10;
/// Packed output is sent once it has this size.
const PACKED_BYTES_MAX: usize = 16 << 10;
/// Output is collected for this many shards at a time, since a consumer's clients take turns.
const PACKED_SHARDS_MAX: usize = 8;

#[derive(Debug, Serialize, Deserialize)]
pub enum Envelope<'a> {
    /// A client's message, for the shard that owns the stream.
    Incoming(StreamTarget, #[serde(borrow)] Incoming<'a>),
    /// The sender shuts down, and has passed all requests of other shards to its engine.
    Finished,
    /// From one engine to another.
    Note(&'a serde_bytes::Bytes),
    /// To be routed by the requester's shard, which knows the requester's permissions.
    Reply {
        from: ShardId,
        output: Output<'a>,
    },
    /// Already routed: for one member of the address's group, or else for the plain subscriptions.
    Routed {
        from: ShardId,
        output: Output<'a>,
    },
    /// Whether all subscribers of a subject on that shard have full outboxes.
    Congested {
        shard: ShardId,
        account: AccountId,
        subject: &'a str,
        is_full: bool,
    },
    /// A stream has stored the dead letter that had this reply subject.
    DeadLetterStored {
        account: AccountId,
        reply: &'a str,
    },
    /// Follows this many bytes of a window, and is returned when its destination can take more.
    Probe {
        from: ShardId,
        key: WindowKey,
        bytes: usize,
    },
    ProbeReturned {
        key: WindowKey,
        bytes: usize,
    },
    /// Follows the last acknowledgement of the durable group's member with this number.
    MemberClosed(u64),
    /// For the publisher's shard, which formats them.
    PubAcks(#[serde(borrow)] PubAcks<'a>),
    /// Each message stands for an [`Envelope::Reply`] or, without a requester, an [`Envelope::Routed`].
    Outputs {
        from: ShardId,
        #[serde(borrow)]
        outputs: Outputs<'a>,
    },
}

impl Envelope<'_> {
    /// The length of the messages in it.
    fn message_bytes(&self) -> usize {
        match self {
            Envelope::Incoming(_, incoming) => incoming.payload.len(),
            Envelope::Reply { output, .. } | Envelope::Routed { output, .. } => output.message.whole.len(),
            Envelope::Outputs { outputs, .. } => outputs.bytes(),
            _ => 0,
        }
    }
}

/// Serialises envelopes onto mesh links through reused buffers.
#[derive(Debug, Default)]
pub struct EnvelopeWriter {
    buffer: RefCell<Vec<u8>>,
    /// Output that is sent before the next envelope for its shard, or at the end of the event.
    packed: [RefCell<OutputsWriter>; PACKED_SHARDS_MAX],
}

impl EnvelopeWriter {
    /// Sends output to its requester's shard or, if it has no requester, to a shard that routing has chosen.
    /// Returns whether it was queued.
    #[inline]
    pub fn send_output(
        &self,
        shard: ShardId,
        output: &Output<'_>,
        sinks: &mut Sinks,
        turn: &mut Turn<'_>,
    ) -> bool {
        debug_assert!(
            output.to.asker.is_none_or(|asker| asker.shard == shard),
            "expected the requester's shard"
        );
        let (Some(packable), false) = (&Packable::of(output), sinks.mesh.is_overfull(shard)) else {
            let envelope = match output.to.asker {
                Some(_) => Envelope::Reply { from: sinks.own, output: *output },
                None => Envelope::Routed { from: sinks.own, output: *output },
            };
            return self.send(shard, &envelope, sinks, turn);
        };
        let writer = &mut self.packed_for(shard);
        let bytes_max = sinks.delivery.turns.of_batch(sinks.limits.mesh_batch_bytes).min(PACKED_BYTES_MAX);
        if !writer.takes(shard, packable, bytes_max) {
            self.send_packed(writer, sinks, turn);
        }
        writer.push(shard, packable);
        turn.charge(2 + output.message.whole.len() / BYTES_PER_STEP);
        true
    }

    /// Call this at the end of each event.
    pub fn flush(&self, sinks: &mut Sinks, turn: &mut Turn<'_>) {
        for writer in &self.packed {
            self.send_packed(&mut writer.borrow_mut(), sinks, turn);
        }
    }

    /// Returns whether the envelope was queued. An overfull link drops those that are retried or redelivered.
    pub fn send(
        &self,
        shard: ShardId,
        envelope: &Envelope<'_>,
        sinks: &mut Sinks,
        turn: &mut Turn<'_>,
    ) -> bool {
        let fits = match envelope {
            Envelope::Note(_)
            | Envelope::Finished
            | Envelope::MemberClosed(_)
            | Envelope::Congested { .. }
            | Envelope::Probe { .. }
            | Envelope::ProbeReturned { .. } => true,
            Envelope::Incoming(_, incoming) => {
                sinks.mesh.can_pause(publisher_of(incoming.asker)) || sinks.mesh.has_room_for_server(shard)
            }
            // Windows bound the requests, and so their short replies.
            Envelope::PubAcks(_) => true,
            Envelope::Reply { output, .. } if output.message.whole.len() <= SHORT_REPLY_BYTES => true,
            _ => !sinks.mesh.is_overfull(shard),
        };
        if !fits {
            turn.counters.add(Counter::DropsMeshFull, 1);
            return false;
        }
        self.send_packed(&mut self.packed_for(shard), sinks, turn);
        self.write(shard, (1, envelope), sinks, turn);
        true
    }

    #[inline]
    fn packed_for(&self, shard: ShardId) -> RefMut<'_, OutputsWriter> {
        self.packed[usize::from(shard) % PACKED_SHARDS_MAX].borrow_mut()
    }

    #[inline]
    fn send_packed(&self, writer: &mut OutputsWriter, sinks: &mut Sinks, turn: &mut Turn<'_>) {
        if writer.count() > 0 {
            let outputs = writer.outputs();
            let envelope = Envelope::Outputs { from: sinks.own, outputs };
            self.write(outputs.shard, (writer.count(), &envelope), sinks, turn);
            writer.clear();
        }
    }

    /// Queues a record: the number of messages, by which the receiver estimates its work, and their envelope.
    fn write(&self, shard: ShardId, record: (u8, &Envelope<'_>), sinks: &mut Sinks, turn: &mut Turn<'_>) {
        let encode = |bytes: &mut Vec<u8>| {
            postcard::to_io(&record, bytes).expect("writing to a vector cannot fail");
        };
        let buffer = &mut *self.buffer.borrow_mut();
        // A shared record moves to the receiver's own link without a copy.
        let shared = if record.1.message_bytes() >= SHARED_BYTES_MIN {
            let mut bytes = Vec::with_capacity(serialized_size(&record).expect("counting cannot fail"));
            encode(&mut bytes);
            Some(Bytes::from(bytes))
        } else {
            encode(buffer);
            (buffer.len() >= SHARED_BYTES_MIN).then(|| Bytes::copy_from_slice(buffer))
        };
        let bytes = shared.as_ref().map_or(Payload::Copied(buffer), Payload::Shared);
        turn.charge(steps_of(bytes.bytes().len()));
        sinks.mesh.push(shard, &Record::Streams { bytes }, turn);
        buffer.clear();
        buffer.shrink_to(BUFFER_BYTES_MAX);
    }
}

pub fn publisher_of(asker: Asker) -> PublisherId {
    PublisherId {
        shard: asker.shard,
        connection: ConnectionId { slot: asker.slot, generation: asker.generation },
    }
}
