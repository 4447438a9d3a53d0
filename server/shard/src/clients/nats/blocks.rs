//! Reads the operations of blocks from NATS input.

use super::NatsClient;
use crate::bus::Bus;
use crate::clients::blocks::Candidate;
use crate::event::turn::Turn;
use ringbolt_protocol::nats::{fast_header_publish, fast_publish};
use ringbolt_protocol::subject::Subject;

impl NatsClient {
    /// Queues the blocks at the start of `input`. Returns the bytes consumed.
    #[inline(never)]
    pub(super) fn blocks<'i>(&mut self, input: &'i [u8], bus: &mut Bus, turn: &mut Turn<'_>) -> usize {
        bus.sinks.may_have_block = false;
        // These clients need a reply per message.
        if self.options.verbose || self.options.pedantic {
            return 0;
        }
        let limits = &self.limits;
        let read = |input: &'i [u8]| {
            let (publish, bytes) =
                fast_publish(input, limits).or_else(|| fast_header_publish(input, limits))?;
            let reply = publish.reply.map_or(Ok(""), str::from_utf8).ok()?;
            Some(Candidate { publish, reply, bytes })
        };
        self.sender.queue_blocks(input, (read, Subject::relaxed), bus, turn)
    }
}
