//! Queues a client's block for the next turn of the streams, with the backpressure of its messages.

use super::Bus;
use super::durable_members::GROUP_ACKS;
use crate::ack_groups::ack_format;
use crate::base::ids::{AccountId, PublisherId, StreamTarget};
use crate::base::reserved::ACKNOWLEDGEMENTS;
use crate::base::task_requests::GET_RECORD;
use crate::event::turn::Turn;
use crate::mesh::{WINDOW_MESSAGE_BYTES, WindowKey};
use crate::message::Payload;
use crate::message::mesh_batch::Record;
use bytes::Bytes;
use ringbolt_streams::{Asker, Block, BlockWriter, block_prefix};

/// Limit on the requests of a block that the engine serves one by one, since a block is not interrupted.
pub const SINGLE_REQUESTS_MAX: u64 = 32;

/// Requests under these prefixes form a block if they have the same subject.
const REPEATED_REQUESTS: [&str; 3] =
    ["$JS.API.CONSUMER.MSG.NEXT.", "$JS.API.DIRECT.GET.", "$JS.API.STREAM.MSG.GET."];

/// What the subjects of a block of requests share with the first: a prefix that ends in a dot, or all of it.
/// `None` for requests that form no blocks.
pub fn request_prefix(subject: &str) -> Option<&str> {
    // The shard itself handles the acks of groups in memory, and finds the cluster of a task's record.
    if subject.starts_with(ack_format::PREFIX) || subject == GET_RECORD {
        return None;
    }
    match block_prefix(subject) {
        Some(bytes) => Some(&subject[..bytes]),
        None => REPEATED_REQUESTS.iter().any(|prefix| subject.starts_with(prefix)).then_some(subject),
    }
}

/// Whether the engine takes a whole block that begins with this request. Other blocks only travel together.
pub fn is_served_together(subject: &str, reply: &str) -> bool {
    if subject.as_bytes().starts_with(ACKNOWLEDGEMENTS) {
        reply.is_empty() && !subject.starts_with(GROUP_ACKS)
    } else {
        block_prefix(subject).is_some()
    }
}

/// Splits a [`Record::Streams`] into the number of its messages and its envelope.
pub fn split_envelope(bytes: &[u8]) -> (usize, &[u8]) {
    let (&count, envelope) = bytes.split_first().expect("a shard wrote the record");
    (count.into(), envelope)
}

/// Decodes a [`Record::Block`].
pub fn read_block(bytes: &[u8]) -> (StreamTarget, Block<'_>) {
    postcard::from_bytes(bytes).expect("a shard wrote the block")
}

/// The bytes that a block counts as in a window, which adds the overhead of one message itself.
pub fn window_bytes(block: &Block<'_>) -> usize {
    block.bytes() + (block.count() - 1) * WINDOW_MESSAGE_BYTES
}

pub fn asker_of(PublisherId { shard, connection }: PublisherId) -> Asker {
    Asker { shard, slot: connection.slot, generation: connection.generation, ..Asker::default() }
}

impl Bus {
    /// The encoded block is shared, so it reaches the stream's shard without another copy.
    pub fn queue_block(
        &mut self,
        target: StreamTarget,
        (publisher, account): (PublisherId, AccountId),
        writer: &BlockWriter,
        turn: &mut Turn<'_>,
    ) {
        let block = writer.block(self.accounts.name(account), asker_of(publisher));
        let mut encoded = Vec::with_capacity(block.encoded_bytes_max());
        postcard::to_io(&(target, block), &mut encoded).expect("writing to a vector cannot fail");
        let bytes = Bytes::from(encoded);
        let record = Record::Block { bytes: Payload::Shared(&bytes) };
        let sinks = &mut self.sinks;
        if sinks.mesh.forward_block(&record, publisher.connection, (block.count(), bytes.len()), turn) {
            sinks.delivery.pause_and_yield(publisher.connection, turn);
        }
        if let StreamTarget::Stream(id) = target
            && sinks.fills_window(WindowKey::Messages(id), window_bytes(&block), publisher)
        {
            sinks.delivery.pause_and_yield(publisher.connection, turn);
        }
    }
}
