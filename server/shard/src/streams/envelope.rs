//! Stream traffic between shards.

use crate::base::ids::{AccountId, ConnectionId, PublisherId, ShardId, StreamTarget};
use crate::budget::steps::steps_of;
use crate::bus::sinks::Sinks;
use crate::event::turn::Turn;
use crate::mesh::WindowKey;
use crate::message::Payload;
use crate::message::mesh_batch::Record;
use crate::metrics::Counter;
use bytes::Bytes;
use ringbolt_streams::{Address, Asker, Content, Incoming, Outgoing, PubAcks};
use serde::{Deserialize, Serialize};
use std::cell::RefCell;

/// The sender of requests from the admin API and the internal client. The correlation id is their ticket.
pub const ADMINISTRATOR: ConnectionId = ConnectionId { slot: u32::MAX, generation: 2 };

/// The reply subject of the internal client.
pub const INTERNAL_INBOX: &str = "_INBOX.ringbolt";

const BUFFER_BYTES_MAX: usize = 256 << 10;
const SHARED_BYTES_MIN: usize = 2 << 10;
const SHORT_REPLY_BYTES: usize = 2 << 10;

/// A message that the streams engine sends.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(bound(deserialize = "'de: 'a"))]
pub struct Output<'a> {
    pub to: Address<'a>,
    pub message: Outgoing<'a>,
    pub content: Content<'a>,
}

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
}

/// Serialises envelopes onto mesh links through one reused buffer.
#[derive(Debug, Default)]
pub struct EnvelopeWriter(RefCell<Vec<u8>>);

impl EnvelopeWriter {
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
        let bytes = &mut *self.0.borrow_mut();
        postcard::to_io(envelope, &mut *bytes).expect("writing to a vector cannot fail");
        turn.charge(steps_of(bytes.len()));
        // A shared record moves to the receiver's own link without a copy.
        let shared = (bytes.len() >= SHARED_BYTES_MIN).then(|| Bytes::copy_from_slice(bytes));
        let record =
            Record::Streams { bytes: shared.as_ref().map_or(Payload::Copied(bytes), Payload::Shared) };
        sinks.mesh.push(shard, &record, turn);
        bytes.clear();
        bytes.shrink_to(BUFFER_BYTES_MAX);
        true
    }
}

pub fn publisher_of(asker: Asker) -> PublisherId {
    PublisherId {
        shard: asker.shard,
        connection: ConnectionId { slot: asker.slot, generation: asker.generation },
    }
}
