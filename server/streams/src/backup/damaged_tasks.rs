//! Finds the tasks that a backup with unreadable records could make run again.
//!
//! A running server knows which record is damaged, and fails its task. A backup has only the sequence, so a
//! task that has lost its `final` looks unfinished, and one that has lost its `step` looks ready to start.

use super::file::{Reader, Section};
use crate::base::task_protocol::{FINAL, STREAM, SUBMITTED, decode, is_token, split_record};
use crate::machine::snapshot::Record;
use std::collections::{BTreeMap, BTreeSet};

/// The refusal names so many tasks.
const NAMED_MAX: usize = 20;

/// The sequences of a task's latest records. 0 stands for none.
#[derive(Default)]
struct Records {
    submitted: u64,
    end: u64,
    any: u64,
}

/// Lists the doubtful tasks in their sections. Fails if there are any, unless they are allowed.
pub(super) fn check(
    reader: &mut Reader<'_>,
    sections: &mut [Section],
    is_allowed: bool,
) -> Result<(), String> {
    let is_damaged = |section: &Section| section.unreadable > 0 || section.lost > 0;
    for section in sections.iter_mut().filter(|section| section.name == STREAM && is_damaged(section)) {
        section.doubtful_tasks = doubtful_tasks(reader, section)?;
        if !is_allowed && !section.doubtful_tasks.is_empty() {
            return Err(refusal(section));
        }
    }
    Ok(())
}

fn doubtful_tasks(reader: &mut Reader<'_>, section: &Section) -> Result<Vec<String>, String> {
    let mut tasks = BTreeMap::<String, Records>::new();
    let mut unreadable = Vec::new();
    let mut removed = BTreeSet::new();
    let mut first = 1;
    reader.visit(section, |record| match record {
        Record::Message { sequence, message, .. } => {
            // The links to children have a token that is no id.
            if let Some((id, kind)) = split_record(message.subject).filter(|(id, _)| is_token(id)) {
                let records = tasks.entry(id.to_owned()).or_default();
                records.any = sequence;
                match kind {
                    SUBMITTED => records.submitted = sequence,
                    FINAL => records.end = sequence,
                    _ => {}
                }
            }
        }
        Record::Unreadable(sequence) => unreadable.push(sequence),
        Record::Remove(sequence) => _ = removed.insert(sequence),
        Record::Trim(sequence) => first = first.max(sequence),
        // The messages of an unreadable index page have no records of their own.
        Record::State { counters, .. } => {
            unreadable.extend(counters.lost.iter().map(|lost| lost.end.saturating_sub(1)));
        }
        _ => {}
    })?;
    let is_kept = |sequence: u64| sequence >= first && !removed.contains(&sequence);
    let Some(last_unreadable) = unreadable.into_iter().filter(|&sequence| is_kept(sequence)).max() else {
        return Ok(Vec::new());
    };
    // A submission stores `input`, any `step`, and then `submitted`. All other records follow these.
    let is_after_damage =
        |records: &Records| is_kept(records.submitted) && records.submitted > last_unreadable + 2;
    let is_doubtful =
        |records: &Records| is_kept(records.any) && !is_kept(records.end) && !is_after_damage(records);
    let doubtful = tasks.iter().filter(|(_, records)| is_doubtful(records));
    Ok(doubtful.map(|(id, _)| decode(id.as_bytes())).collect())
}

fn refusal(section: &Section) -> String {
    let tasks = &section.doubtful_tasks;
    let mut names = Vec::from_iter(tasks.iter().take(NAMED_MAX).map(|id| format!("{id:?}"))).join(", ");
    if tasks.len() > NAMED_MAX {
        names += &format!(" and {} more", tasks.len() - NAMED_MAX);
    }
    format!(
        "{} lacks unreadable records, so these tasks could run again or before their time: {names}; nothing \
         was changed: use another backup, or stop the workers, restore with --allow-damaged-tasks, and \
         cancel the tasks that must not run",
        section.label()
    )
}
