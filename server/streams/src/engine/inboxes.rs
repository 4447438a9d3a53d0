//! The entry point for messages that mirrors and sources receive from a consumer on their origin.

use super::entry_points::{INTAKE_STEPS, Streams};
use crate::base::time::Clock;
use crate::context::host::{Host, Incoming, StreamId};
use crate::context::input::Input;

impl Streams {
    /// Handles a message to a subject that was registered with [`Host::listen_inbox`]. In a consumer's
    /// delivery, the reply subject is followed by `@` and the stored subject, as it is between servers.
    pub fn deliver(
        &mut self,
        id: StreamId,
        incoming: Incoming<'_>,
        host: &mut dyn Host,
        clock: Clock,
    ) -> usize {
        let input = Input::from(incoming);
        self.enter(host, clock, INTAKE_STEPS, |engine, turn| {
            let admission = engine.check_capacity(id, input.bytes(), turn);
            engine.update_and_wake(id, |stream| {
                stream.copies.on_message(input, admission, id, &stream.machine, &mut stream.log, turn);
            });
        })
    }
}
