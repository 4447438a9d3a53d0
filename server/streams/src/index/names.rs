//! The subject names that an index page of a task stream holds.

use crate::base::task_protocol::RECORDS;
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

/// The number of tags that are compared at once.
const TAGS_PER_BLOCK: usize = 32;

/// Splits a subject into a task's id and the kind of its record. Any other subject is an id without a kind.
pub fn split(name: &str) -> (&str, &str) {
    name.strip_prefix(RECORDS).and_then(|rest| rest.split_once('.')).unwrap_or((name, ""))
}

/// Whether this is the subject of a task's record.
pub fn is_record(name: &str, id: &str, kind: &str) -> bool {
    name.strip_prefix(RECORDS).and_then(|rest| rest.strip_prefix(id)?.strip_prefix('.')) == Some(kind)
}

/// A short hash of a task's id. It is part of the storage format.
pub fn tag_of(id: &str) -> u16 {
    XxHash3_64::oneshot(id.as_bytes()) as u16
}

/// The lists end with the last row that has a name.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Names {
    text: String,
    /// By row: where its name ends in `text`.
    ends: Vec<u32>,
    /// By row: the result of [`tag_of`].
    tags: Vec<u16>,
}

impl Names {
    pub fn bytes(&self) -> usize {
        size_of::<Names>() + self.text.capacity() + 4 * self.ends.capacity() + 2 * self.tags.capacity()
    }

    /// Names a row that follows all named rows.
    pub fn push(&mut self, row: usize, name: &str) {
        self.ends.resize(row, self.text.len() as u32);
        self.tags.resize(row, 0);
        self.text.push_str(name);
        self.ends.push(self.text.len() as u32);
        self.tags.push(tag_of(split(name).0));
    }

    pub fn at(&self, row: usize) -> &str {
        let start = row.checked_sub(1).map_or(0, |previous| self.ends[previous]);
        &self.text[start as usize..self.ends[row] as usize]
    }

    pub fn tag(&self, row: usize) -> u16 {
        self.tags[row]
    }

    /// The last row with the tag of this id that `is_wanted`.
    pub fn find(&self, id: &str, is_wanted: impl Fn(usize) -> bool) -> Option<usize> {
        let wanted = tag_of(id);
        let blocks = self.tags.chunks(TAGS_PER_BLOCK).enumerate().rev();
        blocks.filter(|(_, tags)| tags.contains(&wanted)).find_map(|(number, tags)| {
            let first = number * TAGS_PER_BLOCK;
            let mut rows = tags.iter().zip(first..first + tags.len()).rev();
            rows.find_map(|(&tag, row)| (tag == wanted && is_wanted(row)).then_some(row))
        })
    }
}
