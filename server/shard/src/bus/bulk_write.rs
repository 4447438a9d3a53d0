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
        route: &MatchSet,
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
