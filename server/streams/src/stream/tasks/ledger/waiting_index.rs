//! The delayed, suspended and asking tasks of all queues, in the order of their submission.

use std::collections::BTreeMap;

use super::task::{Phase, Task};
use crate::stream::tasks::records::State;
use crate::stream::tasks::request::Request;

const ENTRY_BYTES: usize = 28;

/// The queue of each task, by its position.
type Tasks = BTreeMap<u64, u32>;

#[derive(Debug, Default)]
pub struct Waiting {
    pub delayed: Tasks,
    /// A suspended task is in one of these two.
    pub sleeping: Tasks,
    pub asking: Tasks,
}

impl Waiting {
    pub fn bytes(&self) -> usize {
        (self.delayed.len() + self.sleeping.len() + self.asking.len()) * ENTRY_BYTES
    }

    pub fn remove(&mut self, position: u64) {
        for tasks in [&mut self.delayed, &mut self.sleeping, &mut self.asking] {
            tasks.remove(&position);
        }
    }

    pub fn add(&mut self, position: u64, queue: usize, task: &Task) {
        let tasks = match task.phase {
            Phase::Ready | Phase::Queued { .. } => return,
            Phase::Waiting { for_signal: true, .. } => &mut self.asking,
            Phase::Waiting { .. } if task.step > 1 => &mut self.sleeping,
            Phase::Waiting { .. } => &mut self.delayed,
        };
        tasks.insert(position, queue as u32);
    }

    /// The position and the queue of the last task before `end` that is in the state of a list.
    pub fn last_before(&self, end: u64, list: &Request) -> Option<(u64, u32)> {
        let last = |tasks: &Tasks| tasks.range(..end).next_back().map(|(&position, &key)| (position, key));
        match list.state {
            _ if list.only_asking => last(&self.asking),
            Some(State::Submitted) => last(&self.delayed),
            _ => last(&self.sleeping).max(last(&self.asking)),
        }
    }
}
