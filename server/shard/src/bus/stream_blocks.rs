//! Queues a client's block for the next turn of the streams, with the backpressure of its messages.

use super::Bus;
use crate::base::ids::{AccountId, PublisherId, StreamTarget};
use crate::event::turn::Turn;
use crate::mesh::{WINDOW_MESSAGE_BYTES, WindowKey};
use crate::message::Payload;
use crate::message::mesh_batch::Record;
use bytes::Bytes;
use ringbolt_streams::{Asker, Block, BlockWriter};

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
