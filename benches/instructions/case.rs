//! What is counted: shards, who says what, and the deliveries (or messages, if nobody listens) that makes.

use crate::core::Core;
use ringbolt_shard::ConnectionId;
use ringbolt_shard::metrics::Counter;

/// One round of a case is what is said again and again.
pub struct Case {
    pub core: Core,
    pub round: Box<dyn FnMut(&mut Core)>,
    /// In a round.
    pub messages: u64,
    /// What counts the messages.
    pub counter: Counter,
}

pub type Make = fn() -> Case;

impl Case {
    pub fn run(&mut self, rounds: u64) {
        for _ in 0..rounds {
            (self.round)(&mut self.core);
        }
    }

    /// Messages so far, as the shard counts them.
    pub fn counted(&self) -> u64 {
        self.core.shard.counters().get(self.counter)
    }

    /// `publisher` says `input`, which makes so many deliveries.
    pub fn says(core: Core, publisher: ConnectionId, input: Vec<u8>, messages: u64) -> Case {
        let round = Box::new(move |core: &mut Core| core.say(publisher, &input));
        Case { core, round, messages, counter: Counter::MessagesOut }
    }
}
