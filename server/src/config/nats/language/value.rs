//! The parsed content of a file: entries, and values with their locations.

use std::collections::HashSet;
use std::fmt;
use std::path::PathBuf;

/// A location in a file.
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

/// An error and its location.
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

/// A value and its location.
#[derive(Clone, PartialEq, Debug)]
pub struct Node {
    /// The key that the value belongs to, directly or as an item of a list.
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
    /// No key accepts a date. The user meant text and left out the quotes.
    Date,
    List(Vec<Node>),
    Block(Vec<Entry>),
}

#[derive(Clone, PartialEq, Debug)]
pub struct Entry {
    pub key: String,
    pub place: Place,
    pub node: Node,
    /// The entry is used as a variable, so its key need not be a known one.
    pub is_named: bool,
}

/// Keeps only the last entry of each key.
pub(super) fn last_of_each(mut entries: Vec<Entry>) -> Vec<Entry> {
    let mut seen = HashSet::new();
    entries.reverse();
    entries.retain(|entry| seen.insert(entry.key.clone()));
    entries.reverse();
    entries
}
