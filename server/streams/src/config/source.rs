//! A stream that another one copies: as its mirror, or as one of its sources.

use super::shared::{NAME_BYTES_MAX, is_name, unsupported};
use crate::error::{Error, Result, refuse};
use crate::filter;
use crate::json::without_empty;
use crate::time::Time;
use crate::transform::Transform;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const TRANSFORMS_MAX: usize = 32;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Mapping {
    pub src: String,
    pub dest: String,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Source {
    pub name: String,
    pub opt_start_seq: u64,
    pub opt_start_time: Option<Time>,
    pub filter_subject: String,
    pub subject_transforms: Vec<Mapping>,
    external: Option<Value>,
    consumer: Option<Value>,
}

impl Source {
    pub fn check(&self, is_mirror: bool) -> Result<()> {
        let (role, [name, both, destination, overlap]) = if is_mirror {
            ("mirror", [10142, 10150, 10154, 10152])
        } else {
            ("source", [10141, 10144, 10146, 10147])
        };
        let (copied, filters) =
            if is_mirror { ("mirrored", "subject filters") } else { ("sourced", "filters") };
        let (mappings, is_filtered) = (&self.subject_transforms, !self.filter_subject.is_empty());
        unsupported(10052, &[("external", self.external.is_some()), ("consumer", self.consumer.is_some())])?;
        refuse! {
            !is_name(&self.name) || self.name.len() > NAME_BYTES_MAX
                => name, "{copied} stream name is invalid";
            is_filtered && !mappings.is_empty()
                => both, "{role} with multiple subject transforms cannot also have a single subject filter";
            is_filtered && !filter::is_valid(&self.filter_subject) => 10052, "invalid subject";
            mappings.len() > TRANSFORMS_MAX => 10052, "a {role} is limited to {TRANSFORMS_MAX} transforms";
        }
        for (place, Mapping { src, dest }) in mappings.iter().enumerate() {
            Transform::new(src, dest)
                .map_err(|why| Error::new(destination, format!("{role} transform: {why}")))?;
            let overlaps = mappings[..place].iter().any(|other| filter::overlap(&other.src, src));
            refuse! { overlaps => overlap, "{role} {filters} can not overlap"; }
        }
        Ok(())
    }

    /// Which subjects are copied, and what they become.
    pub fn mappings(&self) -> Vec<Mapping> {
        if self.subject_transforms.is_empty() {
            return vec![Mapping { src: self.filter_subject.clone(), dest: String::new() }];
        }
        self.subject_transforms.clone()
    }

    /// What tells it from the stream's other sources: name, filters and destinations.
    pub fn key(&self) -> String {
        let all = |of: fn(Mapping) -> String| {
            let or_all = |text: String| if text.is_empty() { ">".to_owned() } else { text };
            self.mappings().into_iter().map(of).map(or_all).collect::<Vec<String>>().join("\x0c")
        };
        format!("{} {} {}", self.name, all(|mapping| mapping.src), all(|mapping| mapping.dest))
    }

    pub fn shown(&self) -> Value {
        without_empty(json!(self), "")
    }
}
