//! Asks another leader outside a session, and repeats that until it answers.
//!
//! Any message between leaders may be lost, and two leaders may reach each other only through a third node.
//! A `Question` owns what each asker needs for that: the number that the answer repeats, the time of the next
//! attempt, and the route. The asker builds the message anew for each attempt. Times are monotonic.

use super::session::{detour, post};
use crate::base::node::NodeId;
use crate::base::task_relay::Body;
use crate::context::turn::Turn;

#[derive(Debug, Default)]
pub struct Question {
    number: u64,
    /// The attempts since the last answer.
    attempts: u64,
    due: u64,
    via: Option<NodeId>,
}

impl Question {
    /// The first attempt is made at `due` or later.
    pub fn new(number: u64, due: u64) -> Question {
        Question { number, due, ..Question::default() }
    }

    /// No answer to another tenure's question fits a random number.
    pub fn random(turn: &mut Turn<'_>) -> Question {
        Question::new(turn.random() | 1, 0)
    }

    /// Begins an attempt if one is due, and returns whether it has. The next is then due at `repeat_at`.
    pub fn attempt(&mut self, repeat_at: u64, turn: &Turn<'_>) -> bool {
        if turn.clock.now < self.due {
            return false;
        }
        self.via = match self.attempts {
            // A detour that has brought an answer is kept while a node is unreachable.
            0 => self.via.filter(|_| detour(1, turn).is_some()),
            attempts => detour(attempts, turn),
        };
        self.attempts += 1;
        self.due = repeat_at;
        true
    }

    /// For an asker that goes on after an answer, which has come through `via`.
    pub fn on_answer(&mut self, via: Option<NodeId>) {
        *self = Question { via, ..Question::new(self.number, 0) };
    }

    /// For an asker that has to know which of its messages an answer follows.
    pub fn count_up(&mut self) {
        self.number += 1;
    }

    /// Sends a message of the current attempt. Only a knock names a capability.
    pub fn post(&self, capability: &str, body: Body, turn: &mut Turn<'_>) {
        post(capability, self.number, self.via, body, turn);
    }

    pub fn number(&self) -> u64 {
        self.number
    }

    pub fn attempts(&self) -> u64 {
        self.attempts
    }

    pub fn due(&self) -> u64 {
        self.due
    }

    pub fn via(&self) -> Option<NodeId> {
        self.via
    }
}
