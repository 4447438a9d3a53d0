//! Takes a whole atomic batch in one publish.

use crate::base::error::{NO_CONSUMER, QUEUE_FULL, Result, SERVER_FULL};
use crate::base::mqtt_protocol::{BATCH, BATCH_HEADERS, COPIES, KEEPER, RECORDS, is_queued, outbox_of};
use crate::context::input::Input;
use crate::context::turn::Turn;
use crate::machine::command::{Command, Message};
use crate::stream::state::Stream;
use crate::stream::waiters::{Committer, Waiter};

fn unpack(batch: &[u8]) -> impl Iterator<Item = Message<'_>> {
    std::iter::successors(Message::take(batch), |(_, rest)| Message::take(rest)).map(|(message, _)| message)
}

impl Stream {
    /// Whether the server has packed a publish's payload. Any client can create a stream with this name and
    /// subject. The server also publishes outcomes and dead letters for clients, but never with these
    /// headers.
    pub fn is_packed_batch(&self, input: &Input<'_>, turn: &Turn<'_>) -> bool {
        input.subject == BATCH
            && input.headers == BATCH_HEADERS
            && self.machine.traits.takes_packed_batches
            && turn.is_internal(input.client)
    }

    /// What the messages of a packed batch count against the limits once they are stored.
    pub fn unpacked_bytes(&self, input: &Input<'_>, turn: &Turn<'_>) -> Option<usize> {
        let size = |Message { subject, headers, payload }: Message<'_>| {
            self.machine.messages.size(subject, !headers.is_empty(), headers.len() + payload.len()) as usize
        };
        self.is_packed_batch(input, turn).then(|| unpack(input.payload).map(size).sum())
    }

    /// Whether a publish is a batch that a full store takes. Deleting a retained message that does not exist
    /// would only add a marker, under a subject of the client's choice.
    pub fn is_exempt_upkeep(&self, input: &Input<'_>, turn: &Turn<'_>) -> bool {
        let is_upkeep = |message: Message<'_>| {
            self.machine.is_exempt_upkeep(message)
                && (message.subject.starts_with(RECORDS)
                    || message.subject.starts_with(COPIES)
                    || self.machine.messages.subjects.number(message.subject).is_some())
        };
        self.is_packed_batch(input, turn) && unpack(input.payload).all(is_upkeep)
    }

    /// Refuses a batch with a message that a full queue needs.
    fn check_queues(&self, input: &Input<'_>, turn: &mut Turn<'_>) -> Result<()> {
        let lengths = self.sessions.as_ref().and_then(|sessions| sessions.overflow.lengths());
        let Some(lengths) = lengths.filter(|_| !self.is_exempt_upkeep(input, turn)) else { return Ok(()) };
        let mut queued = unpack(input.payload).filter(|message| is_queued(message.subject));
        let (unix, budget) = (turn.clock.unix, &mut turn.budget);
        QUEUE_FULL.when(queued.any(|message| lengths.refuses(message.subject, &self.machine, unix, budget)))
    }

    pub fn publish_packed(&mut self, input: &Input<'_>, admitted: Result<Message<'_>>, turn: &mut Turn<'_>) {
        let reply = self.reply_to(input);
        // Without these consumers, the stream would acknowledge a record or a copy and drop it.
        let outboxes = unpack(input.payload).map_while(|message| outbox_of(message.subject));
        let mut needed = outboxes.chain([KEEPER]);
        let has_consumers = NO_CONSUMER.when(needed.any(|name| self.machine.consumers.find(name).is_none()));
        let bytes = self.machine.messages.bytes;
        let is_overdrawn = self.sessions.as_ref().is_some_and(|sessions| sessions.ceiling.is_exceeded(bytes))
            && unpack(input.payload)
                .any(|message| !message.payload.is_empty() || message.subject.starts_with(COPIES));
        let has_space = SERVER_FULL.when(is_overdrawn).and_then(|()| self.check_queues(input, turn));
        match admitted.and(has_consumers).and(has_space) {
            Ok(()) => {
                let waiter = Waiter::Committer(Box::new(Committer { reply, id: String::new(), count: 0 }));
                turn.budget.charge_bytes(input.payload.len());
                self.log.propose(turn.clock.unix, &Command::Batch(input.payload.into()), waiter);
            }
            Err(error) => self.confirm(&reply, 0, &Err(error), turn),
        }
    }
}
