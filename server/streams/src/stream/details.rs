//! The subjects and the gaps of a stream as text, for its info, over as many turns as that takes.

use crate::api::requests::Details;
use crate::base::budget::Budget;
use crate::base::codes;
use crate::base::error::{Error, Result};
use crate::base::filter::Filter;
use crate::machine::state::Machine;
use serde_json::{Value, json};
use std::task::{Poll, ready};

const SUBJECTS_A_PAGE: u64 = 100_000;
/// A page with this many bytes of subjects ends early and reports a lower `limit`.
const SUBJECTS_BYTES_MAX: usize = 16 << 20;
const TEXT_BYTES_MAX: usize = 4 << 20;

#[derive(Debug, Default)]
pub struct Listed {
    asked: Details,
    filter: Filter,
    /// The next subject and sequence to be looked at.
    number: u32,
    sequence: u64,
    total: u64,
    listed: u64,
    /// Items with a comma before each.
    subjects: String,
    deleted: String,
}

impl Listed {
    pub fn new(asked: Details) -> Box<Listed> {
        Box::new(Listed { filter: Filter::new([asked.subjects_filter.as_str()]), asked, ..Listed::default() })
    }

    pub fn gather(&mut self, machine: &Machine, budget: &mut Budget) -> Poll<Result<()>> {
        let (messages, offset) = (&machine.messages, self.asked.offset.max(0) as u64);
        while !self.asked.subjects_filter.is_empty() && self.number < messages.subjects.numbers() {
            let subject = messages.subjects.at(self.number);
            ready!(budget.take(4 + subject.name.len() / 32 + self.filter.steps(&subject.name)));
            self.number += 1;
            if subject.occurrences.count() > 0 && self.filter.matches(&subject.name) {
                if (offset..offset + SUBJECTS_A_PAGE).contains(&self.total)
                    && self.subjects.len() < SUBJECTS_BYTES_MAX
                {
                    self.listed += 1;
                    self.subjects +=
                        &format!(",{}:{}", json!(subject.name.as_str()), subject.occurrences.count());
                }
                self.total += 1;
            }
        }
        self.sequence = self.sequence.max(machine.first());
        let has_gaps = machine.first() + messages.count < machine.end();
        while self.asked.deleted_details && has_gaps && self.sequence < machine.end() {
            ready!(budget.take(2));
            if !ready!(messages.contains(self.sequence)) {
                self.deleted += &format!(",{}", self.sequence);
            }
            self.sequence += 1;
            Error::new(codes::DETAILS_TOO_LARGE, "deleted details would exceed maximum allowed")
                .when(self.deleted.len() > TEXT_BYTES_MAX)?;
        }
        Poll::Ready(Ok(()))
    }

    /// Adds the numbers of the page to an info. Returns the members of its state that are text already.
    pub fn finish(&self, info: &mut Value) -> String {
        let limit = if self.subjects.len() < SUBJECTS_BYTES_MAX { SUBJECTS_A_PAGE } else { self.listed };
        let (offset, limit) = if self.total > 0 { (self.asked.offset.max(0), limit) } else { (0, 0) };
        (info["total"], info["offset"], info["limit"]) = (self.total.into(), offset.into(), limit.into());
        let subjects = self.subjects.get(1..).map(|items| format!(r#""subjects":{{{items}}},"#));
        let deleted = self.deleted.get(1..).map(|items| format!(r#""deleted":[{items}],"#));
        subjects.into_iter().chain(deleted).collect()
    }
}
