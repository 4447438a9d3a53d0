//! Counts and logs the messages that queues have lost.

use std::collections::VecDeque;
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
                let Poll::Ready(queue) = describe(key, machine, &mut turn.budget) else {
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

/// Names a queue for the log, with the client id if it is a session's.
pub fn describe(key: usize, machine: &mut Machine, budget: &mut Budget) -> Poll<String> {
    let Machine { birth, consumers, messages, .. } = machine;
    let name = &consumers.all[key].config.name;
    budget.charge(32);
    if consumers.all[key].config.is_outbox() {
        return Poll::Ready(format!(
            "the MQTT queue {name} for another region in account {:?}",
            birth.account
        ));
    }
    let sequence = ready!(messages.last_of(&format!("{RECORDS}{name}"), budget));
    let client_id = match sequence.map(|sequence| messages.read(sequence, false)) {
        Some(Ok(record)) => mqtt_protocol::client_id_of(record.parts().1),
        Some(Err(ReadError::Cold)) => return Poll::Pending,
        _ => None,
    };
    let client = client_id.map(|id| format!(" of client {id:?}")).unwrap_or_default();
    Poll::Ready(format!("the MQTT queue {name}{client} in account {:?}", birth.account))
}
