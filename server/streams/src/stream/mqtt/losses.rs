//! Counts and logs the messages that queues have lost.

use std::collections::VecDeque;
use std::fmt;
use std::task::{Poll, ready};

use crate::base::budget::Budget;
use crate::base::mqtt_protocol::{self, RECORDS};
use crate::base::time::SECOND;
use crate::consumer::set::Consumers;
use crate::context::turn::Turn;
use crate::index::messages::ReadError;
use crate::machine::state::Machine;

/// So many queues are logged per interval. The others wait, and their counts add up.
const LINES_MAX: usize = 32;
const INTERVAL_NANOS: u64 = 10 * SECOND;

#[derive(Debug, Default)]
pub struct Losses {
    /// The keys of the consumers whose losses are not logged.
    consumers: VecDeque<usize>,
    lines_left: usize,
    /// The monotonic time at which the next interval may begin.
    next_interval: u64,
}

impl Losses {
    /// Notes that each of these consumers loses a message.
    pub fn add(&mut self, keys: &[usize], consumers: &mut Consumers, turn: &mut Turn<'_>) {
        turn.host.count_mqtt_drops(keys.len() as u64);
        for &key in keys {
            let consumer = &mut consumers.all[key];
            if consumer.unlogged_drops == 0 {
                self.consumers.push_back(key);
            }
            consumer.unlogged_drops += 1;
        }
    }

    /// Returns when to call it again.
    pub fn log(&mut self, machine: &mut Machine, turn: &mut Turn<'_>) -> Option<u64> {
        if self.next_interval <= turn.clock.now && !self.consumers.is_empty() {
            self.lines_left = self.consumers.len().min(LINES_MAX);
            self.next_interval = turn.clock.now + INTERVAL_NANOS;
        }
        while self.lines_left > 0 {
            let key = self.consumers[0];
            if machine.consumers.all.get(key).is_some_and(|consumer| consumer.unlogged_drops > 0) {
                let Poll::Ready(queue) = Owner::of(key, machine, &mut turn.budget) else {
                    return Some(turn.clock.now + SECOND / 100);
                };
                let count = std::mem::take(&mut machine.consumers.all[key].unlogged_drops);
                let why = "it is among the longest, and the queues have reached mqtt_queued_percent";
                turn.host.log(true, format_args!("{queue} has lost {count} messages: {why}"));
            }
            self.consumers.pop_front();
            self.lines_left -= 1;
        }
        (!self.consumers.is_empty()).then_some(self.next_interval)
    }
}

/// Names a queue for the operator.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Owner {
    pub account: String,
    /// The name of the consumer.
    pub queue: String,
    /// The client id, if the queue is a session's.
    pub client: Option<String>,
    pub(super) is_outbox: bool,
}

impl Owner {
    /// Has no client id, which may have to be read from the disk.
    pub(super) fn anonymous(key: usize, machine: &Machine) -> Owner {
        let config = &machine.consumers.all[key].config;
        let (account, queue) = (machine.birth.account.to_string(), config.name.clone());
        Owner { account, queue, client: None, is_outbox: config.is_outbox() }
    }

    pub(super) fn of(key: usize, machine: &mut Machine, budget: &mut Budget) -> Poll<Owner> {
        let owner = Owner::anonymous(key, machine);
        let messages = &mut machine.messages;
        budget.charge(32);
        let sequence = ready!(messages.last_of(&format!("{RECORDS}{}", owner.queue), budget));
        let client = match sequence.map(|sequence| messages.read(sequence, false)) {
            Some(Ok(record)) => mqtt_protocol::client_id_of(record.parts().1).map(str::to_owned),
            Some(Err(ReadError::Cold)) => return Poll::Pending,
            _ => None,
        };
        Poll::Ready(Owner { client, ..owner })
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "the MQTT queue {}", self.queue)?;
        if self.is_outbox {
            write!(out, " for another region")?;
        } else if let Some(id) = &self.client {
            write!(out, " of client {id:?}")?;
        }
        write!(out, " in account {:?}", self.account)
    }
}
