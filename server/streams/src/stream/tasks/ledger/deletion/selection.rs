//! The tasks that a deletion names: one by its id, or a list.
//!
//! A list is one deletion, because separate ones would start each other's tasks by freeing their keys and
//! slots. It has ids and no filter, so that canceling its tasks does not change what it selects. The refusal
//! of a listed task spares only that task and its descendants.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;

use compact_str::CompactString;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::base::task_protocol::{decode, encode};
use crate::base::task_relay::hash_of_id;
use crate::stream::tasks::answers::Refusal;
use crate::stream::tasks::request::{Request, token};

/// A list is parsed and logged in one turn.
const LISTED_MAX: usize = 4096;
/// With an id of the greatest length.
pub const TASK_BYTES: usize = 256;
/// A longer reason is replaced, so that the answer is not much larger than its request can be.
const REASON_BYTES_MAX: usize = 160;

/// By id, the only generation that may be deleted.
pub type Listed = BTreeMap<CompactString, Option<u64>>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    id: String,
    generation: Option<NonZeroU64>,
}

pub fn parse(payload: &[u8]) -> Result<Listed, Refusal> {
    let expected = || format!(r#"the list must be a JSON array of up to {LISTED_MAX} objects with an "id""#);
    let entries: Option<Vec<Entry>> =
        (payload.len() <= LISTED_MAX * TASK_BYTES).then(|| serde_json::from_slice(payload).ok()).flatten();
    let entries = entries.filter(|entries| entries.len() <= LISTED_MAX);
    let read =
        |Entry { id, generation }| Ok((token("an id", &encode(&id))?.into(), generation.map(u64::from)));
    entries.ok_or_else(|| Refusal::invalid(expected()))?.into_iter().map(read).collect()
}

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
        (self.tasks.len() + 2 * self.refused.len()) * TASK_BYTES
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
