//! One message to more than a few plain subscriptions of this shard.

use super::fan_out::FanOut;
use crate::budget::steps::steps_of_filling;
use crate::delivery::run::{Form, Run};
use crate::event::turn::Turn;
use crate::message::Message;
use crate::router::MatchSet;
use ringbolt_protocol::nats::Span;

/// How a message is written, if not as it is for a few.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BulkWrite {
    /// Once for all who get it alike.
    Once,
    /// To each, while outboxes hold much: what they grow by is paid for as new memory.
    Filling,
}

impl FanOut<'_> {
    /// To the plain subscriptions of this shard. Returns whether anyone took it.
    #[cold]
    #[inline(never)]
    pub fn plain_many(
        &mut self,
        route: &MatchSet,
        writing: BulkWrite,
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        match writing {
            BulkWrite::Once => {
                debug_assert!(!self.foreign, "nobody is spared");
                let payload = message.publication.payload.bytes();
                let spans = [Span { start: 0, payload: 0, end: payload.len() as u32 }];
                let run = Run::new(Form::Alone, payload, &spans);
                self.outlets.delivery.deliver_run(&route.plain, &run, message, turn);
                true
            }
            BulkWrite::Filling => {
                let before = self.outlets.delivery.outbox_bytes();
                let taken = self.plain(route, message, turn);
                turn.charge(steps_of_filling(self.outlets.delivery.outbox_bytes().saturating_sub(before)));
                taken
            }
        }
    }
}
