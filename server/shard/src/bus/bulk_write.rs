//! Writes one message to many local plain subscriptions.

use super::fan_out::FanOut;
use crate::budget::steps::steps_of_filling;
use crate::delivery::run::{Form, Run};
use crate::event::turn::Turn;
use crate::message::Message;
use crate::router::MatchSet;
use ringbolt_protocol::nats::Span;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BulkWrite {
    /// Encode once for all subscribers that need the same bytes.
    Once,
    /// Copy to each subscriber and charge outbox growth as fresh memory. Used while outboxes are large.
    Filling,
}

impl FanOut<'_> {
    /// Delivers to local plain subscriptions. Returns whether any took the message.
    #[cold]
    #[inline(never)]
    pub fn plain_many(
        &mut self,
        match_set: &MatchSet,
        writing: BulkWrite,
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        match writing {
            BulkWrite::Once => {
                debug_assert!(!self.foreign, "the subject is valid for all clients");
                let payload = message.publication.payload.bytes();
                let spans = [Span { start: 0, payload: 0, end: payload.len() as u32 }];
                let run = Run::new(Form::Alone, payload, &spans);
                self.sinks.delivery.deliver_run(&match_set.plain, &run, message, turn);
                true
            }
            BulkWrite::Filling => {
                let before = self.sinks.delivery.outbox_bytes();
                let taken = self.plain(match_set, message, turn);
                turn.charge(steps_of_filling(self.sinks.delivery.outbox_bytes().saturating_sub(before)));
                taken
            }
        }
    }
}
