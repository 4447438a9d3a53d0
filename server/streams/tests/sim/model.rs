//! What a stream should be after some commands, written without a look at the real one.

use crate::client::Contents;
use serde_json::{Value, json};
use std::collections::BTreeMap;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Kind {
    #[default]
    Plain,
    Ring,
    Bucket,
    Queue,
}

#[derive(Clone, Debug)]
pub enum Command {
    Create(Kind),
    Delete,
    Publish {
        subject: String,
        payload: String,
        id: Option<usize>,
        expected: Option<u64>,
    },
    Remove(u64),
    /// A subject, or all; and how many stay.
    Purge(String, usize),
    Acknowledge(u64),
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Model {
    pub kind: Option<Kind>,
    pub last: u64,
    pub contents: Contents,
    ids: BTreeMap<usize, u64>,
}

impl Kind {
    pub fn config(self) -> Value {
        let mut config = match self {
            Kind::Plain => json!({}),
            Kind::Ring => json!({ "max_msgs": 12 }),
            Kind::Bucket => json!({ "max_msgs_per_subject": 2 }),
            Kind::Queue => json!({ "retention": "workqueue", "max_msgs": 12, "discard": "new" }),
        };
        config["duplicate_window"] = json!(1u64 << 61);
        config
    }
}

impl Model {
    pub fn of(&self, subject: &str) -> Vec<u64> {
        self.contents
            .iter()
            .filter(|(_, (own, _))| subject.is_empty() || own == subject)
            .map(|(&sequence, _)| sequence)
            .collect()
    }

    fn keep(&mut self, subject: &str, count: usize) {
        for sequence in self.of(subject).iter().rev().skip(count) {
            self.contents.remove(sequence);
        }
    }

    /// Returns what a publisher is told: a sequence, or 0.
    pub fn apply(&mut self, command: &Command) -> u64 {
        match *command {
            Command::Create(kind) => self.kind = Some(kind),
            Command::Delete => *self = Model::default(),
            Command::Acknowledge(_) if self.kind != Some(Kind::Queue) => {}
            Command::Remove(sequence) | Command::Acknowledge(sequence) => {
                drop(self.contents.remove(&sequence));
            }
            Command::Purge(ref subject, count) => self.keep(subject, count),
            Command::Publish { ref subject, expected: Some(last), .. }
                if self.of(subject).pop().unwrap_or(0) != last => {}
            Command::Publish { id: Some(id), .. } if self.ids.contains_key(&id) => return self.ids[&id],
            Command::Publish { .. } if self.kind == Some(Kind::Queue) && self.contents.len() == 12 => {}
            Command::Publish { ref subject, ref payload, id, .. } => {
                self.last += 1;
                self.contents.insert(self.last, (subject.clone(), payload.clone()));
                self.ids.extend(id.map(|id| (id, self.last)));
                match self.kind {
                    Some(Kind::Ring) => self.keep("", 12),
                    Some(Kind::Bucket) => self.keep(subject, 2),
                    _ => {}
                }
                return self.last;
            }
        }
        0
    }
}
