//! The tasks that a deletion names: one by its id, or a list.
//!
//! A list is one deletion, because separate ones would start each other's tasks by freeing their keys and
//! slots. It has ids and no filter, so that canceling its tasks does not change what it selects. The refusal
//! of a listed task spares only that task and its descendants.

use std::collections::{BTreeMap, BTreeSet};

use compact_str::CompactString;
use serde_json::{Value, json};

use crate::base::task_protocol::decode;
use crate::base::task_relay::hash_of_id;
use crate::stream::tasks::answers::Refusal;
use crate::stream::tasks::request::{LISTED_TASK_BYTES, Request};

/// A longer reason is replaced, so that the answer is not much larger than its request can be.
const REASON_BYTES_MAX: usize = 160;

#[derive(Clone, Copy, Debug, Default)]
pub struct Named {
    pub generation: Option<u64>,
    /// The origin of the task, or 0, and whether it has no records.
    pub origin: u64,
    pub is_absent: bool,
}

#[derive(Debug, Default)]
pub struct Selection {
    tasks: BTreeMap<CompactString, Named>,
    hashes: BTreeSet<u64>,
    refused: Vec<(CompactString, Refusal)>,
}

impl Selection {
    /// The selection of a tenant's deletion is empty.
    pub fn of(request: &Request) -> Selection {
        let single = (!request.id.is_empty()).then_some((&request.id, &request.generation));
        let named = request.listed.iter().flatten().chain(single);
        let tasks = BTreeMap::from_iter(
            named.map(|(id, &generation)| (id.clone(), Named { generation, ..Named::default() })),
        );
        Selection { hashes: tasks.keys().map(|id| hash_of_id(id)).collect(), tasks, refused: Vec::new() }
    }

    pub fn bytes(&self) -> usize {
        (self.tasks.len() + 2 * self.refused.len()) * LISTED_TASK_BYTES
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&CompactString, &Named)> {
        self.tasks.iter()
    }

    pub fn get(&self, id: &str) -> Option<&Named> {
        self.tasks.get(id)
    }

    pub fn get_mut(&mut self, id: &str) -> Option<&mut Named> {
        self.tasks.get_mut(id)
    }

    pub fn has_hash(&self, id_hash: u64) -> bool {
        self.hashes.contains(&id_hash)
    }

    /// Takes a task out of the selection, to be named in the answer.
    pub fn refuse(&mut self, id: CompactString, refusal: Refusal) {
        self.tasks.remove(&id);
        self.hashes.remove(&hash_of_id(&id));
        self.refused.push((id, refusal));
    }

    pub fn refused_id(&self, index: usize) -> Option<&str> {
        self.refused.get(index).map(|(id, _)| id.as_str())
    }

    /// For a refused task that has gone with an ancestor.
    pub fn withdraw_refusal(&mut self, index: usize) {
        self.refused.swap_remove(index);
    }

    /// The member `refused` of the last answer.
    pub fn refusals(&self) -> Option<Value> {
        let describe = |(id, refusal): &(CompactString, Refusal)| {
            let reason = Some(refusal.description()).filter(|text| text.len() <= REASON_BYTES_MAX);
            let text = reason.unwrap_or("delete it alone to see why");
            json!({ "id": decode(id.as_bytes()), "code": refusal.status(), "description": text })
        };
        (!self.refused.is_empty()).then(|| self.refused.iter().map(describe).collect())
    }
}
