//! Builds the subject counts and deleted sequences of a stream info as JSON text, over several turns.

use crate::api::requests::Details;
use crate::base::budget::Budget;
use crate::base::codes;
use crate::base::error::{Error, Result};
use crate::base::filter::Filter;
use crate::index::sequences::Sequences;
use crate::index::subject_walk::SubjectWalk;
use crate::index::subjects::Subjects;
use crate::machine::state::Machine;
use serde_json::{Value, json};
use std::ops::Range;
use std::task::{Poll, ready};

const SUBJECTS_PER_PAGE: u64 = 100_000;
/// A page with this many bytes of subjects ends early and reports a lower `limit`.
const SUBJECTS_BYTES_MAX: usize = 16 << 20;
/// The request fails if the text of the deleted sequences is longer.
const DELETED_BYTES_MAX: usize = 4 << 20;

#[derive(Debug, Default)]
pub struct DetailsScan {
    request: Details,
    filter: Filter,
    walk: Option<SubjectWalk>,
    /// The walk has ended.
    has_walked: bool,
    /// The numbers of the matching subjects that are not yet listed. Pages are in the order of numbers, so
    /// that they fit together even if the subjects were sorted between two of them.
    numbers: Sequences,
    /// The sequences that remain to be searched for named rows, whose subjects have no number.
    named: Option<Range<u64>>,
    /// The next sequence to check for a gap.
    next_sequence: u64,
    /// The matching subjects found so far.
    total: u64,
    /// The matching subjects that are on the requested page.
    listed: u64,
    /// JSON object members, each preceded by a comma.
    subjects: String,
    /// JSON array items, each preceded by a comma.
    deleted: String,
}

impl DetailsScan {
    pub fn new(request: Details) -> Box<DetailsScan> {
        Box::new(DetailsScan {
            filter: Filter::new([request.subjects_filter.as_str()]),
            request,
            ..DetailsScan::default()
        })
    }

    pub fn gather(&mut self, machine: &Machine, budget: &mut Budget) -> Poll<Result<()>> {
        let messages = &machine.messages;
        if !self.request.subjects_filter.is_empty() {
            ready!(self.list_subjects(&messages.subjects, budget));
        }
        while !self.request.subjects_filter.is_empty()
            && messages.has_named_rows()
            && let Some(entry) =
                ready!(messages.next(&self.filter, self.named.get_or_insert(0..machine.end()), budget))
        {
            budget.charge(4);
            if entry.is_named() {
                self.add_subject(messages.subject(entry), 1);
            }
        }
        self.next_sequence = self.next_sequence.max(machine.first());
        let has_gaps = machine.first() + messages.count < machine.end();
        while self.request.deleted_details && has_gaps && self.next_sequence < machine.end() {
            ready!(budget.take(2));
            self.next_sequence = ready!(messages.skip_present(self.next_sequence, budget));
            if self.next_sequence < machine.end() && !ready!(messages.contains(self.next_sequence)) {
                self.deleted += &format!(",{}", self.next_sequence);
                self.next_sequence += 1;
            }
            Error::new(codes::DETAILS_TOO_LARGE, "deleted details would exceed maximum allowed")
                .when(self.deleted.len() > DELETED_BYTES_MAX)?;
        }
        Poll::Ready(Ok(()))
    }

    fn list_subjects(&mut self, subjects: &Subjects, budget: &mut Budget) -> Poll<()> {
        if !self.has_walked {
            let walk = self.walk.get_or_insert_with(|| SubjectWalk::new(&self.filter, subjects));
            ready!(walk.resume(&self.filter, subjects, budget, |number, budget| {
                budget.charge(1);
                self.numbers.insert(number.into());
                None::<()>
            }));
            self.has_walked = true;
        }
        while let Some(number) = self.numbers.at_least(0) {
            ready!(budget.take(4));
            self.numbers.remove(number);
            // The number may have been freed, or given to another subject.
            if number < subjects.numbers().into() {
                let subject = subjects.at(number as u32);
                budget.charge(subject.name.len() / 32 + self.filter.steps(&subject.name));
                if subject.occurrences.count() > 0 && self.filter.matches(&subject.name) {
                    self.add_subject(&subject.name, subject.occurrences.count());
                }
            }
        }
        Poll::Ready(())
    }

    fn add_subject(&mut self, name: &str, count: u64) {
        let offset = self.request.offset.max(0) as u64;
        if (offset..offset + SUBJECTS_PER_PAGE).contains(&self.total)
            && self.subjects.len() < SUBJECTS_BYTES_MAX
        {
            self.listed += 1;
            self.subjects += &format!(",{}:{count}", json!(name));
        }
        self.total += 1;
    }

    /// Adds the paging fields to `info`. Returns the JSON text to insert at the start of its `state` object.
    pub fn finish(&self, info: &mut Value) -> String {
        let limit = if self.subjects.len() < SUBJECTS_BYTES_MAX { SUBJECTS_PER_PAGE } else { self.listed };
        let (offset, limit) = if self.total > 0 { (self.request.offset.max(0), limit) } else { (0, 0) };
        info["total"] = self.total.into();
        info["offset"] = offset.into();
        info["limit"] = limit.into();
        let subjects = self.subjects.get(1..).map(|items| format!(r#""subjects":{{{items}}},"#));
        let deleted = self.deleted.get(1..).map(|items| format!(r#""deleted":[{items}],"#));
        subjects.into_iter().chain(deleted).collect()
    }
}
