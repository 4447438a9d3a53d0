//! Tells the ledger which records of tasks have gone.
//!
//! The ledger learns of new records by following its stream, but a removal leaves nothing to follow. Asking
//! the index about each task would need its pages, so the machine queues the few removals that matter. The
//! queue exists only while a ledger empties it in each turn, and changes the result of no command.

use std::collections::VecDeque;

use compact_str::CompactString;

use crate::base::task_protocol::{CURRENT_STEP, FINAL, FIRST_RUN, SUBMITTED, split_record};

#[derive(Debug)]
pub enum Removed {
    /// The record `submitted` with this sequence.
    Submission(u64),
    /// A record that decides the state of the task with this id.
    State(CompactString),
    /// A read has found the record with this sequence damaged.
    Damaged(u64),
}

#[derive(Debug, Default)]
pub struct RemovedRecords {
    queue: VecDeque<Removed>,
}

impl RemovedRecords {
    /// The ledger knows in which state its own commands leave a task.
    #[inline(never)]
    pub fn add(&mut self, subject: &str, sequence: u64, is_by_ledger: bool) {
        match split_record(subject) {
            Some((_, SUBMITTED)) => self.queue.push_back(Removed::Submission(sequence)),
            Some((id, FINAL | FIRST_RUN | CURRENT_STEP)) if !is_by_ledger => {
                self.queue.push_back(Removed::State(id.into()));
            }
            _ => {}
        }
    }

    pub fn add_damaged(&mut self, sequences: Vec<u64>) {
        self.queue.extend(sequences.into_iter().map(Removed::Damaged));
    }

    pub fn remove_first(&mut self) {
        self.queue.pop_front();
    }

    pub fn first(&self) -> Option<&Removed> {
        self.queue.front()
    }
}
