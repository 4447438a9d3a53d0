//! The entry points for blocks. A block is admitted and counted once. Where that is not possible, its
//! messages are handled singly.

use super::client_input::{MESSAGE_OVERHEAD_BYTES, no_responders, pass_to_stream};
use super::entry_points::{INTAKE_STEPS, Streams};
use super::state::Engine;
use crate::api::subjects::{self, RequestKind, Target};
use crate::base::time::Clock;
use crate::context::block::Block;
use crate::context::host::{Host, StreamId};
use crate::context::input::Input;
use crate::context::turn::Turn;

/// The work budget for each message of a block.
const MESSAGE_STEPS: i64 = 16;

fn steps_for(block: &Block<'_>) -> i64 {
    INTAKE_STEPS + MESSAGE_STEPS * block.count() as i64
}

impl Streams {
    /// Handles messages to one stream, with the same results as [`Streams::publish`] for each.
    #[doc(hidden)]
    pub fn publish_block(
        &mut self,
        id: StreamId,
        block: Block<'_>,
        host: &mut dyn Host,
        clock: Clock,
    ) -> usize {
        let mut is_taken = false;
        let steps = self.enter(host, clock, steps_for(&block), |engine, turn| {
            is_taken = engine.publish_block(id, block, turn);
        });
        let singles = block.messages().take_while(|_| !is_taken);
        steps + singles.map(|incoming| self.publish(id, incoming, host, clock)).sum::<usize>()
    }

    /// Handles requests without headers whose subjects have the same [`crate::block_prefix`], with the same
    /// results as [`Streams::request`] for each.
    #[doc(hidden)]
    pub fn request_block(&mut self, block: Block<'_>, host: &mut dyn Host, clock: Clock) -> usize {
        let mut is_taken = false;
        let steps = self.enter(host, clock, steps_for(&block), |engine, turn| {
            is_taken = engine.request_block(block, turn).is_some();
        });
        let singles = block.messages().take_while(|_| !is_taken);
        steps + singles.map(|incoming| self.request(incoming, host, clock)).sum::<usize>()
    }
}

impl Engine {
    /// Returns false, and does nothing, unless this shard serves the stream and admits all of the block.
    fn publish_block(&mut self, id: StreamId, block: Block<'_>, turn: &mut Turn<'_>) -> bool {
        let bytes = block.bytes() + block.count() * MESSAGE_OVERHEAD_BYTES;
        let is_admitted = self.has_stream(id)
            && (!turn.common.network.is_enabled || self.accepts_at_once(id, turn))
            && turn.host.pauses_publishers()
            && self.check_capacity(id, bytes, turn).is_ok();
        if is_admitted {
            self.update_and_wake(id, |stream| {
                block.messages().for_each(|incoming| pass_to_stream(stream, incoming.into(), Ok(()), turn));
            });
        }
        is_admitted
    }

    /// Returns `None`, and does nothing, unless this shard can serve the requests now.
    fn request_block(&mut self, block: Block<'_>, turn: &mut Turn<'_>) -> Option<()> {
        let subject = block.first().subject;
        let (target, prefix_bytes) = subjects::read(subject).zip(subjects::block_prefix(subject))?;
        let id = self.directory.serving(block.account, target)?.id;
        let is_get = matches!(target.kind, RequestKind::Direct);
        let is_here = match turn.common.network.is_enabled {
            true if is_get => self.reads_at_once(id, turn),
            true => self.accepts_at_once(id, turn),
            false => true,
        };
        turn.host.allowance(block.account).filter(|_| is_here && self.has_stream(id))?;
        turn.common.is_out_of_memory = self.memory_for(block.account, turn).is_exhausted;
        if is_get {
            self.throttle_requester(id, Input::from(block.first()).client, block.bytes(), turn);
        }
        let inputs = block.messages().map(Input::from);
        let is_served = self.update_and_wake(id, |stream| {
            if !is_get {
                return stream.acknowledge_block(subjects::first(target.rest).0, prefix_bytes, inputs, turn);
            }
            for input in inputs {
                if !stream.request(Target { rest: &input.subject[prefix_bytes..], ..target }, input, turn) {
                    no_responders(input, turn);
                }
            }
            true
        });
        is_served?.then_some(())
    }
}
