//! What a file says: entries, and values with their places.

use std::collections::HashSet;
use std::fmt;
use std::path::PathBuf;

/// Where something stands.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Place {
    pub file: PathBuf,
    /// 0 refers to the whole file.
    pub line: usize,
}

impl fmt::Display for Place {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => write!(formatter, "{}", self.file.display()),
            line => write!(formatter, "{}:{line}", self.file.display()),
        }
    }
}

/// What is wrong, and where.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fault {
    pub place: Place,
    pub message: String,
}

impl fmt::Display for Fault {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.place, self.message)
    }
}

/// A value and where it stands.
#[derive(Clone, PartialEq, Debug)]
pub struct Node {
    /// The key it stands behind, by itself or in a list.
    pub key: String,
    pub place: Place,
    pub value: Value,
}

impl Node {
    pub(super) fn behind(mut self, key: &str) -> Node {
        key.clone_into(&mut self.key);
        if let Value::List(nodes) = &mut self.value {
            *nodes = std::mem::take(nodes).into_iter().map(|node| node.behind(key)).collect();
        }
        self
    }
}

#[derive(Clone, PartialEq, Debug)]
pub enum Value {
    Text(String),
    Number(i64),
    Float(f64),
    Bool(bool),
    /// No key takes one: it is text in quotes that was meant.
    Date,
    List(Vec<Node>),
    Block(Vec<Entry>),
}

#[derive(Clone, PartialEq, Debug)]
pub struct Entry {
    pub key: String,
    pub place: Place,
    pub node: Node,
    /// A variable names it: it need not be a key that is known.
    pub is_named: bool,
}

/// Of entries with one key the last counts.
pub(super) fn last_of_each(mut entries: Vec<Entry>) -> Vec<Entry> {
    let mut seen = HashSet::new();
    entries.reverse();
    entries.retain(|entry| seen.insert(entry.key.clone()));
    entries.reverse();
    entries
}
