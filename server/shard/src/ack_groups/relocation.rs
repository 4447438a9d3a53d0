//! What a shard tracks for `relocation`: messages to offer, and where earlier ones went.

use crate::base::ids::{ConnectionId, ShardId};
use crate::collections::slot_map::Key;
use crate::limits::Limits;
use crate::message::result_address::ResultAddress;
use crate::message::retained::{Cause, Task, TaskId};
use std::collections::{BTreeMap, BTreeSet};

/// Records of moved messages may take `work_bytes_max` divided by this. The oldest are dropped first.
const MOVES_MEMORY_DIVISOR: usize = 64;

#[derive(Debug, Default)]
pub struct Relocations {
    /// Messages to offer before the current event ends.
    pub due: Vec<TaskId>,
    /// Groups whose first waiting message is offered before the current event ends.
    pub probes: Vec<Key>,
    /// Groups that may have a failing member.
    pub failing: BTreeSet<Key>,
    pub probed_last: Option<Key>,
    moves: BTreeMap<TaskId, Move>,
    moves_bytes: usize,
}

/// A message that moved to another shard. The local members that had it may still acknowledge it.
#[derive(Debug)]
pub struct Move {
    pub group: Key,
    pub subject: Box<str>,
    pub tried: Box<[ConnectionId]>,
    /// Where the result goes. `None` once it was sent.
    pub result: Option<ResultAddress>,
    /// Memory when the record was made, with its share of a half-full B-tree node.
    bytes: usize,
    to: (ShardId, TaskId),
}

impl Relocations {
    pub fn record_move(&mut self, id: TaskId, task: &Task, to: (ShardId, TaskId), limits: &Limits) {
        if task.relocation == Some(Cause::Backlog) {
            // The number of open offers doubles per round trip while they are accepted.
            self.probes.extend([task.group; 2]);
        }
        if task.attempts == 0 {
            return;
        }
        let (subject, tried, result) = (task.subject.clone(), task.tried[..].into(), task.result_address());
        let own_bytes =
            subject.len() + size_of_val(&task.tried[..]) + result.as_ref().map_or(0, ResultAddress::bytes);
        let bytes = 2 * size_of::<(TaskId, Move)>() + own_bytes;
        let record = Move { group: task.group, subject, tried, result, bytes, to };
        self.moves_bytes += record.bytes;
        self.moves.insert(id, record);
        while self.moves_bytes > limits.work_bytes_max / MOVES_MEMORY_DIVISOR
            && let Some((_, oldest)) = self.moves.pop_first()
        {
            self.moves_bytes -= oldest.bytes;
        }
    }

    pub fn find_move(&mut self, id: TaskId) -> Option<&mut Move> {
        self.moves.get_mut(&id)
    }

    /// Drops the record of a move. Returns the message's new shard and id.
    pub fn take_move(&mut self, id: TaskId) -> Option<(ShardId, TaskId)> {
        let record = self.moves.remove(&id)?;
        self.moves_bytes -= record.bytes;
        Some(record.to)
    }

    pub fn bytes(&self) -> usize {
        self.moves_bytes
    }
}
