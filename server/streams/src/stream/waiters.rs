//! The receivers of the outcomes of one log entry's commands.

use std::collections::VecDeque;

use super::queued_call::{QueuedCall, Scope};
use crate::api::requests::Call;
use crate::context::host::Asker;
use crate::context::reply::{Client, Reply};
use crate::context::subject_list::{IdStep, ReplyList, SubjectQueue};

/// The receiver of a command's outcome.
#[derive(Debug)]
pub enum Waiter {
    Nobody,
    /// A client that waits for a publish ack.
    Publisher(Reply),
    /// A mirror or source of this stream, by its ticket.
    Copier(u64),
    /// A client that waits for the confirmation of its consumer ack.
    Acknowledger(Reply),
    /// An API call, which returns to the stream's queue with its outcome.
    Caller(Box<QueuedCall>),
    /// The server's call that creates (`is_new`), changes or deletes the consumer of a session.
    Session {
        call: Box<Call>,
        is_new: bool,
    },
    /// A client that imports backup records.
    Importer(Reply),
    /// The stream itself, which adapts to its new assignment.
    Assigner,
    /// The publisher that commits an atomic batch.
    Committer(Box<Committer>),
    /// The publisher of a fast batch: the batch's token, and the message's sequence and operation in it.
    Appender {
        token: u64,
        sequence: u64,
        operation: u8,
    },
    /// The stream's message schedules, of which one has fired.
    Scheduler,
    /// The ledger or the feed, for its command with this number. With `is_new`, the command accepts a task.
    Tasks {
        number: u64,
        is_new: bool,
    },
    /// The controller of this tenure, which has proposed the metadata record with this sequence.
    Controller {
        tenure: u64,
        sequence: u64,
    },
}

/// The publisher of an atomic batch.
#[derive(Debug)]
pub struct Committer {
    pub reply: Reply,
    /// The batch id that the publisher chose.
    pub id: String,
    /// The number of messages in the batch.
    pub count: u64,
}

impl Waiter {
    /// The memory that the waiter is counted as.
    pub(super) fn bytes(&self) -> usize {
        let owned_bytes = match self {
            Waiter::Publisher(reply) | Waiter::Acknowledger(reply) => reply.subject.len(),
            Waiter::Caller(queued) => queued.call.bytes(),
            _ => 0,
        };
        size_of::<Waiter>() + owned_bytes
    }

    pub fn adds_message(&self) -> bool {
        self.is_publisher() || matches!(self, Waiter::Copier(_) | Waiter::Importer(_) | Waiter::Scheduler)
    }

    /// Whether a client waits for its message or its task to be stored.
    pub fn is_publisher(&self) -> bool {
        matches!(
            self,
            Waiter::Publisher(_)
                | Waiter::Committer(_)
                | Waiter::Appender { .. }
                | Waiter::Tasks { is_new: true, .. }
        )
    }
}

#[derive(Debug)]
enum Slot {
    One(Waiter),
    /// Consecutive `Command::Publish` of one client. Their reply subjects are in [`Waiters::replies`].
    Publishes {
        client: Client,
        count: usize,
        id_step: IdStep,
    },
}

/// The capacities of a [`Waiters`].
#[derive(Clone, Copy, Debug, Default)]
pub struct WaitersSize {
    slots: usize,
    replies: [usize; 2],
}

/// A waiter for each command that is not yet applied, in order.
#[derive(Debug, Default)]
pub struct Waiters {
    /// Each slot with the proposal number of its first command.
    slots: VecDeque<(u64, Slot)>,
    replies: SubjectQueue,
}

impl Waiters {
    pub fn with_capacity(WaitersSize { slots, replies }: WaitersSize) -> Waiters {
        Waiters { slots: VecDeque::with_capacity(slots), replies: SubjectQueue::with_capacity(replies) }
    }

    pub fn size(&self) -> WaitersSize {
        WaitersSize { slots: self.slots.len(), replies: self.replies.size() }
    }

    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Ascending proposal numbers, which begin with that of the first command.
    pub fn numbers(&self) -> impl Iterator<Item = u64> {
        self.slots.iter().map(|&(number, _)| number)
    }

    pub fn has_caller(&self) -> bool {
        self.slots.iter().any(|(_, slot)| matches!(slot, Slot::One(Waiter::Caller(_))))
    }

    pub fn into_callers(self) -> impl Iterator<Item = Box<QueuedCall>> {
        self.slots.into_iter().filter_map(|(_, slot)| match slot {
            Slot::One(Waiter::Caller(queued)) => Some(queued),
            _ => None,
        })
    }

    /// The client of the first command and its number of consecutive publishes, if that is a publish.
    pub fn leading_publishes(&self) -> Option<(Client, usize)> {
        match *self.slots.front()? {
            (_, Slot::Publishes { client, count, .. }) => Some((client, count)),
            (_, Slot::One(_)) => None,
        }
    }

    pub fn push(&mut self, number: u64, waiter: Waiter) {
        self.slots.push_back((number, Slot::One(waiter)));
    }

    /// Adds the waiter of a `Command::Publish`. It is taken as a [`Waiter::Publisher`].
    #[inline(always)]
    pub fn push_publisher(&mut self, number: u64, client: Client, reply: &str) {
        self.replies.push(reply);
        if let Some((first, Slot::Publishes { client: leading, count, id_step })) = self.slots.back_mut()
            && *first + *count as u64 == number
            && let correlation_id = leading.requester.correlation_id
            && *leading == (Client { requester: Asker { correlation_id, ..client.requester }, ..client })
            && id_step.continues(correlation_id, *count, client.requester.correlation_id)
        {
            *count += 1;
        } else {
            self.slots.push_back((number, Slot::Publishes { client, count: 1, id_step: IdStep::default() }));
        }
    }

    /// Puts a command without a waiter first, under the number of the command that follows it.
    pub fn prepend_nobody(&mut self) {
        self.slots.push_front((self.slots[0].0, Slot::One(Waiter::Nobody)));
    }

    /// Takes the first waiter, with its command's proposal number.
    pub fn pop(&mut self) -> Option<(u64, Waiter)> {
        match *self.slots.front()? {
            (number, Slot::Publishes { client, .. }) => {
                let subject = self.take_replies(1).subjects.iter().next()?.into();
                Some((number, Waiter::Publisher(Reply { client, subject })))
            }
            (_, Slot::One(_)) => match self.slots.pop_front()? {
                (number, Slot::One(waiter)) => Some((number, waiter)),
                (_, Slot::Publishes { .. }) => None,
            },
        }
    }

    /// Takes some of the [leading publishes](Waiters::leading_publishes), and returns their reply subjects.
    pub fn take_replies(&mut self, taken: usize) -> ReplyList<'_> {
        let Some((first, Slot::Publishes { client, count, id_step })) = self.slots.front_mut() else {
            panic!("the first command is not a publish")
        };
        let id_step = *id_step;
        *first += taken as u64;
        client.requester.correlation_id = id_step.after(client.requester.correlation_id, taken);
        *count -= taken;
        if *count == 0 {
            self.slots.pop_front();
        }
        ReplyList { subjects: self.replies.take(taken), id_step }
    }

    /// Drops the waiters of mirrors and sources, and of API calls that only a leader can complete.
    pub fn forget_callers(&mut self) {
        for (_, slot) in &mut self.slots {
            let is_forgotten = match slot {
                Slot::One(Waiter::Caller(queued)) => matches!(queued.scope, Scope::Stream),
                _ => matches!(slot, Slot::One(Waiter::Copier(_))),
            };
            if is_forgotten {
                *slot = Slot::One(Waiter::Nobody);
            }
        }
    }
}
